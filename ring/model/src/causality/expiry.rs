//! When a sibling expires.

use std::time::Duration;

use super::hlc::Hlc;

/// Milliseconds since the Unix epoch, by the servers' clocks. It is stored with the sibling, so all
/// replicas let the sibling expire at the same time, whatever the keyspace's time to live is then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Expiry(pub u64);

impl Expiry {
    pub const NEVER: Expiry = Expiry(u64::MAX);

    /// The expiry of a sibling written at `written`; without a time to live, never.
    pub fn after(written: Hlc, ttl: Option<Duration>) -> Self {
        let Some(ttl) = ttl else { return Self::NEVER };
        let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        Expiry((written.micros() / 1000).saturating_add(ttl))
    }

    /// `now`: milliseconds since the Unix epoch.
    pub fn has_passed(self, now: u64) -> bool {
        self != Self::NEVER && self.0 <= now
    }
}
