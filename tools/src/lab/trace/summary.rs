//! The distributions of operations, sizes and keys in a trace.

use std::collections::HashMap;

use coronet_net::codec::TracedOp;
use coronet_text::format_millis_setting;

use super::Trace;
use crate::common::html::Table;

/// In the order of [`TracedOp::ALL`].
const NAMES: [&str; TracedOp::ALL.len()] = [
    "GET",
    "PUT",
    "DELETE",
    "LIST",
    "EXTEND",
    "INCREMENT",
    "SET FIELD",
    "REMOVE FIELD",
    "PUT IF PRESENT",
    "PUT IF ABSENT",
    "SCRIPT",
];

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
        "expiry p50",
    ]);
    for op in TracedOp::ALL {
        if let Some(cells) = describe_operation(trace, op) {
            table.add_row(cells);
        }
    }
    let seconds = trace.count_seconds();
    let requests = trace.records.len();
    format!(
        "{requests} requests in {seconds:.1} s, {} dropped\n{}",
        trace.dropped,
        table.format_text()
    )
}

fn describe_operation(trace: &Trace, op: TracedOp) -> Option<[String; 9]> {
    let (mut sizes, mut lifetimes) = (Vec::new(), Vec::new());
    let mut by_key: HashMap<u64, usize> = HashMap::new();
    for record in trace.records.iter().filter(|record| record.op == op) {
        sizes.push(record.size);
        // Clients and node read their clocks at different times.
        lifetimes.extend(op.is_write().then(|| (record.lifetime_millis + 50) / 100 * 100));
        *by_key.entry(record.key_id).or_default() += 1;
    }
    sizes.sort_unstable();
    lifetimes.sort_unstable();
    let lifetime =
        lifetimes.get(lifetimes.len() / 2).filter(|it| **it > 0 && op != TracedOp::Delete);
    let mut counts: Vec<usize> = by_key.into_values().collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    let percent = |part: usize, all: usize| format!("{:.1} %", 100.0 * part as f64 / all as f64);
    let top = |one_in| percent(counts[..counts.len().div_ceil(one_in)].iter().sum(), sizes.len());
    Some([
        NAMES[op as usize - 1].to_owned(),
        sizes.len().to_string(),
        percent(sizes.len(), trace.records.len()),
        counts.len().to_string(),
        top(100),
        top(10),
        sizes.get(sizes.len() / 2)?.to_string(),
        sizes.last()?.to_string(),
        lifetime.copied().map(format_millis_setting).unwrap_or_default(),
    ])
}
