//! Bounds the stored values that the running rounds of a control core move.
//!
//! Each step of a round may carry the whole value, however short its request is. A round counts with
//! the mean of the recent ones until its first promise, or the only replica, shows the size.
//!
//! The window begins small and grows only while rounds are quick. Forwarded requests and their
//! replies wait on the links behind all that it admits.

use coronet_ring::Micros;

use crate::node::map::{Map, new_map};

/// The last round may exceed it, so that a value of any size has rounds.
const MAX_WINDOW_BYTES: usize = 16 << 20;
const MIN_WINDOW_BYTES: usize = 4 << 20;
/// A sudden crowd may be about other keys than the rounds before it, so it starts with so many.
const FIRST_ROUNDS: usize = 4;
/// A crowd has ended after this time with fewer rounds.
const CALM_TIME: Micros = 1_000_000;
/// A round with a larger value counts until its last replica is done, or else a slow one would fall
/// ever further behind. Smaller rounds go at the pace of the majority.
const MAX_SMALL_BYTES: usize = 4 << 20;
/// A quicker round widens the window by its value.
const QUICK_TIME: Micros = 400_000;
/// A round that takes so long narrows the window to its minimum.
const SLOW_TIME: Micros = 1_000_000;
/// While no round makes progress, as on replicas that have just failed, one of this age holds up no others.
const STUCK_TIME: Micros = 3_000_000;

struct RunningRound {
    /// The largest response so far.
    bytes: Option<usize>,
    started_at: Micros,
    is_quick: bool,
}

pub(crate) struct RoundWindow {
    /// By the id of the request.
    rounds: Map<u64, RunningRound>,
    measured_bytes: usize,
    unmeasured: usize,
    /// Moving average over about 4 rounds.
    mean_bytes: usize,
    crowded_until: Micros,
    window_bytes: usize,
}

impl RoundWindow {
    pub(crate) fn new() -> Self {
        RoundWindow {
            rounds: new_map(),
            measured_bytes: 0,
            unmeasured: 0,
            mean_bytes: 0,
            crowded_until: 0,
            window_bytes: MIN_WINDOW_BYTES,
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.measured_bytes + self.unmeasured * self.mean_bytes < self.window_bytes
    }

    pub(crate) fn start_round(&mut self, id: u64, now: Micros) {
        self.rounds.insert(id, RunningRound { bytes: None, started_at: now, is_quick: true });
        self.unmeasured += 1;
        if now >= self.crowded_until {
            self.window_bytes = MIN_WINDOW_BYTES;
            self.mean_bytes = self.mean_bytes.max(MIN_WINDOW_BYTES / FIRST_ROUNDS);
        }
        if self.rounds.len() >= FIRST_ROUNDS || !self.has_room() {
            self.crowded_until = now + CALM_TIME;
        }
    }

    pub(crate) fn record_response(&mut self, id: u64, bytes: usize) {
        let Some(round) = self.rounds.get_mut(&id) else { return };
        if round.bytes.is_none() {
            self.unmeasured -= 1;
            self.mean_bytes = (3 * self.mean_bytes + bytes) / 4;
        }
        self.measured_bytes += bytes.saturating_sub(round.bytes.unwrap_or(0));
        round.bytes = round.bytes.max(Some(bytes));
    }

    pub(crate) fn record_result(&mut self, id: u64) {
        if self.rounds.get(&id).is_some_and(|round| round.bytes <= Some(MAX_SMALL_BYTES)) {
            self.end_round(id);
        }
    }

    pub(crate) fn end_round(&mut self, id: u64) {
        let Some(round) = self.rounds.remove(&id) else { return };
        let Some(bytes) = round.bytes else { return self.unmeasured -= 1 };
        self.measured_bytes -= bytes;
        if round.is_quick {
            self.window_bytes = MAX_WINDOW_BYTES.min(self.window_bytes + bytes);
        }
    }

    /// `is_advancing`: whether any round of the core makes progress. An old one is then only slow, and
    /// further ones would make it slower.
    pub(crate) fn tick(&mut self, now: Micros, is_advancing: bool) {
        for round in self.rounds.values_mut() {
            round.is_quick = now < round.started_at + QUICK_TIME;
            if now >= round.started_at + SLOW_TIME {
                self.window_bytes = MIN_WINDOW_BYTES;
            }
        }
        if !is_advancing {
            let stuck = self.rounds.iter().filter(|(_, it)| now >= it.started_at + STUCK_TIME);
            Vec::from_iter(stuck.map(|(id, _)| *id)).into_iter().for_each(|id| self.end_round(id));
        }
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
        for (bytes, expected) in [(100, [4, 13, 256, 4]), (16 << 20, [4, 2, 2, 1])] {
            let mut window = RoundWindow::new();
            let waves = [0, 1, 2, 2 * CALM_TIME].map(|now| run_wave(&mut window, bytes, now));
            assert_eq!((waves, window.measured_bytes, window.unmeasured), (expected, 0, 0));
        }
    }

    #[test]
    fn round_counts_with_its_largest_response_until_it_is_stuck() {
        let mut window = RoundWindow::new();
        window.start_round(1, 0);
        [10, MAX_WINDOW_BYTES, 0].into_iter().for_each(|bytes| window.record_response(1, bytes));
        window.tick(STUCK_TIME - 1, false);
        window.tick(STUCK_TIME, true);
        assert!(!window.has_room());
        window.tick(STUCK_TIME, false);
        window.record_response(1, MAX_WINDOW_BYTES);
        window.tick(STUCK_TIME + SLOW_TIME, false);
        assert_eq!(fill(&mut window, STUCK_TIME + SLOW_TIME).count(), FIRST_ROUNDS);
    }

    #[test]
    fn only_rounds_on_the_largest_values_count_after_their_result() {
        for (bytes, has_room) in [(MAX_SMALL_BYTES, true), (MAX_SMALL_BYTES + 1, false)] {
            let mut window = RoundWindow::new();
            for id in 0..(MAX_WINDOW_BYTES / MAX_SMALL_BYTES) as u64 {
                window.start_round(id, 0);
                window.record_response(id, bytes);
                window.record_result(id);
            }
            assert_eq!(window.has_room(), has_room);
        }
    }

    #[test]
    fn window_grows_only_while_rounds_are_quick() {
        let mut window = RoundWindow::new();
        let mut now = 0;
        let waves = [QUICK_TIME, 0, 0, 0, SLOW_TIME - 1, 0].map(|time| {
            let ids = fill(&mut window, now);
            ids.clone().for_each(|id| window.record_response(id, 1 << 20));
            now += time;
            window.tick(now + Micros::from(time > QUICK_TIME), true);
            ids.clone().for_each(|id| window.end_round(id));
            ids.count()
        });
        assert_eq!(waves, [4, 4, 8, 16, 16, 4]);
    }
}
