//! Bounds the stored values that the running rounds of a control core move.
//!
//! Each step of a round carries the whole value, however short its request is. A round counts with
//! the mean of the recent ones until its first promise shows the size.

use coronet_ring::coordinate::Micros;

use crate::node::map::{Map, new_map};

/// The last round may exceed it, so that a value of any size has rounds.
const WINDOW_BYTES: usize = 16 << 20;
/// A sudden crowd may be about other keys than the rounds before it, so it starts with so many.
const FIRST_ROUNDS: usize = 4;
/// A crowd has ended after this time with fewer rounds.
const CALM_TIME: Micros = 1_000_000;
/// A round that is stuck, as on replicas that have just failed, holds up others for at most this time.
const MAX_COUNTED_TIME: Micros = 3_000_000;

struct RunningRound {
    /// The largest response so far.
    bytes: Option<usize>,
    counts_until: Micros,
}

pub(super) struct RoundWindow {
    /// By the id of the request.
    rounds: Map<u64, RunningRound>,
    measured_bytes: usize,
    unmeasured: usize,
    /// Moving average over about 4 rounds.
    mean_bytes: usize,
    crowded_until: Micros,
}

impl RoundWindow {
    pub(super) fn new() -> Self {
        let rounds = new_map();
        RoundWindow { rounds, measured_bytes: 0, unmeasured: 0, mean_bytes: 0, crowded_until: 0 }
    }

    pub(super) fn has_room(&self) -> bool {
        self.measured_bytes + self.unmeasured * self.mean_bytes < WINDOW_BYTES
    }

    pub(super) fn start_round(&mut self, id: u64, now: Micros) {
        self.rounds.insert(id, RunningRound { bytes: None, counts_until: now + MAX_COUNTED_TIME });
        self.unmeasured += 1;
        if now >= self.crowded_until {
            self.mean_bytes = self.mean_bytes.max(WINDOW_BYTES / FIRST_ROUNDS);
        }
        if self.rounds.len() >= FIRST_ROUNDS {
            self.crowded_until = now + CALM_TIME;
        }
    }

    pub(super) fn record_response(&mut self, id: u64, bytes: usize) {
        let Some(round) = self.rounds.get_mut(&id) else { return };
        if round.bytes.is_none() {
            self.unmeasured -= 1;
            self.mean_bytes = (3 * self.mean_bytes + bytes) / 4;
        }
        self.measured_bytes += bytes.saturating_sub(round.bytes.unwrap_or(0));
        round.bytes = round.bytes.max(Some(bytes));
    }

    pub(super) fn end_round(&mut self, id: u64) {
        match self.rounds.remove(&id).map(|round| round.bytes) {
            Some(Some(bytes)) => self.measured_bytes -= bytes,
            Some(None) => self.unmeasured -= 1,
            None => {}
        }
    }

    pub(super) fn forget_stuck_rounds(&mut self, now: Micros) {
        let stuck = self.rounds.iter().filter(|(_, round)| now >= round.counts_until);
        Vec::from_iter(stuck.map(|(id, _)| *id)).into_iter().for_each(|id| self.end_round(id));
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Starts up to 256 rounds, with ids from `now` on.
    fn fill(window: &mut RoundWindow, now: Micros) -> Range<u64> {
        let mut end = now;
        while window.has_room() && end < now + 256 {
            window.start_round(end, now);
            end += 1;
        }
        now..end
    }

    fn run_wave(window: &mut RoundWindow, bytes: usize, now: Micros) -> usize {
        let ids = fill(window, now);
        ids.clone().for_each(|id| window.record_response(id, bytes));
        ids.clone().for_each(|id| window.end_round(id));
        ids.count()
    }

    #[test]
    fn crowd_grows_only_if_its_values_are_small_and_the_next_one_starts_again() {
        for (bytes, expected) in [(100, [4, 13, 256, 4]), (16 << 20, [4, 2, 2, 2])] {
            let mut window = RoundWindow::new();
            let waves = [0, 1, 2, 2 * CALM_TIME].map(|now| run_wave(&mut window, bytes, now));
            assert_eq!((waves, window.measured_bytes, window.unmeasured), (expected, 0, 0));
        }
    }

    #[test]
    fn round_counts_with_its_largest_response_until_it_is_stuck() {
        let mut window = RoundWindow::new();
        window.start_round(1, 0);
        [10, WINDOW_BYTES, 0].into_iter().for_each(|bytes| window.record_response(1, bytes));
        window.forget_stuck_rounds(MAX_COUNTED_TIME - 1);
        assert!(!window.has_room());
        window.forget_stuck_rounds(MAX_COUNTED_TIME);
        window.record_response(1, WINDOW_BYTES);
        assert_eq!(fill(&mut window, MAX_COUNTED_TIME).count(), FIRST_ROUNDS);
    }
}
