//! The probability that a read misses a write that was acknowledged shortly before.
//!
//! This is the t-visibility of Bailis et al., "Probabilistically Bounded Staleness for Practical
//! Partial Quorums" (2012), for reads that choose R replicas at random. A replica counts as stale
//! until its response has reached the coordinator, so the result errs on the high side by the
//! travel times of that response, the reply and the read.

use std::time::Duration;

/// When the coordinator of one write learned of each replica's commit, ascending.
#[derive(Debug)]
pub(super) struct WriteTimeline(Vec<Duration>);

impl WriteTimeline {
    pub fn new(mut commits: Vec<Duration>) -> Self {
        commits.sort_unstable();
        WriteTimeline(commits)
    }

    pub fn replicas(&self) -> u8 {
        u8::try_from(self.0.len()).unwrap_or(u8::MAX)
    }

    pub fn last_commit(&self) -> Duration {
        self.0.last().copied().unwrap_or_default()
    }

    /// The stale share, 0 to 1, of reads that are spread evenly over the time `within` after the
    /// acknowledgment. `r` and `w` start at 1.
    pub fn compute_stale_share(&self, r: u8, w: u8, within: Duration) -> f64 {
        let Some(commits @ [acknowledged_at, ..]) = self.0.get(usize::from(w) - 1..) else {
            return 0.0;
        };
        let within = within.max(Duration::from_nanos(1));
        let end = acknowledged_at.saturating_add(within);
        let mut share = 0.0;
        for (pair, fresh) in commits.windows(2).zip(w..) {
            let span = pair[1].min(end).saturating_sub(pair[0]);
            share += span.div_duration_f64(within) * self.compute_miss_probability(r, fresh);
        }
        share
    }

    /// The probability that `r` distinct replicas include none of the `fresh` ones.
    fn compute_miss_probability(&self, r: u8, fresh: u8) -> f64 {
        let stale = self.replicas() - fresh;
        if r > stale {
            return 0.0;
        }
        (0..r).map(|drawn| f64::from(stale - drawn) / f64::from(self.replicas() - drawn)).product()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn share_equals_a_count_over_all_reads(
            mut commits in prop::collection::vec(0_u64..20, 1..6),
            r in 1_u8..6,
            w in 1_u8..6,
            within in 1_u64..30,
        ) {
            let timeline =
                WriteTimeline::new(commits.iter().copied().map(Duration::from_millis).collect());
            let r = r.min(timeline.replicas());
            let w = w.min(timeline.replicas());
            commits.sort_unstable();
            let acknowledged_at = commits[usize::from(w) - 1];
            let mut reads = 0.0;
            let mut stale_reads = 0.0;
            for quorum in (0_u32..1 << commits.len()).filter(|set| set.count_ones() == u32::from(r)) {
                let first_commit = commits[quorum.trailing_zeros() as usize];
                for start in acknowledged_at..acknowledged_at + within {
                    reads += 1.0;
                    stale_reads += f64::from(start < first_commit);
                }
            }
            let share = timeline.compute_stale_share(r, w, Duration::from_millis(within));
            prop_assert!((share - stale_reads / reads).abs() < 1e-9);
        }
    }
}
