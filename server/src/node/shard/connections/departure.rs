//! Tells when a client has given up its requests, so that their remaining writes do not start.
//!
//! Such a write would undo what the client writes after its timeout. A client that has closed its
//! connection looks like one that has only closed its sending side, until a reply fails to reach it.
//! FLUSHDB sends none for a long time, so a client also counts as gone after a silence.

use std::time::Duration;

use coronet_lsm::env::Nanos;

/// Enough for the commands of `nc -N`, and shorter than the timeouts of clients.
const MAX_SILENCE: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Open,
    HalfClosed,
    Gone,
}

#[derive(Debug)]
pub(super) struct Departure {
    presence: Presence,
    /// When the connection has last carried bytes, in either direction.
    active_at: Nanos,
}

impl Departure {
    pub fn new(now: Nanos) -> Self {
        Departure { presence: Presence::Open, active_at: now }
    }

    pub fn record_close(&mut self) {
        if self.presence == Presence::Open {
            self.presence = Presence::HalfClosed;
        }
    }

    /// `is_sending`: output has been under way until now, so the time before was no silence.
    #[inline]
    pub fn record_traffic(&mut self, now: Nanos, is_sending: bool) {
        if self.is_gone(now, is_sending) {
            self.presence = Presence::Gone;
        }
        self.active_at = now;
    }

    #[inline]
    pub fn is_gone(&self, now: Nanos, is_sending: bool) -> bool {
        match self.presence {
            Presence::Open => false,
            Presence::HalfClosed => !is_sending && now.since(self.active_at) > MAX_SILENCE,
            Presence::Gone => true,
        }
    }
}
