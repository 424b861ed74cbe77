//! Which writes may, or must, have superseded another one.
//!
//! A write with a causal context supersedes what its client had seen. A write that *replaces*
//! (without a context while the node is set to replace, a deletion without a context, and any write
//! if the last write wins) supersedes whatever its issuing replica has at that moment. So it may
//! have superseded each write that was sent before it was applied for the last time, and has
//! certainly superseded what all replicas stored before it was sent.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::{History, KeyStyle, Outcome, Write, WriteId};

/// Difference up to which two first attempts count as simultaneous: a write is late after 2 s, and
/// the clocks of clients and nodes differ.
const RETRY_TOLERANCE: Duration = Duration::from_secs(3);
/// The engine rounds times to milliseconds.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(10);

impl Write {
    fn is_durable_on_all(&self, replicas: u8) -> bool {
        let Outcome::Acknowledged(ack) = self.outcome else { return false };
        ack.acks >= replicas && ack.is_durable && !ack.is_sloppy
    }

    pub(super) fn is_possibly_applied(&self) -> bool {
        self.outcome != Outcome::NotApplied
    }

    /// When the write may have been applied for the last time. A retry may be applied as a new
    /// write, whenever it arrives.
    fn last_applied(&self) -> Nanos {
        match self.outcome {
            Outcome::Acknowledged(ack) if ack.is_applied_once => ack.at,
            _ => Nanos(u64::MAX),
        }
    }
}

impl History {
    /// A wrong clock that the other nodes outvote excuses nothing.
    pub(in crate::cluster) fn has_exact_time(&self) -> bool {
        self.has_exact_clocks || self.clock_errors.is_outvoted()
    }

    /// Whether a later write may be the reason why this one is no longer visible.
    pub fn is_possibly_superseded(&self, id: WriteId) -> bool {
        self.find_covering_writes(id).any(|(_, later)| later.is_possibly_applied())
            || self.is_possibly_replaced(id)
    }

    /// Whether a replacing write may have been applied after write `id`.
    pub(super) fn is_possibly_replaced(&self, id: WriteId) -> bool {
        let Some(write) = self.writes.get(&id) else { return false };
        self.writes_of(&write.key).any(|(other, later)| {
            *other != id
                && later.replaces
                && later.is_possibly_applied()
                && self.can_follow(later, write)
        })
    }

    /// Whether `later` may have been applied after `earlier`. Writes with a token carry the time of
    /// their first attempt, so nodes refuse them if they arrive late.
    fn can_follow(&self, later: &Write, earlier: &Write) -> bool {
        let is_refused_late = later.has_token && self.has_exact_time();
        !(earlier.replaces && self.is_known_to(later, earlier))
            && later.last_applied() >= earlier.start_time
            && (!is_refused_late || later.start_time.after(RETRY_TOLERANCE) >= earlier.start_time)
    }

    /// Whether `first` was acknowledged before `second` began, and their quorums overlap.
    fn is_known_to(&self, first: &Write, second: &Write) -> bool {
        let (Outcome::Acknowledged(one), Outcome::Acknowledged(other)) =
            (first.outcome, second.outcome)
        else {
            return false;
        };
        one.at < second.start_time
            && [one, other].iter().all(|ack| ack.is_durable && !ack.is_sloppy)
            && self.count_copies_left(first, &one) + other.acks > self.replicas
            && !self.rules(&first.key).is_fifo
    }

    /// Whether `covering`, which covers write `id`, must supersede all its dots. A context has no
    /// tokens: it misses the twin of a retry that neither its read nor its quorum has met.
    pub(in crate::cluster) fn must_supersede(&self, covering: &Write, id: WriteId) -> bool {
        let Some(old) = self.writes.get(&id) else { return false };
        let is_applied_once =
            matches!(old.outcome, Outcome::Acknowledged(it) if it.is_applied_once);
        // No quorum has met a twin that only a fallback replica has.
        let may_cover_twin = covering.has_sloppy_context && !covering.replaces && !is_applied_once;
        self.has_one_dot(id) || (self.is_known_to(old, covering) && !may_cover_twin)
    }

    /// Between writes that may not know of each other, the clocks decide.
    fn can_hide(&self, shown: &Write, missing: &Write) -> bool {
        shown.is_possibly_applied()
            && match self.has_exact_time() {
                true => self.can_follow(shown, missing),
                false => !self.is_known_to(shown, missing),
            }
    }

    fn is_possibly_deleted(&self, write: &Write) -> bool {
        self.writes_of(&write.key).any(|(_, later)| later.is_delete && self.can_hide(later, write))
    }

    /// The writes that all replicas store. A strict replacing write certainly supersedes them.
    pub fn find_fully_replicated_writes(&self, key: &[u8]) -> BTreeSet<WriteId> {
        if !self.has_stable_disks || self.rules(key).can_lose_values() {
            return BTreeSet::new();
        }
        let writes =
            self.writes_of(key).filter(|(_, write)| write.is_durable_on_all(self.replicas));
        writes.flat_map(|(id, _)| self.collect_causal_past(*id)).collect()
    }

    /// Whether the time to live of a write may have ended.
    pub(super) fn is_possibly_expired(&self, write: &Write, now: Nanos) -> bool {
        let skew = if self.has_exact_clocks { Duration::ZERO } else { self.clock_errors.skew() };
        self.rules(&write.key).time_to_live.is_some_and(|time_to_live| {
            write.start_time.after(time_to_live) <= now.after(EXPIRY_TOLERANCE + skew)
        })
    }

    /// Checks a key whose last write wins: no acknowledged write that must be visible is newer than
    /// what the read returned. `must_be_visible` selects the acknowledged writes.
    pub(super) fn find_undone_writes(
        &self,
        key: &[u8],
        ids: &BTreeSet<WriteId>,
        must_be_visible: impl Fn(&Write) -> bool,
    ) -> Vec<String> {
        if self.style(key) != KeyStyle::LastWriteWins {
            return Vec::new();
        }
        let mut found = Vec::new();
        for (id, write) in self.writes_of(key).filter(|(_, write)| must_be_visible(write)) {
            let is_explained = match ids.first().and_then(|shown| self.writes.get(shown)) {
                Some(shown) => ids.contains(id) || self.can_hide(shown, write),
                None => write.is_delete || self.is_possibly_deleted(write),
            };
            if !is_explained {
                let verb = if write.is_delete { "deletion" } else { "write" };
                found.push(format!("undone: acknowledged {verb} {id} is newer"));
            }
        }
        found
    }
}
