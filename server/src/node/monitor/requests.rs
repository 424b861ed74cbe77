//! Results and latencies of the requests of one core's connections.

use std::collections::BTreeMap;

use coronet_net::Quorum;
use coronet_ring::KeyspaceId;
use coronet_ring::placement::table::MAX_REPLICAS;

use super::replies::{ReplyGroup, RequestResult};
use crate::node::counters::{OpLatencies, TimedOp};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestKind {
    pub op: TimedOp,
    /// A [`Quorum`]; all counts above [`MAX_REPLICAS`] share one value.
    quorum: u8,
    pub result: RequestResult,
}

impl RequestKind {
    pub fn format_quorum(&self) -> String {
        match Quorum(self.quorum) {
            Quorum::DEFAULT => "default".to_owned(),
            Quorum::MAJORITY => "quorum".to_owned(),
            Quorum::AVAILABLE => "available".to_owned(),
            Quorum::ALL => "all".to_owned(),
            Quorum(count) if count > MAX_REPLICAS => "invalid".to_owned(),
            Quorum(count) => count.to_string(),
        }
    }
}

/// Totals of one keyspace since the node started.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyspaceRequests {
    pub latencies: OpLatencies,
    pub counts: BTreeMap<RequestKind, u64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RequestStats {
    pub(super) keyspaces: BTreeMap<KeyspaceId, Box<KeyspaceRequests>>,
    /// Latencies of all keyspaces, in the current window and the one before.
    pub(super) recent: Box<[OpLatencies; 2]>,
}

impl RequestStats {
    /// The keyspace of the requests must exist.
    pub fn record(&mut self, op: TimedOp, replies: &ReplyGroup, micros: u64) {
        let count = u64::from(replies.count);
        let quorum = match replies.tag.quorum {
            named @ (Quorum::AVAILABLE | Quorum::MAJORITY | Quorum::ALL) => named.0,
            Quorum(number) => number.min(MAX_REPLICAS + 1),
        };
        let kind = RequestKind { op, quorum, result: replies.result };
        let keyspace = self.keyspaces.entry(replies.tag.keyspace).or_default();
        *keyspace.counts.entry(kind).or_default() += count;
        keyspace.latencies.record(op, micros, count);
        self.recent[0].record(op, micros, count);
    }

    pub fn start_window(&mut self) {
        self.recent[1] = std::mem::take(&mut self.recent[0]);
    }

    /// Sums the latencies of all keyspaces since the node started.
    pub fn sum_latencies(&self) -> OpLatencies {
        let mut sum = OpLatencies::default();
        self.keyspaces.values().for_each(|keyspace| sum.add(&keyspace.latencies));
        sum
    }
}
