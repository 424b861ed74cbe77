//! Compaction policies: one parametrized family from leveled to tiered, and FIFO.
//!
//! Each level has a capacity in bytes and a maximum number of sorted runs (the `T`, `K` and `Z` of
//! Dayan and Idreos, "Dostoevsky", SIGMOD 2018). One run per level is leveling, `T - 1` runs are
//! tiering. A new policy takes effect with the next pick, from whatever shape the tree has; nothing
//! is rewritten only because the policy changed.

use super::policy_text::{print_fifo, print_tree};
use std::fmt;
use std::time::Duration;

/// Expected size of a run that a compaction of level 0 brings to level 1, in the presets.
const LEVEL1_RUN_BYTES: u64 = 256 << 20;
const LEVELED_FANOUT: u32 = 10;
const TIERED_FANOUT: u32 = 4;

/// Lower bound for the age at which a memtable is flushed under FIFO.
const MIN_FLUSH_AGE: Duration = Duration::from_secs(1);
/// Time windows per time to live under FIFO, unless the policy sets their length.
const WINDOWS_PER_TTL: u64 = 10;

/// When SSTables are compacted or dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CompactionPolicy {
    /// Levels of growing capacity.
    Tree(TreePolicy),
    /// Sorted runs that cover a window of time each; the oldest are dropped.
    Fifo(FifoPolicy),
}

/// Shape of a level from 1 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelShape {
    /// Ratio of the next level's capacity to this one's, 2 to 100.
    pub fanout: u32,
    /// Maximum number of sorted runs while the level is not the last one, 1 to 99.
    pub runs: u32,
}

/// Levels of growing capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreePolicy {
    /// Runs in level 0, one per flush, that start a compaction, 1 to 64.
    pub level0_runs: u32,
    /// Capacity of level 1, bytes, at least 1.
    pub level1_bytes: u64,
    /// Size of the SSTables that compactions write, bytes, at least 1.
    pub table_bytes: u64,
    /// Shapes of level 1, 2 and so on, 1 to 6. The last one applies to all deeper levels.
    pub levels: Vec<LevelShape>,
    /// The deepest level that has SSTables.
    pub last: LastLevel,
}

/// The shape of the last level of a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastLevel {
    /// At most so many sorted runs, 1 to 99.
    Runs(u32),
    /// One run, which all upper levels join when they reach half of its size, or a quarter on a disk that is half full.
    Bounded,
}

impl LastLevel {
    /// Maximum number of sorted runs.
    pub fn runs(self) -> u32 {
        match self {
            LastLevel::Runs(runs) => runs,
            LastLevel::Bounded => 1,
        }
    }
}

/// Compacts SSTables written in the same window of time, and drops the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FifoPolicy {
    /// Entries without an expiry end this long after the newest write of their table; `None` for
    /// never.
    pub ttl: Option<Duration>,
    /// Drops the oldest tables while all together are larger; `None` for no limit.
    pub max_bytes: Option<u64>,
    /// Maximum time between the writes in one sorted run: an expired entry may take space for so
    /// long. `None` for no limit.
    pub window: Option<Duration>,
}

impl FifoPolicy {
    /// Sets the window to 1/10 of the time to live, if there is one.
    pub fn new(ttl: Option<Duration>, max_bytes: Option<u64>) -> Self {
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let window = |ttl| Duration::from_millis((millis(ttl) / WINDOWS_PER_TTL).max(1));
        FifoPolicy { ttl, max_bytes, window: ttl.map(window) }
    }

    fn validate(&self) -> Result<(), String> {
        if self.ttl.is_none() && self.max_bytes.is_none() {
            return Err("fifo needs ttl, max or both, for example fifo(ttl=86400s)".into());
        }
        for (name, value) in [("ttl", self.ttl), ("window", self.window)] {
            if let Some(value) = value.filter(|v| !v.subsec_nanos().is_multiple_of(1_000_000)) {
                return Err(format!("{name} is {value:?}, use whole milliseconds"));
            }
        }
        if self.window.is_some_and(|window| window.is_zero()) {
            return Err("window is 0, use at least 1 ms".into());
        }
        if self.ttl.is_some() && self.window.is_none() {
            return Err("fifo with a ttl needs a window, for example 1/10 of the ttl".into());
        }
        Ok(())
    }
}

impl CompactionPolicy {
    /// One run per level, fanout 10: fast reads, little obsolete data.
    pub fn leveled() -> Self {
        CompactionPolicy::Tree(TreePolicy::uniform(LEVELED_FANOUT, 1, LastLevel::Runs(1)))
    }

    /// Up to three runs per level, fanout 4 (size-tiered): low write amplification.
    pub fn tiered() -> Self {
        CompactionPolicy::Tree(TreePolicy::uniform(
            TIERED_FANOUT,
            TIERED_FANOUT - 1,
            LastLevel::Runs(TIERED_FANOUT - 1),
        ))
    }

    /// Tiered, but with one run in the last level: nearly the write amplification of tiered, and
    /// nearly the point reads and space of leveled.
    pub fn lazy_leveled() -> Self {
        CompactionPolicy::Tree(TreePolicy::uniform(
            TIERED_FANOUT,
            TIERED_FANOUT - 1,
            LastLevel::Runs(1),
        ))
    }

    /// Like [`Self::lazy_leveled`], but all upper levels join the last one at a
    /// [bound](LastLevel::Bounded): less than half the write amplification of leveled, and limited obsolete data.
    pub fn bounded() -> Self {
        CompactionPolicy::Tree(TreePolicy::uniform(
            TIERED_FANOUT,
            TIERED_FANOUT - 1,
            LastLevel::Bounded,
        ))
    }

    /// Drops tables by age, by total size, or both.
    pub fn fifo(ttl: Option<Duration>, max_bytes: Option<u64>) -> Self {
        CompactionPolicy::Fifo(FifoPolicy::new(ttl, max_bytes))
    }

    /// Sets the expected size of a run in level 1 and the size of SSTables, in bytes.
    pub fn sized(mut self, level1_run: u64, table: u64) -> Self {
        if let CompactionPolicy::Tree(tree) = &mut self {
            tree.level1_bytes = level1_run.saturating_mul(u64::from(tree.shape(1).runs));
            tree.table_bytes = table;
        }
        self
    }

    /// Enlarges level 1, if it has no room for the runs that memtables of this size make.
    pub fn fit_to_memtable(mut self, bytes: u64) -> Self {
        if let CompactionPolicy::Tree(tree) = &mut self {
            let memtables = u64::from(tree.level0_runs * tree.shape(1).runs);
            tree.level1_bytes = tree.level1_bytes.max(memtables * bytes);
        }
        self
    }

    /// Sets the number of runs in level 0 that start a compaction.
    pub fn level0(mut self, runs: u32) -> Self {
        if let CompactionPolicy::Tree(tree) = &mut self {
            tree.level0_runs = runs;
        }
        self
    }

    /// Whether this is [`CompactionPolicy::Fifo`].
    pub fn is_fifo(&self) -> bool {
        matches!(self, CompactionPolicy::Fifo(_))
    }

    /// Whether this is a tree with a [bound](LastLevel::Bounded) on its upper levels.
    pub fn is_bounded(&self) -> bool {
        self.tree().is_some_and(|tree| tree.last == LastLevel::Bounded)
    }

    /// The parameters of the levels; `None` for FIFO.
    pub fn tree(&self) -> Option<&TreePolicy> {
        match self {
            CompactionPolicy::Tree(tree) => Some(tree),
            CompactionPolicy::Fifo(_) => None,
        }
    }

    /// Age at which a memtable is flushed even if it is not full; `None` for any age. With a time
    /// to live this is the window, so that data is dropped in time even at a low write rate.
    pub(crate) fn max_memtable_age(&self) -> Option<Duration> {
        match self {
            CompactionPolicy::Fifo(FifoPolicy { ttl: Some(_), window: Some(window), .. }) => {
                Some((*window).max(MIN_FLUSH_AGE))
            }
            CompactionPolicy::Fifo(_) | CompactionPolicy::Tree(_) => None,
        }
    }

    /// See [`FifoPolicy::ttl`].
    pub fn ttl(&self) -> Option<Duration> {
        match self {
            CompactionPolicy::Fifo(fifo) => fifo.ttl,
            CompactionPolicy::Tree(_) => None,
        }
    }

    /// See [`FifoPolicy::max_bytes`].
    pub fn max_bytes(&self) -> Option<u64> {
        match self {
            CompactionPolicy::Fifo(fifo) => fifo.max_bytes,
            CompactionPolicy::Tree(_) => None,
        }
    }

    /// Changes the size limit, if there is one.
    pub fn map_max_bytes(mut self, change: impl FnOnce(u64) -> u64) -> Self {
        if let CompactionPolicy::Fifo(fifo) = &mut self {
            fifo.max_bytes = fifo.max_bytes.map(change);
        }
        self
    }

    /// Checks all bounds. The error names the parameter and the allowed values.
    pub fn validate(&self) -> Result<(), String> {
        match self {
            CompactionPolicy::Tree(tree) => tree.validate(),
            CompactionPolicy::Fifo(fifo) => fifo.validate(),
        }
    }
}

impl TreePolicy {
    /// The same shape for every level, with the sizes of the presets.
    pub(super) fn uniform(fanout: u32, runs: u32, last: LastLevel) -> Self {
        TreePolicy {
            level0_runs: 4,
            level1_bytes: LEVEL1_RUN_BYTES * u64::from(runs),
            table_bytes: 64 << 20,
            levels: vec![LevelShape { fanout, runs }],
            last,
        }
    }

    /// Shape of a level from 1 on.
    pub fn shape(&self, level: usize) -> LevelShape {
        let at = level.saturating_sub(1).min(self.levels.len().saturating_sub(1));
        self.levels.get(at).copied().unwrap_or(LevelShape { fanout: LEVELED_FANOUT, runs: 1 })
    }

    /// Capacity of a level from 1 on, bytes.
    pub fn capacity(&self, level: usize) -> u64 {
        (1..level).fold(self.level1_bytes, |bytes, above| {
            bytes.saturating_mul(u64::from(self.shape(above).fanout))
        })
    }

    /// Maximum number of runs in a level from 1 on, where `last` is the last level.
    pub fn runs(&self, level: usize, last: usize) -> usize {
        let runs = if level >= last { self.last.runs() } else { self.shape(level).runs };
        runs as usize
    }

    fn validate(&self) -> Result<(), String> {
        check_range("number of levels described", self.levels.len() as u32, 1, 6)?;
        for shape in &self.levels {
            check_range("fanout", shape.fanout, 2, 100)?;
            check_range("runs", shape.runs, 1, 99)?;
        }
        check_range("level0", self.level0_runs, 1, 64)?;
        check_range("last", self.last.runs(), 1, 99)?;
        if self.level1_bytes == 0 || self.table_bytes == 0 {
            return Err(format!(
                "level1 is {} and table is {}, use at least 1 byte for both",
                self.level1_bytes, self.table_bytes
            ));
        }
        Ok(())
    }
}

fn check_range(name: &str, value: u32, from: u32, to: u32) -> Result<(), String> {
    let is_valid = (from..=to).contains(&value);
    if is_valid { Ok(()) } else { Err(format!("{name} is {value}, use {from} to {to}")) }
}

impl fmt::Display for CompactionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CompactionPolicy::Tree(tree) => print_tree(tree, f),
            CompactionPolicy::Fifo(fifo) => print_fifo(fifo, f),
        }
    }
}
