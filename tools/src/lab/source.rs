//! The requests of a workload or a trace. Keys are numbered from 0.

use coronet_net::codec::{TraceRecord, TracedOp};

use super::trace::Trace;
use crate::bench::keys::ValueSizes;
use crate::bench::workload::{Operation, ValueKind, Workload};

pub enum Source {
    Generated(Workload),
    Recorded(Trace),
}

pub type Requests<'a> = Box<dyn Iterator<Item = TraceRecord> + 'a>;

impl Source {
    /// The writes of the keys that exist at the start.
    pub fn generate_initial_data(&self) -> Requests<'_> {
        match self {
            Source::Generated(workload) => generate_data(workload),
            Source::Recorded(trace) => {
                // What was left of a lifetime would be too short once it is scaled.
                let usual = trace.find_usual_lifetime().unwrap_or(0);
                let renew = move |write: TraceRecord| match write.lifetime_millis {
                    0 => write,
                    left => TraceRecord { lifetime_millis: left.max(usual), ..write },
                };
                Box::new(trace.generate_initial_data().into_iter().map(renew))
            }
        }
    }

    /// The iterator never ends: a trace repeats.
    pub fn stream_requests(&self, seed: u64) -> Requests<'_> {
        match self {
            Source::Generated(workload) => generate_requests(workload, seed),
            Source::Recorded(trace) => Box::new(trace.repeat_requests()),
        }
    }
}

/// The write that stores a key, or one of its fields.
fn build_write(workload: &Workload, sizes: &ValueSizes, key_id: u64, field_id: u32) -> TraceRecord {
    let (op, size) = match workload.mix.value_kind() {
        ValueKind::Bytes => (TracedOp::Put, sizes.get(key_id)),
        ValueKind::Counter => (TracedOp::Increment, 0),
        ValueKind::Map => {
            (TracedOp::SetField, field_id.to_string().len() as u32 + sizes.get(key_id))
        }
    };
    let (key_bytes, lifetime_millis) = (workload.key_size, workload.lifetime.unwrap_or(0));
    TraceRecord { key_id, key_bytes, size, op, lifetime_millis, field_id, ..TraceRecord::default() }
}

/// As in the steady state, the keys expire one after the other.
fn generate_data(workload: &Workload) -> Requests<'_> {
    let fields = if workload.mix.value_kind() == ValueKind::Map { workload.fields } else { 1 };
    let sizes = workload.list_sizes();
    let parts = (0..workload.keys).flat_map(move |key| (0..fields).map(move |field| (key, field)));
    Box::new(parts.map(move |(key, field)| {
        let write = build_write(workload, &sizes, key, field);
        let left = write.lifetime_millis as f64 * (key + 1) as f64 / workload.keys as f64;
        TraceRecord { lifetime_millis: left.ceil() as u64, ..write }
    }))
}

fn generate_requests(workload: &Workload, seed: u64) -> Requests<'_> {
    let (mut operations, sizes) = (workload.generate_operations(seed), workload.list_sizes());
    let next = move || {
        let (operation, key) = operations.draw_operation();
        let field = if operation == Operation::SetField { operations.draw_field() } else { 0 };
        let write = build_write(workload, &sizes, key, field);
        let other = |op, size| Some(TraceRecord { op, size, ..write });
        match operation {
            Operation::Read => [other(TracedOp::Get, 0), None],
            Operation::Update | Operation::Insert | Operation::Increment | Operation::SetField => {
                [Some(write), None]
            }
            Operation::Scan => [other(TracedOp::List, operations.draw_scan_length()), None],
            Operation::ReadModifyWrite => [other(TracedOp::Get, 0), Some(write)],
            Operation::Delete => [other(TracedOp::Delete, 0), None],
            Operation::Extend => [other(TracedOp::Extend, 0), None],
            Operation::Conditional => [other(TracedOp::PutIfPresent, write.size), None],
        }
    };
    Box::new(std::iter::repeat_with(next).flatten().flatten())
}
