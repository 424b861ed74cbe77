//! The cost model: CPU time per unit of work. `perf/model/run.py` fits it to real nodes.

use std::cell::Cell;
use std::collections::BTreeMap;

use coronet_net::{Op, ParseOutcome, RequestFrame};
use coronet_peer::record::RecordAction;
use coronet_peer::{Batch, Frame, FrameKind, PeerMessage};
use coronet_ring::rpc::{Call, CallKind, Reply};
use coronet_server::node::CoreMessage;
use serde::{Deserialize, Serialize};

/// Microseconds of CPU time, the kernel's included.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceTimes {
    /// A replica reads a key from memory.
    pub read: f64,
    /// A replica writes a key, with the share of the key in flushes and compactions.
    pub write: f64,
    /// A replica writes 1 KiB.
    pub written_kib: f64,
    /// The control cores of two nodes exchange a request and its response.
    pub rpc: f64,
    /// A node sends or receives a TCP segment with data on a client's connection.
    pub client_segment: f64,
    /// The same on a peer link.
    pub peer_segment: f64,
    /// A node sends or receives 1 KiB.
    pub wire_kib: f64,
    /// An idle core wakes up.
    pub wakeup: f64,
    /// A data core writes and syncs a commit group.
    pub sync: f64,
}

impl Default for ServiceTimes {
    /// Round figures of the right magnitude. `perf/counts` depends on the batches that they cause.
    fn default() -> Self {
        ServiceTimes {
            read: 1.0,
            write: 8.0,
            written_kib: 6.0,
            rpc: 6.0,
            client_segment: 4.0,
            peer_segment: 12.0,
            wire_kib: 0.5,
            wakeup: 8.0,
            sync: 50.0,
        }
    }
}

/// The rest of the cost model, for data on disk. Where these are 0, [`ServiceTimes::written_kib`]
/// includes flushes and compactions.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct DiskTimes {
    /// A data core reads one block. Each operation of a flush or compaction costs that, too.
    pub disk_read: f64,
    /// A flush or compaction writes 1 KiB.
    pub table_kib: f64,
}

/// Bytes that nodes have received from other nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct PeerTraffic {
    pub all: u64,
    /// Includes the topology log and the progress of garbage collection.
    pub gossip: u64,
    /// Hints and read repairs, the only requests without a timeout.
    pub hints: u64,
    /// Sums and lists of keys by which replicas are compared; not the objects that they then merge.
    pub comparisons: u64,
}

/// The units of work, named like their prices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    Read,
    Write,
    WrittenKib,
    Rpc,
    ClientSegment,
    PeerSegment,
    WireKib,
    Wakeup,
    Sync,
    DiskRead,
    /// A read or write in the background, at the price of [`Unit::DiskRead`].
    TableOperation,
    TableKib,
}

/// How much of a unit was done, and its CPU time.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Work {
    pub count: f64,
    pub micros: f64,
}

/// Prices the work of a node, in microseconds, and adds it up by unit.
pub(super) struct Bill {
    times: ServiceTimes,
    pub disk_times: Cell<DiskTimes>,
    counts: [Cell<f64>; Unit::ALL.len()],
}

impl Unit {
    const ALL: [Unit; 12] = [
        Unit::Read,
        Unit::Write,
        Unit::WrittenKib,
        Unit::Rpc,
        Unit::ClientSegment,
        Unit::PeerSegment,
        Unit::WireKib,
        Unit::Wakeup,
        Unit::Sync,
        Unit::DiskRead,
        Unit::TableOperation,
        Unit::TableKib,
    ];
}

impl Bill {
    pub fn new(times: ServiceTimes) -> Self {
        Bill { times, disk_times: Cell::default(), counts: Default::default() }
    }

    fn find_price(&self, unit: Unit) -> f64 {
        match unit {
            Unit::Read => self.times.read,
            Unit::Write => self.times.write,
            Unit::WrittenKib => self.times.written_kib,
            Unit::Rpc => self.times.rpc,
            Unit::ClientSegment => self.times.client_segment,
            Unit::PeerSegment => self.times.peer_segment,
            Unit::WireKib => self.times.wire_kib,
            Unit::Wakeup => self.times.wakeup,
            Unit::Sync => self.times.sync,
            Unit::DiskRead | Unit::TableOperation => self.disk_times.get().disk_read,
            Unit::TableKib => self.disk_times.get().table_kib,
        }
    }

    pub fn charge(&self, unit: Unit, count: f64) -> f64 {
        self.counts[unit as usize].update(|total| total + count);
        self.find_price(unit) * count
    }

    /// The work since the last call.
    pub fn take_work(&self) -> BTreeMap<Unit, Work> {
        let take = |unit| {
            let count = self.counts[unit as usize].take();
            (unit, Work { count, micros: count * self.find_price(unit) })
        };
        Unit::ALL.map(take).into()
    }

    pub fn charge_segments(&self, is_peer_link: bool, count: u32, bytes: usize) -> f64 {
        let segment = if is_peer_link { Unit::PeerSegment } else { Unit::ClientSegment };
        self.charge(segment, count.into()) + self.charge(Unit::WireKib, to_kib(bytes))
    }

    /// A write of so many bytes, or without them a read.
    fn charge_request(&self, written_bytes: Option<usize>, count: f64) -> f64 {
        let Some(bytes) = written_bytes else { return self.charge(Unit::Read, count) };
        self.charge(Unit::Write, count) + self.charge(Unit::WrittenKib, count * to_kib(bytes))
    }

    /// Assumes that the client has sent each request to a replica of its key.
    pub fn charge_client_input(&self, mut bytes: &[u8]) -> f64 {
        let mut micros = 0.0;
        while let Ok(ParseOutcome::Frame { frame, consumed }) = RequestFrame::parse(bytes, u32::MAX)
        {
            bytes = &bytes[consumed..];
            micros +=
                self.charge_request((frame.header.op == Op::Put).then_some(frame.body.len()), 1.0);
        }
        micros
    }

    /// Each message costs its receiver half an RPC. Also adds the messages to `traffic`.
    pub fn charge_peer_input(&self, mut bytes: &[u8], traffic: &mut PeerTraffic) -> f64 {
        traffic.all += bytes.len() as u64;
        let mut micros = 0.0;
        while let Ok(ParseOutcome::Frame { frame, consumed }) = Frame::parse(bytes, u32::MAX) {
            bytes = &bytes[consumed..];
            if frame.kind != FrameKind::Batch {
                continue;
            }
            for message in Batch::new(frame.body) {
                micros += self.charge(Unit::Rpc, 0.5);
                traffic.add_message(message);
            }
        }
        micros
    }

    /// Other messages between cores are part of the price of an RPC. A `count` of -1 takes a charge back.
    pub fn charge_core_message(&self, message: &CoreMessage, count: f64) -> f64 {
        let (CoreMessage::ShardRequest(request) | CoreMessage::StoreHint(request)) = message else {
            let prices = message.list_records().into_iter().map(|record| match record.action {
                RecordAction::Merge { object, .. } => {
                    self.charge_request(Some(object.len()), count)
                }
                RecordAction::Read { .. }
                | RecordAction::MonotonicRead { .. }
                | RecordAction::Step(_) => self.charge_request(None, count),
            });
            return prices.sum();
        };
        let written_bytes = match &request.request {
            Call::Apply { write, .. } => Some(write.value.as_ref().map_or(0, Vec::len)),
            Call::Merge { object, .. } => Some(object.len()),
            _ => None,
        };
        self.charge_request(written_bytes, count)
    }
}

impl PeerTraffic {
    pub fn add_message(&mut self, encoded: &[u8]) {
        let bytes = encoded.len() as u64;
        match PeerMessage::decode(encoded) {
            Ok(PeerMessage::Request { timeout_us: 0, .. }) => self.hints += bytes,
            Ok(PeerMessage::Request { request, .. }) if is_comparison(request.kind()) => {
                self.comparisons += bytes;
            }
            Ok(PeerMessage::Response { response: Reply::LeafSums(_) | Reply::Page(_), .. }) => {
                self.comparisons += bytes
            }
            Ok(PeerMessage::Request { .. } | PeerMessage::Response { .. }) | Err(_) => {}
            Ok(_) => self.gossip += bytes,
        }
    }
}

fn is_comparison(kind: CallKind) -> bool {
    use CallKind::{Align, Compare, ListLeaves, ListTotals, ReadLog, Residue, Snapshot, SumLeaves};
    matches!(
        kind,
        SumLeaves
            | ListLeaves { .. }
            | Compare
            | Snapshot { .. }
            | Residue
            | ReadLog
            | Align
            | ListTotals
    )
}

pub(super) fn to_kib(bytes: usize) -> f64 {
    bytes as f64 / 1024.0
}
