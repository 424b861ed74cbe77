//! Counters of one core, as they are collected and as they travel to the control core.

use std::cell::Cell;
use std::collections::BTreeMap;

use coronet_lsm::histogram::Histogram;
use coronet_lsm::{EngineStats, KeyspaceId};
use coronet_net::Op;

/// Declares each counter once, for the live cells and for the snapshot.
macro_rules! counters {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// Snapshot of the request and connection counters since the start.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct NodeStats {
            $($(#[doc = $doc])* pub $name: u64,)*
        }

        impl NodeStats {
            /// The documentation of each of [`Self::fields`]. A gauge's text ends with "current".
            pub const DOCS: &[&str] = &[$(concat!($($doc),*),)*];

            /// Name and value of every counter, in a fixed order.
            pub fn fields(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }

            pub fn add(&mut self, other: &NodeStats) {
                $(self.$name += other.$name;)*
            }
        }

        /// The live counters of a core.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Cell<u64>,)*
        }

        impl Counters {
            pub(crate) fn snapshot(&self) -> NodeStats {
                NodeStats { $($name: self.$name.get(),)* }
            }
        }
    };
}

counters! {
    /// Open connections; current.
    connections,
    connections_opened,
    /// Connections closed because of a missing HELLO, an unfinished frame or inactivity.
    connections_timed_out,
    /// Connections closed because the buffers of all exceeded `memory.client_buffers`.
    connections_evicted,
    /// Bytes of unexecuted requests and unsent replies; current.
    client_buffer_bytes,
    requests,
    puts,
    gets,
    /// GET requests that read from disk.
    gets_from_disk,
    deletes,
    mutations,
    /// Objects that this replica has received as a delta.
    deltas_merged,
    /// Deltas whose base this replica lacked, so that the whole object followed.
    deltas_refused,
    multi_gets,
    lists,
    /// Writes without causal context.
    blind_writes,
    /// Writes that left more than one sibling.
    siblings_left,
    /// Partitions whose sums did not match their data.
    sums_corrected,
    /// Keys whose tombstones or retired actors were collected.
    keys_collected,
    /// Deleted values that damage or a restore had brought back, and that a rebuild dropped.
    ghosts_dropped,
    /// Partitions that have lost data and are not rebuilt yet; current.
    incomplete_partitions,
    /// Objects deleted because this node does not serve their partition.
    leftovers_deleted,
    /// Writes of a partition hint in place of hints for single keys.
    hint_overflows,
    /// Writes refused as a fallback replica, because of `cluster.max_hint_bytes`.
    fallback_writes_refused,
    /// Deliveries of a partition hint.
    directed_repairs,
    /// Retries recognized by their token.
    retries_deduplicated,
    /// Requests sent on to the core that owns the key.
    forwarded,
    /// Requests dropped because their deadline had passed.
    deadline_exceeded,
    /// Requests refused as busy because too many others were waiting.
    requests_shed,
    /// Writes answered "in doubt".
    in_doubt,
    /// New incarnations, because this node has lost writes.
    incarnation_renewals,
    /// Requests that took at least `monitor.slow_request`.
    slow_requests,
    /// Steps of a data core that took at least 1 ms, while all its requests waited.
    long_steps,
    /// Requests whose quorum included a fallback replica.
    sloppy_requests,
    /// Reads that found different copies.
    repaired_reads,
    /// Reads that were sent to a further replica because one was slow.
    hedged_reads,
    protocol_errors,
    bytes_received,
    bytes_sent,
}

impl Counters {
    /// For each write of a client, on whichever way it was applied.
    #[inline]
    pub(crate) fn count_applied_write(&self, is_retry: bool, has_siblings: bool) {
        add(&self.retries_deduplicated, is_retry.into());
        add(&self.siblings_left, has_siblings.into());
    }
}

pub(crate) fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get().wrapping_add(amount));
}

pub(crate) fn count(counter: &Cell<u64>) {
    add(counter, 1);
}

/// Operations with a latency histogram, and their names in the statistics.
const TIMED_OPS: [(Op, &str); 6] = [
    (Op::Get, "get"),
    (Op::Put, "put"),
    (Op::Delete, "delete"),
    (Op::MultiGet, "multi_get"),
    (Op::List, "list"),
    (Op::Mutate, "mutate"),
];

/// An operation with a latency histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimedOp(usize);

impl TimedOp {
    pub fn all() -> impl Iterator<Item = TimedOp> {
        (0..TIMED_OPS.len()).map(TimedOp)
    }

    pub fn of(op: u8) -> Option<TimedOp> {
        TIMED_OPS.iter().position(|(timed, _)| timed.to_u8() == op).map(TimedOp)
    }

    pub fn name(self) -> &'static str {
        TIMED_OPS[self.0].1
    }
}

/// Latency by operation: from the arrival of a request at this node until the shell takes its
/// reply, errors included. A request counts on the core that holds its connection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OpLatencies {
    histograms: [Histogram; TIMED_OPS.len()],
    sums_micros: [u64; TIMED_OPS.len()],
}

impl OpLatencies {
    pub(crate) fn record(&mut self, op: TimedOp, micros: u64, count: u64) {
        self.histograms[op.0].record_many(micros, count);
        self.sums_micros[op.0] = self.sums_micros[op.0].wrapping_add(micros.wrapping_mul(count));
    }

    pub fn add(&mut self, other: &OpLatencies) {
        for TimedOp(at) in TimedOp::all() {
            self.histograms[at].add(&other.histograms[at]);
            self.sums_micros[at] = self.sums_micros[at].wrapping_add(other.sums_micros[at]);
        }
    }

    pub(crate) fn histogram(&self, op: TimedOp) -> &Histogram {
        &self.histograms[op.0]
    }

    pub(crate) fn sum_micros(&self, op: TimedOp) -> u64 {
        self.sums_micros[op.0]
    }

    /// Each histogram with the name of its operation in STATS.
    pub fn by_op(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        TimedOp::all().map(TimedOp::name).zip(&self.histograms)
    }
}

/// All counters of one core, or the sum over several.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CoreStats {
    pub node: NodeStats,
    /// Sum over all keyspaces.
    pub engine: EngineStats,
    pub keyspaces: BTreeMap<KeyspaceId, EngineStats>,
    pub latencies: OpLatencies,
}

impl CoreStats {
    pub fn add(&mut self, other: &CoreStats) {
        self.node.add(&other.node);
        self.engine.add(&other.engine);
        for (id, theirs) in &other.keyspaces {
            self.keyspaces.entry(*id).or_default().add(theirs);
        }
        self.latencies.add(&other.latencies);
    }
}

/// Keys and values of one keyspace as clients see them, without metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientBytes {
    /// Of the writes that this replica has stored since its start.
    pub written: u64,
    /// Of the current values in SSTables; an estimate.
    pub live: u64,
}

/// The divisors of the amplification, of one core or summed over several.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientStats {
    pub keyspaces: BTreeMap<KeyspaceId, ClientBytes>,
    /// Written to keyspaces that were dropped since.
    pub dropped_bytes: u64,
    /// Cores that are renewing their estimates of the live bytes.
    pub running_estimates: u64,
}

impl ClientStats {
    pub fn add(&mut self, other: &ClientStats) {
        for (id, theirs) in &other.keyspaces {
            let ours = self.keyspaces.entry(*id).or_default();
            ours.written += theirs.written;
            ours.live += theirs.live;
        }
        self.dropped_bytes += other.dropped_bytes;
        self.running_estimates += other.running_estimates;
    }
}

/// The work of one control core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CoordinationCounters {
    pub requests_coordinated: u64,
    /// Requests of other nodes that were passed to a data core.
    pub peer_requests: u64,
    pub requests_running: u64,
    pub rpcs_in_flight: u64,
    pub late_responses: u64,
    /// Requests that have started on the fast path.
    pub fast_requests: u64,
    /// Requests that have left the fast path for a general coordinator.
    pub promoted_requests: u64,
}
