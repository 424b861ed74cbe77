//! The requests of a workload or a trace. Keys are numbered from 0 without gaps.

use coronet_net::codec::{TraceRecord, TracedOp};

use super::trace::Trace;
use crate::bench::workload::{Operation, Workload};

pub enum Source {
    Generated(Workload),
    Recorded(Trace),
}

pub type Requests<'a> = Box<dyn Iterator<Item = TraceRecord> + 'a>;

impl Source {
    /// One PUT for each key that exists at the start.
    pub fn generate_initial_data(&self) -> Requests<'_> {
        match self {
            Source::Generated(workload) => {
                Box::new((0..workload.keys).map(|key| build_put(workload, key)))
            }
            Source::Recorded(trace) => Box::new(trace.generate_initial_data().into_iter()),
        }
    }

    /// The iterator never ends: a trace repeats.
    pub fn stream_requests(&self, seed: u64) -> Requests<'_> {
        match self {
            Source::Generated(workload) => generate_requests(workload, seed),
            Source::Recorded(trace) => Box::new(trace.records.iter().copied().cycle()),
        }
    }
}

fn build_put(workload: &Workload, key_id: u64) -> TraceRecord {
    let key_bytes = workload.key_size;
    TraceRecord { micros: 0, key_id, key_bytes, size: workload.value_size, op: TracedOp::Put }
}

fn generate_requests(workload: &Workload, seed: u64) -> Requests<'_> {
    let mut operations = workload.generate_operations(seed);
    let next = move || {
        let (operation, key) = operations.draw_operation();
        let put = build_put(workload, key);
        let other = |op, size| Some(TraceRecord { op, size, ..put });
        match operation {
            Operation::Read => [other(TracedOp::Get, 0), None],
            Operation::Update | Operation::Insert => [Some(put), None],
            Operation::Scan => [other(TracedOp::List, operations.draw_scan_length()), None],
            Operation::ReadModifyWrite => [other(TracedOp::Get, 0), Some(put)],
            Operation::Delete => [other(TracedOp::Delete, 0), None],
        }
    };
    Box::new(std::iter::repeat_with(next).flatten().flatten())
}
