//! Whether this client reaches a node that the topology reports as down.

use std::time::Duration;

use super::host::Instant;

const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a response counts.
const RESPONSE_MAX_AGE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct Outcome {
    has_responded: bool,
    at: Instant,
    max_age: Duration,
}

/// The TOPOLOGY requests to one node, one at a time.
#[derive(Debug, Default)]
pub(super) struct Probe {
    running_since: Option<Instant>,
    last: Option<Outcome>,
}

impl Probe {
    /// Returns whether the caller has to run a probe and [finish](Self::finish) it.
    pub fn start_if_due(&mut self) -> bool {
        let is_due = self.running_since.is_none()
            && self.last.is_none_or(|last| last.at.elapsed() >= MIN_PROBE_INTERVAL);
        if is_due {
            self.running_since = Some(Instant::now());
        }
        is_due
    }

    /// A failure counts for twice the time that it took, so that requests do not wait for a silent
    /// node again while the next probe runs.
    pub fn finish(&mut self, has_responded: bool) {
        let took = self.running_since.take().map(|since| since.elapsed()).unwrap_or_default();
        let max_age = if has_responded { RESPONSE_MAX_AGE } else { took * 2 };
        self.last = Some(Outcome { has_responded, at: Instant::now(), max_age });
    }

    pub fn has_responded(&self) -> bool {
        self.current_outcome().is_some_and(|outcome| outcome.has_responded)
    }

    /// Whether nothing is known of the node, and a probe has run for less than `max_wait`.
    pub fn is_awaited(&self, max_wait: Duration) -> bool {
        self.current_outcome().is_none()
            && self.running_since.is_some_and(|since| since.elapsed() < max_wait)
    }

    fn current_outcome(&self) -> Option<Outcome> {
        self.last.filter(|last| last.at.elapsed() < last.max_age)
    }
}
