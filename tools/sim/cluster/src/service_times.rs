//! The cost model: CPU time per unit of work. `perf/model/run.py` fits it to real nodes.

use coronet_net::peer::record::RecordAction;
use coronet_net::peer::{Batch, Frame, FrameKind, PeerMessage};
use coronet_net::{Op, ParseOutcome, RequestFrame};
use coronet_ring::rpc::{Call, CallKind, Reply};
use coronet_server::node::CoreMessage;
use serde::Deserialize;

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
    /// A data core reads one block.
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

impl ServiceTimes {
    /// One second per unit of work is beyond any machine, and keeps virtual time from overflowing.
    pub fn is_valid(&self) -> bool {
        [
            self.read,
            self.write,
            self.written_kib,
            self.rpc,
            self.client_segment,
            self.peer_segment,
            self.wire_kib,
            self.wakeup,
            self.sync,
        ]
        .iter()
        .all(|micros| (0.0..=1e6).contains(micros))
    }

    pub(super) fn price_segments(&self, is_peer_link: bool, count: u32, bytes: usize) -> f64 {
        let segment = if is_peer_link { self.peer_segment } else { self.client_segment };
        segment * f64::from(count) + self.wire_kib * to_kib(bytes)
    }

    fn price_write(&self, bytes: usize) -> f64 {
        self.write + self.written_kib * to_kib(bytes)
    }

    /// Assumes that the client has sent each request to a replica of its key.
    pub(super) fn price_client_input(&self, mut bytes: &[u8]) -> f64 {
        let mut micros = 0.0;
        while let Ok(ParseOutcome::Frame { frame, consumed }) = RequestFrame::parse(bytes, u32::MAX)
        {
            bytes = &bytes[consumed..];
            micros += match frame.header.op {
                Op::Put => self.price_write(frame.body.len()),
                _ => self.read,
            };
        }
        micros
    }

    /// Each message costs its receiver half an RPC. Also adds the messages to `traffic`.
    pub(super) fn price_peer_input(&self, mut bytes: &[u8], traffic: &mut PeerTraffic) -> f64 {
        traffic.all += bytes.len() as u64;
        let mut micros = 0.0;
        while let Ok(ParseOutcome::Frame { frame, consumed }) = Frame::parse(bytes, u32::MAX) {
            bytes = &bytes[consumed..];
            if frame.kind != FrameKind::Batch {
                continue;
            }
            for message in Batch::new(frame.body) {
                micros += self.rpc / 2.0;
                traffic.add_message(message);
            }
        }
        micros
    }

    /// Other messages between cores are part of the price of an RPC.
    pub(super) fn price_core_message(&self, message: &CoreMessage) -> f64 {
        let (CoreMessage::ShardRequest(request) | CoreMessage::StoreHint(request)) = message else {
            let prices = message.list_records().into_iter().map(|record| match record.action {
                RecordAction::Merge { object, .. } => self.price_write(object.len()),
                RecordAction::Read { .. } => self.read,
            });
            return prices.sum();
        };
        match &request.request {
            Call::Apply { write, .. } => self.price_write(write.value.as_ref().map_or(0, Vec::len)),
            Call::Merge { object, .. } => self.price_write(object.len()),
            _ => self.read,
        }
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

fn to_kib(bytes: usize) -> f64 {
    bytes as f64 / 1024.0
}
