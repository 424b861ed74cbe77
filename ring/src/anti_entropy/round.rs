//! A walk over all partitions, which compares each with its other replicas.

use crate::ids::PartitionId;
use crate::{KeyspaceId, Micros};

/// What a round compares.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoundScope {
    /// Each keyspace with its number of replicas.
    pub keyspaces: Vec<(KeyspaceId, u8)>,
    pub partitions: u32,
    /// Lists all leaves, whatever their sums.
    pub is_full: bool,
}

/// The unit of a round: one partition of one keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundStep {
    pub keyspace: KeyspaceId,
    /// Replicas per partition in the keyspace.
    pub n: u8,
    pub partition: PartitionId,
}

#[derive(Debug)]
pub struct Round {
    pub number: u64,
    scope: RoundScope,
    started_at: Micros,
    /// The steps are spread evenly over this time; 0 for a round that an operator waits for.
    duration: Micros,
    /// Index of the next step; steps are ordered by keyspace, then partition.
    started: u64,
    running_sessions: usize,
    /// All sessions so far have found or made their replicas equal.
    is_equal: bool,
}

impl Round {
    pub fn new(number: u64, scope: RoundScope, now: Micros, duration: Micros) -> Self {
        Round {
            number,
            scope,
            started_at: now,
            duration,
            started: 0,
            running_sessions: 0,
            is_equal: true,
        }
    }

    pub fn scope(&self) -> &RoundScope {
        &self.scope
    }

    /// Whether an operator waits for the round.
    pub fn is_urgent(&self) -> bool {
        self.duration == 0
    }

    fn count_steps(&self) -> u64 {
        self.scope.keyspaces.len() as u64 * u64::from(self.scope.partitions)
    }

    /// The next partition, unless it is too early.
    pub fn next_step(&mut self, now: Micros) -> Option<RoundStep> {
        let elapsed = u128::from(now.saturating_sub(self.started_at));
        let steps = self.count_steps();
        let is_due =
            u128::from(self.started) * u128::from(self.duration) <= elapsed * u128::from(steps);
        if self.started >= steps || !is_due {
            return None;
        }
        let partitions = u64::from(self.scope.partitions);
        let (keyspace, n) = self.scope.keyspaces[(self.started / partitions) as usize];
        let partition = PartitionId((self.started % partitions) as u16); // at most 2^15
        self.started += 1;
        Some(RoundStep { keyspace, n, partition })
    }

    pub fn begin_session(&mut self) {
        self.running_sessions += 1;
    }

    pub fn end_session(&mut self, is_equal: bool) {
        self.running_sessions = self.running_sessions.saturating_sub(1);
        self.is_equal &= is_equal;
    }

    /// Records that an unreachable replica was not compared.
    pub fn skip_replica(&mut self) {
        self.is_equal = false;
    }

    /// `None` while the round runs; then whether all compared replicas were equal in the end.
    pub fn result(&self, now: Micros) -> Option<bool> {
        let is_over = self.started >= self.count_steps()
            && self.running_sessions == 0
            && now.saturating_sub(self.started_at) >= self.duration;
        is_over.then_some(self.is_equal)
    }

    /// Share of the partitions whose comparison has started.
    pub fn progress_percent(&self) -> u64 {
        self.started * 100 / self.count_steps().max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_round(keyspaces: &[u32], duration: Micros) -> Round {
        let keyspaces = keyspaces.iter().map(|id| (KeyspaceId(*id), 3)).collect();
        Round::new(1, RoundScope { keyspaces, partitions: 4, is_full: false }, 100, duration)
    }

    #[test]
    fn steps_are_spread_over_the_duration() {
        let mut round = start_round(&[0, 7], 800);
        let mut at = |now| std::iter::from_fn(|| round.next_step(now)).count();
        assert_eq!([at(100), at(199), at(200), at(500), at(10_000)], [1, 0, 1, 3, 3]);
        assert_eq!((round.progress_percent(), round.result(899)), (100, None));
        assert_eq!(round.result(900), Some(true));
    }

    #[test]
    fn urgent_round_visits_each_partition_at_once_and_ends_with_its_sessions() {
        let mut round = start_round(&[0, 7], 0);
        let steps: Vec<_> = std::iter::from_fn(|| round.next_step(100)).collect();
        let visited: Vec<_> = steps.iter().map(|s| (s.keyspace.0, s.partition.0)).collect();
        assert_eq!(visited, [(0, 0), (0, 1), (0, 2), (0, 3), (7, 0), (7, 1), (7, 2), (7, 3)]);
        round.begin_session();
        round.begin_session();
        round.end_session(false);
        assert_eq!(round.result(100), None);
        round.end_session(true);
        assert_eq!(round.result(100), Some(false));
        assert_eq!(start_round(&[], 0).result(100), Some(true), "nothing to compare");
    }
}
