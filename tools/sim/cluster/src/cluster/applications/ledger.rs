//! The writes of one key, and what a read may therefore return.

use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::command::{Action, Exchange, Protocol, Success};

const NEVER: Nanos = Nanos(u64::MAX);
/// A node takes a write for a current one until 2 s after its first attempt.
const LATE_TIME: Duration = Duration::from_secs(3);
/// Expiries are rounded to milliseconds.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(10);

/// A write or a change of a lifetime, with all its attempts.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    action: Action,
    start: Nanos,
    /// Time of the first acknowledgment; without one, of the last failure. [`NEVER`] while an
    /// attempt may still reach a node that cannot know its age.
    end: Nanos,
    ack: Option<Success>,
    attempts: usize,
    /// Attempts that certainly had no effect.
    refusals: usize,
}

impl Entry {
    pub fn new(action: Action, start: Nanos) -> Self {
        Entry { action, start, end: NEVER, ack: None, attempts: 0, refusals: 0 }
    }

    pub fn begin_attempt(&mut self) {
        self.attempts += 1;
    }

    /// `None`: nothing was sent.
    pub fn end_attempt(&mut self, exchange: Option<&Exchange>) {
        let Some(Exchange { command, end, response, .. }) = exchange else {
            self.refusals += 1;
            return;
        };
        match response {
            _ if self.ack.is_some() => {}
            Ok(success) if !success.is_void || self.action == Action::Delete => {
                self.ack = Some(success.clone());
                self.end = *end;
            }
            Err(failure) if failure.is_in_doubt => {
                let is_dated = failure.code.is_some() || command.protocol == Protocol::Library;
                if is_dated && command.idempotency_key.is_none() {
                    self.end = *end;
                }
            }
            _ => self.refusals += 1,
        }
    }

    fn count_replicas(&self) -> u8 {
        self.ack.as_ref().map_or(0, Success::count_replicas)
    }

    fn describe(&self) -> String {
        format!("{:?} at {:.6} s", self.action, self.start.0 as f64 / 1e9)
    }
}

/// The state of the run, as far as it weakens guarantees.
pub(super) struct Conditions {
    pub replicas: u8,
    /// Disks that were lost or corrupt since the first write of the key.
    pub lost_disks: u8,
    pub skew: Duration,
    /// Hints and repair have brought every write to all replicas.
    pub is_repaired: bool,
    /// Changes of lifetimes are conditional writes.
    pub is_ordered: bool,
}

/// Judges one read.
pub(super) struct ReadCheck<'a> {
    conditions: Conditions,
    read: &'a Exchange,
    found: &'a Success,
    /// Values and deletions that may have been applied.
    writes: Vec<&'a Entry>,
    /// Changes of lifetimes that may have been applied.
    changes: Vec<&'a Entry>,
}

impl<'a> ReadCheck<'a> {
    pub fn new(entries: &'a [Entry], read: &'a Exchange, conditions: Conditions) -> Option<Self> {
        // A plain DEL writes its tombstone whatever it has counted.
        let is_void =
            |it: &Entry| conditions.is_ordered && it.ack.as_ref().is_some_and(|it| it.is_void);
        let applied = entries.iter().filter(|it| it.attempts > it.refusals && !is_void(it));
        let (changes, writes) = applied.partition(|entry| entry.action.is_lifetime_change());
        Some(ReadCheck { conditions, read, found: read.response.as_ref().ok()?, writes, changes })
    }

    pub fn find_violation(&self) -> Option<String> {
        let mut values = self.found.values.iter();
        values.find_map(|value| self.check_value(*value)).or_else(|| self.find_lost_write())
    }

    fn has_overlap(&self, first: u8, second: u8) -> bool {
        first + second > self.conditions.replicas + self.conditions.lost_disks
    }

    /// Whether `later` must have known of `earlier`.
    fn is_before(&self, earlier: &Entry, later: &Entry) -> bool {
        earlier.end < later.start
            && self.has_overlap(earlier.count_replicas(), later.count_replicas())
    }

    /// Whether the read must reflect the entry.
    fn is_owed(&self, entry: &Entry) -> bool {
        let Some(ack) = &entry.ack else { return false };
        let copies = if self.conditions.is_repaired { ack.acks } else { ack.count_replicas() };
        entry.end < self.read.start && self.has_overlap(copies, self.found.count_replicas())
    }

    fn check_value(&self, value: u64) -> Option<String> {
        let Some(write) = self.writes.iter().find(|write| write.action.value() == Some(value))
        else {
            return Some(format!("phantom: {value} was not written, or reported as not applied"));
        };
        if self.found.values.iter().filter(|other| **other == value).count() > 1 {
            return Some(format!("value {value} is returned twice"));
        }
        let mut writes = self.writes.iter();
        if let Some(later) =
            writes.find(|later| self.is_before(write, later) && self.is_owed(later))
        {
            let is_raced = |change: &&Entry| change.start < later.end && later.start < change.end;
            let checker = match write.attempts {
                2.. => "repetition",
                _ if self.changes.iter().any(is_raced) => "lifetime",
                _ => "blind write",
            };
            return Some(format!(
                "{checker}: {} has outlived {}",
                write.describe(),
                later.describe()
            ));
        }
        let (_, latest) = self.bound_expiry(write);
        (latest < self.read.start)
            .then(|| format!("expired: {} is still visible", write.describe()))
    }

    /// Each value that is owed must be visible or expired, or lead through writes that may have
    /// superseded each other to one that is, or to a deletion.
    fn find_lost_write(&self) -> Option<String> {
        let is_shown = |write: &Entry| {
            write.action.value().is_none_or(|value| self.found.values.contains(&value))
        };
        let (mut explained, mut missing): (Vec<&Entry>, Vec<&Entry>) =
            self.writes.iter().partition(|write| is_shown(write));
        loop {
            while let Some(write) = explained.pop() {
                explained.extend(missing.extract_if(.., |other| self.can_supersede(write, other)));
            }
            match missing.iter().rposition(|write| self.bound_expiry(write).0 <= self.read.end) {
                Some(expired) => explained.push(missing.remove(expired)),
                None => break,
            }
        }
        let lost = missing.iter().rfind(|write| self.is_owed(write))?;
        Some(format!("lost: {} is missing", lost.describe()))
    }

    /// Where quorums do not overlap, only clocks tell that an attempt is late.
    fn can_supersede(&self, write: &Entry, other: &Entry) -> bool {
        other.start <= write.end
            || (!self.is_before(write, other)
                && other.start <= write.end.after(LATE_TIME + self.conditions.skew))
    }

    /// Whether `change` has certainly applied to the value of `write`.
    fn has_found(&self, change: &Entry, write: &Entry) -> bool {
        let is_returned = change
            .ack
            .as_ref()
            .is_some_and(|ack| ack.values.first().copied() == write.action.value());
        let mut rivals = self
            .writes
            .iter()
            .filter(|other| other.action != write.action && other.start < change.end);
        self.is_before(write, change)
            && (is_returned || rivals.all(|other| self.is_before(other, write)))
    }

    /// The earliest and the latest time at which the value of `write` expires.
    fn bound_expiry(&self, write: &Entry) -> (Nanos, Nanos) {
        // A conditional change that is in doubt applies to the value that it finds, unless it is late.
        let late = if self.conditions.is_ordered {
            LATE_TIME + self.conditions.skew
        } else {
            Duration::ZERO
        };
        let can_find = move |change: &&Entry| {
            change.end.after(if change.ack.is_some() { Duration::ZERO } else { late })
                >= write.start
        };
        let changes = || self.changes.iter().copied().filter(can_find);
        let last = changes().rfind(|change| self.is_owed(change) && self.has_found(change, write));
        let mut bounds = (NEVER, Nanos(0));
        for entry in changes().chain([write]) {
            let (earliest, latest) = match entry.action {
                Action::SetKeepTtl(_) => self.bound_kept_lifetime(entry),
                _ => self.bound_lifetime(entry),
            };
            if !last.is_some_and(|last| self.is_before(entry, last) && last.end < earliest) {
                bounds = (bounds.0.min(earliest), bounds.1.max(latest));
            }
        }
        bounds
    }

    fn bound_lifetime(&self, entry: &Entry) -> (Nanos, Nanos) {
        let Some(lifetime) = entry.action.lifetime() else { return (NEVER, NEVER) };
        let tolerance = EXPIRY_TOLERANCE + self.conditions.skew;
        // A repetition is a new write if the disks with its token are lost.
        let copies = entry.count_replicas();
        let is_applied_once = entry.attempts == 1 || self.has_overlap(copies, copies);
        let applied = if entry.ack.is_some() && is_applied_once { entry.end } else { NEVER };
        (entry.start.after(lifetime.saturating_sub(tolerance)), applied.after(lifetime + tolerance))
    }

    /// KEEPTTL may take any expiry that has not passed. It must take that of the entry before it,
    /// if nothing else interferes.
    fn bound_kept_lifetime(&self, write: &Entry) -> (Nanos, Nanos) {
        let is_earlier = |other: &&Entry| other.action != write.action && other.start < write.end;
        let others = || self.changes.iter().chain(&self.writes).copied().filter(is_earlier);
        if let Some(last) = others().next_back()
            && matches!(last.action, Action::Set(..))
            && self.is_before(last, write)
            && others().all(|other| other.action == last.action || self.is_before(other, last))
            && write.end < self.bound_lifetime(last).0
        {
            return self.bound_lifetime(last);
        }
        let bounds = others().map(|other| self.bound_lifetime(other));
        let earliest = bounds.filter(|(_, latest)| *latest >= write.start).min();
        (earliest.map_or(NEVER, |(earliest, _)| earliest), NEVER)
    }
}
