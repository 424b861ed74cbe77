//! The distributions of operations, sizes and keys in a trace.

use std::collections::HashMap;

use coronet_net::codec::TracedOp;

use super::Trace;
use crate::common::html::Table;

/// Only the first line depends on time.
pub fn describe_trace(trace: &Trace) -> String {
    let mut table = Table::new(&[
        "",
        "requests",
        "share",
        "keys",
        "to top 1 % of keys",
        "to top 10 %",
        "size p50",
        "size max",
    ]);
    for op in [TracedOp::Get, TracedOp::Put, TracedOp::Delete, TracedOp::List] {
        if let Some(cells) = describe_operation(trace, op) {
            table.add_row(cells);
        }
    }
    let seconds = trace.records.last().map_or(0.0, |last| last.micros as f64 / 1e6);
    let requests = trace.records.len();
    format!(
        "{requests} requests in {seconds:.1} s, {} dropped\n{}",
        trace.dropped,
        table.format_text()
    )
}

fn describe_operation(trace: &Trace, op: TracedOp) -> Option<[String; 8]> {
    let mut sizes = Vec::new();
    let mut by_key: HashMap<u64, usize> = HashMap::new();
    for record in trace.records.iter().filter(|record| record.op == op) {
        sizes.push(record.size);
        *by_key.entry(record.key_id).or_default() += 1;
    }
    sizes.sort_unstable();
    let mut counts: Vec<usize> = by_key.into_values().collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    let percent = |part: usize, all: usize| format!("{:.1} %", 100.0 * part as f64 / all as f64);
    let top = |one_in| percent(counts[..counts.len().div_ceil(one_in)].iter().sum(), sizes.len());
    Some([
        format!("{op:?}").to_uppercase(),
        sizes.len().to_string(),
        percent(sizes.len(), trace.records.len()),
        counts.len().to_string(),
        top(100),
        top(10),
        sizes.get(sizes.len() / 2)?.to_string(),
        sizes.last()?.to_string(),
    ])
}
