//! Load and latency of the last 5 minutes, for the charts of the node's page.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::histogram::Histogram;
use coronet_net::Op;
use coronet_net::report::HistoryPoint;

use super::RequestStats;
use crate::node::counters::TimedOp;

const WINDOW_SECONDS: u64 = 5;
/// A window takes 2 KiB.
const MAX_WINDOWS: usize = 60;

/// Numbers the windows, which begin at the same times on all cores.
pub(crate) fn find_window(now: Nanos) -> u64 {
    now.since(Nanos(0)).as_secs() / WINDOW_SECONDS
}

/// The finished windows of one core with their numbers, oldest first. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct History(VecDeque<(u64, Arc<Window>)>);

#[derive(Debug, Default)]
struct Window {
    reads_per_second: f64,
    writes_per_second: f64,
    gets: Histogram,
    puts: Histogram,
}

impl History {
    /// Stores the current window of `requests`.
    pub fn record_window(&mut self, requests: &RequestStats, start: Nanos, duration: Duration) {
        let find = |op: Op| TimedOp::of(op.to_u8()).map(|op| requests.recent[0].histogram(op));
        let rate = |ops: [Op; 3]| {
            let count: u64 = ops.into_iter().filter_map(find).map(Histogram::count).sum();
            count as f64 / duration.as_secs_f64()
        };
        let window = Window {
            reads_per_second: rate([Op::Get, Op::MultiGet, Op::List]),
            writes_per_second: rate([Op::Put, Op::Delete, Op::Mutate]),
            gets: find(Op::Get).copied().unwrap_or_default(),
            puts: find(Op::Put).copied().unwrap_or_default(),
        };
        if self.0.len() == MAX_WINDOWS {
            self.0.pop_front();
        }
        self.0.push_back((find_window(start), Arc::new(window)));
    }

    /// Leaves out the windows that some core has not finished yet, or has already dropped.
    pub fn sum_cores<'a>(
        cores: impl Iterator<Item = &'a History>,
        now: Nanos,
    ) -> Vec<HistoryPoint> {
        let mut sums = BTreeMap::<u64, Box<Window>>::new();
        let (mut first, mut last) = (0, u64::MAX);
        for History(windows) in cores {
            first = first.max(windows.front().map_or(u64::MAX, |(number, _)| *number));
            last = last.min(windows.back().map_or(0, |(number, _)| *number));
            for (number, window) in windows {
                let sum = sums.entry(*number).or_default();
                sum.reads_per_second += window.reads_per_second;
                sum.writes_per_second += window.writes_per_second;
                sum.gets.add(&window.gets);
                sum.puts.add(&window.puts);
            }
        }
        sums.retain(|number, _| (first..=last).contains(number));
        let points = sums.iter().map(|(number, sum)| HistoryPoint {
            age_seconds: now.since(Nanos(0)).as_secs().saturating_sub(number * WINDOW_SECONDS),
            reads_per_second: sum.reads_per_second,
            writes_per_second: sum.writes_per_second,
            get_p99_micros: sum.gets.quantile(990),
            put_p99_micros: sum.puts.quantile(990),
        });
        points.collect()
    }
}
