//! Decides whether the write amplification of a window holds for a longer one.
//!
//! Compactions come in cycles, so the ratio since the start of a window swings, less and less. It
//! has *settled* if all of these hold:
//!
//! - The window has overwritten the data twice.
//! - The SSTables have hardly grown, so compactions have removed what the flushes added.
//! - The ratio has stayed close to its last value during the second half of the window.
//! - The compactions that are due add little to it, and so do new segments of the WAL.

use std::fmt;

use coronet_server::node::amplification::Usage;

/// Overwrites of all data in a window.
const MIN_TURNOVER: f64 = 2.0;
/// Growth of the SSTables per flushed byte.
const MAX_GROWTH: f64 = 0.25;
/// Relative distance from the last ratio.
const MAX_SWING: f64 = 0.03;
/// Share of the work by which the compaction debt, an estimate, may have changed.
const MAX_DEBT: f64 = 0.02;
/// Share of the work that may have gone to new segments of the WAL.
const MAX_PREALLOCATION: f64 = 0.02;
/// In the second half of the window.
const MIN_READINGS: usize = 4;
/// Beyond this, every other reading is dropped.
const MAX_READINGS: usize = 4096;

/// The state of a window, counted from its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    pub seconds: f64,
    /// Bytes written by clients per byte of data.
    pub turnover: f64,
    /// Write amplification of what has reached the device.
    pub done: f64,
    /// The same with the compactions that are due.
    pub due: f64,
    /// The part of `done` that has filled new segments of the WAL with zeros.
    pub preallocated: f64,
    /// `None` for a server without counters.
    pub tree: Option<TreeChange>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TreeChange {
    flushed_bytes: f64,
    grown_bytes: f64,
}

impl TreeChange {
    pub fn between(start: &Usage, window: &Usage) -> TreeChange {
        let grown_bytes = window.table_bytes.abs_diff(start.table_bytes) as f64;
        TreeChange { flushed_bytes: window.flush_bytes as f64, grown_bytes }
    }
}

/// Why a window is too short.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shortfall {
    NoFlush,
    NoWrites,
    Turnover(f64),
    Growth(f64),
    Readings(usize),
    Swing(f64),
    Debt(f64),
    Preallocation,
}

impl Shortfall {
    /// By how much the window has to be longer; 1 if that is unknown.
    fn factor(self) -> f64 {
        match self {
            Shortfall::NoFlush | Shortfall::NoWrites | Shortfall::Preallocation => 1.0,
            Shortfall::Turnover(turnover) => MIN_TURNOVER / turnover,
            Shortfall::Growth(growth) => growth / MAX_GROWTH,
            Shortfall::Readings(count) => MIN_READINGS as f64 / count as f64,
            Shortfall::Swing(swing) => swing / MAX_SWING,
            Shortfall::Debt(debt) => debt / MAX_DEBT,
        }
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Shortfall::NoFlush => write!(f, "no memtable was flushed"),
            Shortfall::NoWrites => write!(f, "the processes of --server-pid have written nothing"),
            Shortfall::Turnover(turnover) => {
                write!(f, "the run wrote {turnover:.2} times the data, not {MIN_TURNOVER}")
            }
            Shortfall::Growth(_) => write!(f, "the size of the SSTables still changes"),
            Shortfall::Readings(_) => {
                write!(f, "the run has fewer than {} intervals", 2 * MIN_READINGS - 1)
            }
            Shortfall::Swing(swing) => write!(f, "it still swings by {:.0} %", swing * 100.0),
            Shortfall::Preallocation => write!(f, "the WAL of a new node still grows"),
            Shortfall::Debt(_) => write!(f, "the compaction debt still changes"),
        }
    }
}

#[derive(Debug, Default)]
pub struct Settling {
    readings: Vec<Reading>,
}

impl Settling {
    pub fn record(&mut self, reading: Reading) {
        if self.readings.len() == MAX_READINGS {
            self.readings = self.readings.iter().copied().step_by(2).collect();
        }
        self.readings.push(reading);
    }

    pub fn readings(&self) -> &[Reading] {
        &self.readings
    }

    /// The first condition that fails; `None` once the amplification has settled.
    pub fn find_shortfall(&self) -> Option<Shortfall> {
        self.list_shortfalls().into_iter().next()
    }

    pub fn has_preallocation(&self) -> bool {
        self.readings.last().is_some_and(|last| last.preallocated > last.done * MAX_PREALLOCATION)
    }

    /// Assumes that the rate stays, and that swings fall in proportion to the length of the window.
    pub fn estimate_seconds_left(&self) -> f64 {
        let factor = self.list_shortfalls().into_iter().map(Shortfall::factor).fold(1.0, f64::max);
        self.readings.last().map_or(0.0, |last| last.seconds * (factor - 1.0))
    }

    fn list_shortfalls(&self) -> Vec<Shortfall> {
        let Some(last) = self.readings.last() else { return vec![Shortfall::NoFlush] };
        let is_flushed = last.tree.is_none_or(|tree| tree.flushed_bytes > 0.0);
        let growth = last.tree.map_or(0.0, |tree| tree.grown_bytes / tree.flushed_bytes.max(1.0));
        let half = self.readings.iter().filter(|reading| reading.turnover >= last.turnover / 2.0);
        let distance = |ratio: f64| (ratio / last.done - 1.0).abs();
        let swing = half.clone().map(|reading| distance(reading.done)).fold(0.0, f64::max);
        let debt = distance(last.due);
        let readings = half.count();
        // The first swings say nothing about the time that is left.
        let has_turnover = last.turnover >= MIN_TURNOVER;
        let conditions = [
            (is_flushed, Shortfall::NoFlush),
            (!self.has_preallocation(), Shortfall::Preallocation),
            (last.done > 0.0, Shortfall::NoWrites),
            (has_turnover, Shortfall::Turnover(last.turnover)),
            (growth <= MAX_GROWTH || !has_turnover, Shortfall::Growth(growth)),
            (readings >= MIN_READINGS, Shortfall::Readings(readings)),
            (swing <= MAX_SWING || !has_turnover, Shortfall::Swing(swing)),
            (debt <= MAX_DEBT || !has_turnover, Shortfall::Debt(debt)),
        ];
        conditions.into_iter().filter(|(is_met, _)| !is_met).map(|(_, failed)| failed).collect()
    }
}

/// Notices when the WAL has its final size. Until then the nodes fill new segments with zeros,
/// which they never do again.
#[derive(Debug, Default)]
pub struct WalGrowth {
    preallocated_bytes: u64,
    /// Bytes written to the WAL until the last preallocation, and until now.
    written_then: u64,
    written_now: u64,
}

impl WalGrowth {
    /// `preallocated_bytes` count from the start of the nodes.
    pub fn record(&mut self, preallocated_bytes: u64, written_bytes: u64) {
        if std::mem::replace(&mut self.preallocated_bytes, preallocated_bytes) != preallocated_bytes
        {
            self.written_then = written_bytes;
        }
        self.written_now = written_bytes;
    }

    /// A core starts with six segments, so a quarter of them is more than one.
    pub fn has_ended(&self) -> bool {
        self.written_now - self.written_then >= self.preallocated_bytes / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reading whose write amplification is 3 and has no debt.
    fn build_reading(seconds: f64, turnover: f64) -> Reading {
        Reading { seconds, turnover, done: 3.0, due: 3.0, tree: None, preallocated: 0.0 }
    }

    /// Each second overwrites a tenth of the data, which is flushed. Every `period` seconds a
    /// compaction writes `merged` times the data and removes what was flushed. Returns the first
    /// settled reading.
    fn simulate_tree(period: u32, merged: f64, seconds: u32) -> Result<Reading, Shortfall> {
        let mut settling = Settling::default();
        for second in 1..=seconds {
            let turnover = f64::from(second) / 10.0;
            let done = 2.0 + f64::from(second / period) * merged / turnover;
            let grown_bytes = f64::from(second % period) * 100.0;
            let tree = Some(TreeChange { flushed_bytes: turnover * 1000.0, grown_bytes });
            let reading = Reading {
                seconds: second.into(),
                turnover,
                done,
                due: done,
                tree,
                preallocated: 0.0,
            };
            settling.record(reading);
            if settling.find_shortfall().is_none() {
                return Ok(reading);
            }
        }
        Err(settling.find_shortfall().unwrap())
    }

    #[test]
    fn settled_figure_is_within_5_percent_of_that_of_an_endless_run() {
        for (period, merged) in [(1, 1.0), (3, 1.0), (10, 1.0), (25, 3.0), (70, 1.0), (200, 1.0)] {
            let settled = simulate_tree(period, merged, 5000).unwrap();
            let endless = 2.0 + merged * 10.0 / f64::from(period);
            assert!((settled.due / endless - 1.0).abs() < 0.05, "{period}: {settled:?}");
            assert!(settled.turnover >= MIN_TURNOVER);
        }
    }

    #[test]
    fn constant_ratio_before_the_first_compaction_has_not_settled() {
        assert_eq!(simulate_tree(1000, 1.0, 10).unwrap_err(), Shortfall::Turnover(1.0));
        assert_eq!(simulate_tree(1000, 1.0, 500).unwrap_err(), Shortfall::Growth(1.0));
    }

    #[test]
    fn growing_debt_or_a_memtable_that_holds_everything_has_not_settled() {
        let judge = |due, flushed_bytes| {
            let mut settling = Settling::default();
            for second in (1..=20).map(f64::from) {
                let tree = Some(TreeChange { flushed_bytes, grown_bytes: 0.0 });
                settling.record(Reading { due, tree, ..build_reading(second, second) });
            }
            settling.find_shortfall()
        };
        assert_eq!(judge(3.0, 1.0), None);
        assert_eq!(judge(4.5, 1.0), Some(Shortfall::Debt(0.5)));
        assert_eq!(judge(3.0, 0.0), Some(Shortfall::NoFlush));
    }

    #[test]
    fn wal_that_grows_at_a_constant_rate_has_not_settled() {
        let mut settling = Settling::default();
        for turnover in (1..=20).map(f64::from) {
            settling.record(Reading { preallocated: 1.0, ..build_reading(0.0, turnover) });
        }
        assert_eq!(settling.find_shortfall(), Some(Shortfall::Preallocation));
    }

    #[test]
    fn wal_has_grown_once_it_takes_several_segments_without_a_new_one() {
        let mut growth = WalGrowth::default();
        let readings = [(6, 0), (6, 1), (7, 2), (8, 3), (8, 4), (8, 5)];
        let ended = readings.map(|(preallocated, written)| {
            growth.record(preallocated << 25, written << 25);
            growth.has_ended()
        });
        assert_eq!(ended, [false, false, false, false, false, true]);
    }

    #[test]
    fn time_left_follows_from_the_turnover() {
        let mut settling = Settling::default();
        for second in (1..=10).map(f64::from) {
            settling.record(build_reading(second, second / 20.0));
        }
        assert_eq!(settling.estimate_seconds_left(), 30.0);
    }
}
