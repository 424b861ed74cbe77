//! Performance targets of the engine, as ratios to other engines and to fio.

use crate::record::{Outcome, divide_or_zero};
use crate::report::RunReport;
use crate::spec::Workload;

/// A ratio between two results of a run: `ours` to `theirs`.
struct Target {
    what: &'static str,
    bound: Bound,
    /// Engine and workload.
    ours: (&'static str, Workload),
    theirs: (&'static str, Workload),
    value: fn(&Outcome) -> f64,
}

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

impl Bound {
    fn is_met(self, measured: f64) -> bool {
        match self {
            Bound::AtLeast(min) => measured >= min,
            Bound::AtMost(max) => measured <= max,
        }
    }
}

const TARGETS: [Target; 12] = [
    Target {
        what: "fillrandom, operations per CPU second, Coronet / RocksDB",
        bound: Bound::AtLeast(1.5),
        ours: ("coronet", Workload::FillRandom),
        theirs: ("rocksdb", Workload::FillRandom),
        value: compute_operations_per_cpu,
    },
    Target {
        what: "fillrandom, write amplification, Coronet / RocksDB",
        bound: Bound::AtMost(1.0),
        ours: ("coronet", Workload::FillRandom),
        theirs: ("rocksdb", Workload::FillRandom),
        value: compute_write_amplification,
    },
    Target {
        what: "overwrite, operations per CPU second, Coronet / RocksDB",
        bound: Bound::AtLeast(1.5),
        ours: ("coronet", Workload::Overwrite),
        theirs: ("rocksdb", Workload::Overwrite),
        value: compute_operations_per_cpu,
    },
    Target {
        what: "overwrite, write amplification, Coronet / RocksDB",
        bound: Bound::AtMost(1.0),
        ours: ("coronet", Workload::Overwrite),
        theirs: ("rocksdb", Workload::Overwrite),
        value: compute_write_amplification,
    },
    Target {
        what: "cold random reads, 32 in flight, Coronet / fio",
        bound: Bound::AtLeast(0.85),
        ours: ("coronet", Workload::ColdRead32),
        theirs: ("fio", Workload::ColdRead32),
        value: Outcome::throughput,
    },
    Target {
        what: "cold random reads, Coronet with 32 in flight / RocksDB with one thread",
        bound: Bound::AtLeast(4.0),
        ours: ("coronet", Workload::ColdRead32),
        theirs: ("rocksdb", Workload::ColdRead1),
        value: Outcome::throughput,
    },
    Target {
        what: "multi-gets of 32 keys, Coronet / RocksDB with io_uring and async_io",
        bound: Bound::AtLeast(1.0),
        ours: ("coronet", Workload::MultiGet32),
        theirs: ("rocksdb-async", Workload::MultiGet32),
        value: Outcome::throughput,
    },
    Target {
        what: "p99.9 of reads while writing, Coronet / RocksDB",
        bound: Bound::AtMost(0.5),
        ours: ("coronet", Workload::ReadWhileWriting),
        theirs: ("rocksdb", Workload::ReadWhileWriting),
        value: get_read_p999,
    },
    Target {
        what: "p99.9 of reads beside a busy writer, Coronet / RocksDB",
        bound: Bound::AtMost(0.5),
        ours: ("coronet", Workload::ReadBesideBusy),
        theirs: ("rocksdb", Workload::ReadBesideBusy),
        value: get_read_p999,
    },
    Target {
        what: "overwrite in a deep tree, write amplification, tiered / leveled",
        bound: Bound::AtMost(0.5),
        ours: ("coronet-tiered", Workload::DeepOverwrite),
        theirs: ("coronet", Workload::DeepOverwrite),
        value: compute_write_amplification,
    },
    Target {
        what: "short scans in a deep tree, CPU, leveled / tiered",
        bound: Bound::AtMost(0.5),
        ours: ("coronet", Workload::DeepScan),
        theirs: ("coronet-tiered", Workload::DeepScan),
        value: Outcome::run_cpu_per_million,
    },
    Target {
        what: "short scans in a deep tree, device bytes read, leveled / tiered",
        bound: Bound::AtMost(0.5),
        ours: ("coronet", Workload::DeepScan),
        theirs: ("coronet-tiered", Workload::DeepScan),
        value: compute_read_amplification,
    },
];

fn compute_operations_per_cpu(outcome: &Outcome) -> f64 {
    divide_or_zero(1.0, outcome.cpu_per_million())
}

fn compute_write_amplification(outcome: &Outcome) -> f64 {
    outcome.write_amplification().unwrap_or(0.0)
}

fn compute_read_amplification(outcome: &Outcome) -> f64 {
    outcome.read_amplification().unwrap_or(0.0)
}

fn get_read_p999(outcome: &Outcome) -> f64 {
    outcome.reads.p999
}

/// One Markdown table row per target.
pub fn format_rows(run: &RunReport, value_bytes: usize) -> impl Iterator<Item = String> {
    let find = move |(subject, workload): (&str, Workload)| {
        run.outcomes.iter().find(|outcome| {
            outcome.subject == subject
                && outcome.workload == workload.name()
                && outcome.value_bytes == value_bytes
        })
    };
    TARGETS.iter().map(move |target| {
        let pair = find(target.ours).zip(find(target.theirs));
        let result = match pair {
            Some((ours, theirs)) => {
                let measured = divide_or_zero((target.value)(ours), (target.value)(theirs));
                let verdict = if target.bound.is_met(measured) { "met" } else { "**missed**" };
                format!("{measured:.2} | {verdict}")
            }
            None => "| **not measured**".to_owned(),
        };
        let bound = match target.bound {
            Bound::AtLeast(min) => format!(">= {min:.2}"),
            Bound::AtMost(max) => format!("<= {max:.2}"),
        };
        format!("| {} | {value_bytes} B | {bound} | {result} |", target.what)
    })
}
