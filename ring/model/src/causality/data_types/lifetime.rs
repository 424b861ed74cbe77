//! Tells entries that have expired from removed ones, because another replica may have extended
//! the lifetime.

use super::state::TypedState;
use crate::{Dot, Expiry, Hlc, VersionVector};

/// Times are milliseconds since the Unix epoch by wall clocks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Lifetime {
    /// When the value was created.
    pub born: u64,
    /// When the state was written; 0 if only the timestamp of its sibling is known.
    pub written: u64,
    /// The writes before the value was created. The state lacks their entries without having
    /// removed them.
    pub expired: VersionVector,
    /// When a client chose the expiry that has ended them; 0 if none has.
    pub ended_by: Hlc,
}

impl TypedState<'_> {
    /// `last_expiry`: the latest one of the siblings with a value.
    pub fn has_expired(&self, last_expiry: Option<Expiry>, now: u64) -> bool {
        let expiry = self.expiry.map(|chosen| chosen.expiry).or(last_expiry);
        expiry.is_some_and(|expiry| expiry.has_passed(now))
    }

    /// Whether `later` was written after the expiry, and has not extended the lifetime before it.
    pub fn has_ended_before(&self, later: &Self, last_expiry: Option<Expiry>, now: u64) -> bool {
        let Lifetime { born, written, .. } = later.lifetime;
        let began = if later.expiry >= self.expiry { born } else { written };
        self.has_expired(last_expiry, now.min(began))
    }

    /// Retains removals and receipts, which still apply to a copy with a longer lifetime.
    pub fn expire(&mut self) {
        self.lifetime.ended_by = self.find_latest_choice();
        self.lifetime.expired = self.seen.clone();
        self.lifetime.born = u64::MAX;
        self.entries.clear();
        self.omitted = Default::default();
        self.expiry = None;
        self.origin = None;
    }

    fn find_latest_choice(&self) -> Hlc {
        self.expiry.map_or(Hlc(0), |chosen| chosen.chosen_at).max(self.lifetime.ended_by)
    }

    /// The writes whose entries `other` retains, although this state has seen them and lacks them.
    pub fn find_extended_writes(&self, other: &Self) -> VersionVector {
        match other.find_latest_choice() >= self.lifetime.ended_by {
            true => self.lifetime.expired.clone(),
            false => VersionVector::new(),
        }
    }

    /// Call before the version vectors merge.
    pub fn merge_lifetime(&mut self, other: &Self) {
        let mut bounds = self.lifetime.expired.clone();
        bounds.merge(&other.lifetime.expired);
        let mut expired = VersionVector::new();
        for bound in bounds.entries() {
            let live_after = [&*self, other].into_iter().filter_map(|state| {
                let last_expired = state.lifetime.expired.get(bound.actor);
                (state.seen.get(bound.actor) > last_expired).then_some(last_expired)
            });
            let counter = live_after.min().unwrap_or(bound.counter);
            expired.observe(Dot { counter, ..*bound });
            if counter < bound.counter {
                self.shares.borders.insert(*bound);
            }
        }
        self.lifetime = Lifetime {
            born: self.lifetime.born.min(other.lifetime.born),
            written: self.lifetime.written.max(other.lifetime.written),
            expired,
            ended_by: self.lifetime.ended_by.max(other.lifetime.ended_by),
        };
    }

    /// Call before the write changes the entries. `stored`: the vector of the replica's copy.
    pub fn record_write_time(&mut self, stored: &VersionVector, dot: Dot, now: u64) {
        if !self.has_value(&[]) {
            self.lifetime.born = now;
        }
        self.lifetime.born = self.lifetime.born.min(now);
        self.lifetime.written = now.max(1);
        self.lifetime.expired.retain(|bound| stored.get(bound.actor) > 0);
        // The dot covers the earlier ones of its actor, whose object the engine may have dropped.
        if stored.get(dot.actor) == 0 {
            self.lifetime.expired.observe(Dot { counter: dot.counter - 1, ..dot });
        }
    }
}
