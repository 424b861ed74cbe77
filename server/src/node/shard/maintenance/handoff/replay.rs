//! Progress of the hint deliveries to one target.
//!
//! A pass reads the hints in key order with up to 1 MiB in flight, so that they arrive as fast as
//! the target stores them. The backoff of a refused hint does not delay other hints.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;

/// Hints on their way from one core to one target.
const MAX_IN_FLIGHT_BYTES: usize = 1 << 20;
/// Pause before a refused hint is sent again. Doubles with each refusal.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Refused hints beyond 10,000 get no backoff and are sent again in the next pass.
const MAX_BACKED_OFF_HINTS: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Position {
    Start,
    /// The key of the last hint that was read.
    After(Vec<u8>),
    End,
}

struct RetrySchedule {
    next_attempt: Nanos,
    backoff: Duration,
}

pub(super) struct HintReplay {
    position: Position,
    is_reading: bool,
    in_flight_bytes: usize,
    /// Backoff of each refused hint, by hint key.
    refused: BTreeMap<Vec<u8>, RetrySchedule>,
}

impl Default for HintReplay {
    fn default() -> Self {
        let position = Position::End;
        let refused = BTreeMap::new();
        HintReplay { position, is_reading: false, in_flight_bytes: 0, refused }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct NextRead {
    /// The read continues after the hint with this key.
    pub after: Option<Vec<u8>>,
    pub max_bytes: usize,
}

impl HintReplay {
    pub(super) fn is_reading(&self) -> bool {
        self.is_reading
    }

    /// Call only while no hint is in flight: missing responses count as lost.
    pub(super) fn start_pass(&mut self, now: Nanos) {
        if self.is_reading {
            return;
        }
        self.position = Position::Start;
        self.in_flight_bytes = 0;
        // Once per pass, because it visits all 10,000 entries.
        if self.refused.len() >= MAX_BACKED_OFF_HINTS {
            self.refused.retain(|_, retry| retry.next_attempt > now);
        }
    }

    /// Returns `None` during a read, with more than 512 KiB in flight, or if no hints are left.
    /// Call [`finish_read`](Self::finish_read) after the read.
    pub(super) fn start_read(&mut self) -> Option<NextRead> {
        if self.is_reading || self.in_flight_bytes > MAX_IN_FLIGHT_BYTES / 2 {
            return None;
        }
        let after = match &self.position {
            Position::Start => None,
            Position::After(key) => Some(key.clone()),
            Position::End => return None,
        };
        self.is_reading = true;
        Some(NextRead { after, max_bytes: MAX_IN_FLIGHT_BYTES - self.in_flight_bytes })
    }

    /// `last_key` is the key of the last hint that was read, or `None` if no hints are left.
    pub(super) fn finish_read(&mut self, last_key: Option<Vec<u8>>, bytes: usize) {
        self.is_reading = false;
        self.in_flight_bytes += bytes;
        self.position = last_key.map_or(Position::End, Position::After);
    }

    pub(super) fn record_stored(&mut self, key: &[u8], bytes: usize) {
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
        self.refused.remove(key);
    }

    pub(super) fn record_refused(&mut self, key: Vec<u8>, bytes: usize, now: Nanos) {
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
        let backoff = match self.refused.get(&key) {
            Some(retry) => (retry.backoff * 2).min(MAX_BACKOFF),
            None => MIN_BACKOFF,
        };
        if self.refused.len() < MAX_BACKED_OFF_HINTS {
            self.refused.insert(key, RetrySchedule { next_attempt: now.after(backoff), backoff });
        }
    }

    pub(super) fn is_backed_off(&self, key: &[u8], now: Nanos) -> bool {
        self.refused.get(key).is_some_and(|retry| retry.next_attempt > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_continue_as_the_target_responds() {
        let mut replay = HintReplay::default();
        assert_eq!(replay.start_read(), None, "no pass has started");
        replay.start_pass(Nanos(0));
        let max_bytes = MAX_IN_FLIGHT_BYTES;
        assert_eq!(replay.start_read(), Some(NextRead { after: None, max_bytes }));
        assert_eq!(replay.start_read(), None, "one read at a time");
        replay.finish_read(Some(b"k".to_vec()), max_bytes);
        assert_eq!(replay.start_read(), None, "the window is full");
        replay.record_stored(b"a", max_bytes / 2);
        let next = NextRead { after: Some(b"k".to_vec()), max_bytes: max_bytes / 2 };
        assert_eq!(replay.start_read(), Some(next));
        replay.finish_read(None, 10);
        replay.record_stored(b"b", max_bytes / 2);
        assert_eq!(replay.start_read(), None, "the pass has ended");
    }

    #[test]
    fn next_pass_makes_room_for_further_backoffs() {
        let mut replay = HintReplay::default();
        for n in 0..MAX_BACKED_OFF_HINTS {
            replay.record_refused(n.to_le_bytes().to_vec(), 1, Nanos(0));
        }
        let now = Nanos(0).after(MIN_BACKOFF);
        replay.record_refused(b"a".to_vec(), 1, now);
        assert!(!replay.is_backed_off(b"a", now));
        replay.start_pass(now);
        replay.record_refused(b"a".to_vec(), 1, now);
        assert!(replay.is_backed_off(b"a", now));
    }

    #[test]
    fn refused_hint_backs_off_alone() {
        let mut replay = HintReplay::default();
        let mut now = Nanos(1);
        for backoff in [2, 4, 8] {
            replay.record_refused(b"a".to_vec(), 1, now);
            assert!(replay.is_backed_off(b"a", now) && !replay.is_backed_off(b"b", now));
            now = now.after(Duration::from_secs(backoff));
            assert!(!replay.is_backed_off(b"a", now));
        }
        replay.record_stored(b"a", 1);
        replay.record_refused(b"a".to_vec(), 1, now);
        assert!(!replay.is_backed_off(b"a", now.after(MIN_BACKOFF)), "it starts over");
    }
}
