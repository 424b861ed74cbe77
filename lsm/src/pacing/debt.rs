//! Compaction debt, and how much of it may slow writers.

/// Ratio of a level to its capacity above which writers are slowed.
pub(super) const SLOWDOWN_RATIO: f64 = 3.0;
/// The ratio at which writers are slowed the most.
pub(crate) const MAX_SLOWDOWN_RATIO: f64 = 7.0;

/// The pressure, 0 to 1, of a level whose job is `done` to this share. The price of a write is
/// proportional to `pressure / (1 - pressure)`, so it is the work that is left divided by the room
/// that is left. It stays even while writers fill the room just as the job ends.
pub(super) fn discount_pressure(pressure: f64, done: f64) -> f64 {
    if !(0.0..1.0).contains(&pressure) {
        return pressure;
    }
    let work = pressure * (1.0 - done);
    work / (work + 1.0 - pressure)
}

/// [`discount_pressure`] for the ratio of a level to its capacity.
pub(crate) fn discount_ratio(ratio: f64, done: f64) -> f64 {
    let range = MAX_SLOWDOWN_RATIO - SLOWDOWN_RATIO;
    SLOWDOWN_RATIO + range * discount_pressure((ratio - SLOWDOWN_RATIO) / range, done)
}

/// Work that compaction has left until the policy is satisfied.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct CompactionDebt {
    pub level0_runs: usize,
    /// How far the running compaction of level 0 has come, 0 to 1.
    pub level0_done: f64,
    /// Runs in level 0 that start a compaction.
    pub level0_trigger: usize,
    /// Largest ratio of a deeper level to its capacity.
    pub level_ratio: f64,
    /// Estimate of the bytes left to write.
    pub bytes: u64,
}

impl CompactionDebt {
    /// Runs in level 0 above which writers are slowed: [`crate::Options::l0_slowdown`], or more if
    /// the policy lets more runs accumulate.
    pub fn level0_slowdown(&self, l0_slowdown: usize) -> usize {
        l0_slowdown.max(self.level0_trigger * 2)
    }

    /// Runs with which level 0 goes before all other levels, and which it collects in a burst: 4
    /// times the trigger, but 1/5 below the number that slows writers.
    pub fn level0_backlog(&self, l0_slowdown: usize) -> usize {
        let slowdown = self.level0_slowdown(l0_slowdown);
        (self.level0_trigger * 4).min(slowdown - slowdown / 5)
    }

    /// Whether writers are not slowed, even with `runs` more runs in level 0.
    pub fn has_room(&self, runs: usize, l0_slowdown: usize) -> bool {
        self.level0_runs + runs <= self.level0_slowdown(l0_slowdown)
            && self.level_ratio < SLOWDOWN_RATIO
    }
}

/// Debt of one keyspace, and the part of it that its writers did not cause.
///
/// A policy that allows fewer runs than its predecessor turns the whole tree into debt at once.
/// That part is inherited and does not slow writers. Of what compactions remove, half reduces the
/// inherited part and half is room for new writes: writers keep at least half the pace of
/// compaction while the tree approaches the policy. Nothing of this is stored: an engine that opens
/// inherits the debt of its tree.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct DebtTracker {
    current: CompactionDebt,
    inherited_runs: usize,
    inherited_ratio: f64,
}

impl DebtTracker {
    pub fn current(&self) -> &CompactionDebt {
        &self.current
    }

    /// The part of the debt that slows writers.
    pub fn without_inherited(&self) -> CompactionDebt {
        self.exclude_inherited(&self.current)
    }

    fn exclude_inherited(&self, debt: &CompactionDebt) -> CompactionDebt {
        CompactionDebt {
            level0_runs: debt.level0_runs.saturating_sub(self.inherited_runs),
            level_ratio: (debt.level_ratio - self.inherited_ratio).max(0.0),
            ..*debt
        }
    }

    /// Records the `debt` of the unchanged tree under a new policy. Debt that slowed writers under
    /// the old policy still does; the rest is inherited.
    pub fn on_policy_change(&mut self, debt: &CompactionDebt, l0_slowdown: usize) {
        let before = self.without_inherited();
        let after = self.exclude_inherited(debt);
        let excess_before = before.level0_runs.saturating_sub(before.level0_slowdown(l0_slowdown));
        let excess_after = after.level0_runs.saturating_sub(after.level0_slowdown(l0_slowdown));
        if excess_after > excess_before {
            self.inherited_runs += if excess_before == 0 {
                after.level0_runs.saturating_sub(debt.level0_trigger)
            } else {
                excess_after - excess_before
            };
        }
        if after.level_ratio > SLOWDOWN_RATIO && after.level_ratio > before.level_ratio {
            let was_slowing = before.level_ratio > SLOWDOWN_RATIO;
            self.inherited_ratio +=
                after.level_ratio - if was_slowing { before.level_ratio } else { 1.0 };
        }
        self.current = *debt;
    }

    /// Records the `debt` that is left after a flush or compaction.
    pub fn on_tree_change(&mut self, debt: &CompactionDebt) {
        let growth = debt.level_ratio - self.current.level_ratio;
        if growth > 0.0 && self.inherited_runs > 0 {
            // Compactions take the oldest runs of level 0 first, so inherited runs caused this.
            self.inherited_ratio += growth;
        }
        let max_ratio = (debt.level_ratio - 1.0).max(0.0);
        self.inherited_ratio =
            (self.inherited_ratio - (-growth).max(0.0) / 2.0).clamp(0.0, max_ratio);
        let compacted_runs = self.current.level0_runs.saturating_sub(debt.level0_runs);
        let max_runs = debt.level0_runs.saturating_sub(debt.level0_trigger);
        self.inherited_runs =
            self.inherited_runs.saturating_sub(compacted_runs.div_ceil(2)).min(max_runs);
        self.current = *debt;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const L0_SLOWDOWN: usize = 20;

    fn build_debt(level0_runs: usize, level_ratio: f64) -> CompactionDebt {
        CompactionDebt { level0_runs, level0_trigger: 4, level_ratio, ..CompactionDebt::default() }
    }

    /// Runs and ratio that slow writers.
    fn read_slowing_debt(tracker: &DebtTracker) -> (usize, f64) {
        let debt = tracker.without_inherited();
        (debt.level0_runs, debt.level_ratio)
    }

    #[test]
    fn only_growth_after_a_policy_change_slows_writers() {
        let mut tracker = DebtTracker::default();
        tracker.on_policy_change(&build_debt(300, 50.0), L0_SLOWDOWN);
        assert_eq!(read_slowing_debt(&tracker), (4, 1.0));
        tracker.on_tree_change(&build_debt(330, 50.0));
        assert_eq!(read_slowing_debt(&tracker), (34, 1.0));
    }

    #[test]
    fn half_of_the_compacted_runs_is_room_for_writers() {
        let mut tracker = DebtTracker::default();
        tracker.on_policy_change(&build_debt(300, 0.0), L0_SLOWDOWN);
        tracker.on_tree_change(&build_debt(320, 0.0));
        tracker.on_tree_change(&build_debt(288, 0.0));
        assert_eq!(read_slowing_debt(&tracker).0, 8, "24 - 32 / 2");
        let mut runs = 288;
        // Even writers that use all of that room let the inherited debt shrink to nothing.
        for _ in 0..20 {
            runs -= 32.min(runs);
            tracker.on_tree_change(&build_debt(runs, 0.0));
            while read_slowing_debt(&tracker).0 < L0_SLOWDOWN {
                runs += 1;
                tracker.on_tree_change(&build_debt(runs, 0.0));
            }
        }
        assert_eq!(runs, L0_SLOWDOWN);
        assert_eq!(tracker.inherited_runs, 0);
    }

    #[test]
    fn inherited_runs_stay_inherited_in_deeper_levels() {
        let mut tracker = DebtTracker::default();
        tracker.on_policy_change(&build_debt(100, 0.0), L0_SLOWDOWN);
        tracker.on_tree_change(&build_debt(68, 9.0));
        assert_eq!(read_slowing_debt(&tracker).1, 1.0);
        tracker.on_tree_change(&build_debt(0, 30.0));
        assert_eq!(read_slowing_debt(&tracker).1, 1.0);
        tracker.on_tree_change(&build_debt(0, 40.0));
        assert_eq!(read_slowing_debt(&tracker).1, 11.0, "no inherited run is left in level 0");
        tracker.on_tree_change(&build_debt(0, 20.0));
        assert_eq!(read_slowing_debt(&tracker).1, 1.0);
        tracker.on_tree_change(&build_debt(0, 0.5));
        assert_eq!(read_slowing_debt(&tracker), (0, 0.5));
        assert_eq!(tracker, DebtTracker { current: build_debt(0, 0.5), ..DebtTracker::default() });
    }

    #[test]
    fn debt_that_slowed_writers_before_a_policy_change_still_does() {
        let mut tracker = DebtTracker::default();
        tracker.on_tree_change(&build_debt(30, 6.0));
        let wide = CompactionDebt { level0_trigger: 12, ..build_debt(30, 6.0) };
        tracker.on_policy_change(&wide, L0_SLOWDOWN);
        assert_eq!(
            tracker.without_inherited(),
            wide,
            "less debt than before: nothing is inherited"
        );
        tracker.on_policy_change(&build_debt(30, 11.0), L0_SLOWDOWN);
        assert_eq!(read_slowing_debt(&tracker), (26, 6.0));
    }
}
