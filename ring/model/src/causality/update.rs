//! Applies a client write to a key's object, on the issuing replica. Bytes in, bytes out.
//!
//! The write gets the replica's next dot, supersedes the siblings that the client's context covers,
//! and leaves the others as concurrent siblings. Its counter is above all that this actor may have
//! issued, for any key: clients may have seen writes that have expired or that a power loss erased.
//!
//! A write is applied at most once, and not after later ones that it would undo. A client repeats a
//! write under the same token; the object knows the tokens of its siblings and, for at least 2
//! minutes, those of the last 4 [superseded](super::superseded) ones. What could have been
//! forgotten is refused.
//!
//! Invariant: the stored object has seen all dots that this actor ever issued for the key, because
//! adding the new dot to the version vector claims just that. A replica that lost data, or a
//! fallback replica that deleted its copy after handing it off, must write under a new actor.

use std::time::Duration;

use coronet_probe::{Bug, Mark, mark, seeded};

use super::context::{CausalContext, ContextError};
use super::dot::Dot;
use super::expiry::Expiry;
use super::hlc::Hlc;
use super::object::{self, ObjectError, ObjectRef, SiblingList, SiblingRef, Token};
use super::rules::WriteRules;
use super::superseded::{RETRY_HORIZON_MICROS, SupersededWrites};
use crate::data_types::MutationError;
use crate::data_types::numbers::stamp_value;

/// A client write that would leave more siblings is refused. To resolve them, the client reads the
/// key and writes with the context of that read. Merges between replicas are never refused.
pub const MAX_WRITE_SIBLINGS: usize = 64;

/// A write that arrives this long after its first attempt is late: its client may have repeated it
/// elsewhere, or given up and written again. Exceeds both the latency of a healthy node and the
/// clock skew between nodes.
pub const LATE_WRITE_AGE_MICROS: u64 = 2_000_000;

/// The age of a write, in microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    /// When the client first sent the write, by the servers' clocks.
    pub first: u64,
    /// Wall clock of the issuing replica.
    pub now: u64,
    /// Writes up to this time may have been deleted and collected, together with their tokens.
    pub stable_point: u64,
}

impl Attempt {
    pub fn is_late(self) -> bool {
        self.now > self.first.saturating_add(LATE_WRITE_AGE_MICROS)
    }

    /// The newest timestamp of a late write that replaces others. Its replica may have missed later
    /// writes, which must still win where the last write wins.
    fn find_latest_timestamp(self) -> Option<Hlc> {
        let in_time = self.first.saturating_add(LATE_WRITE_AGE_MICROS);
        let latest = in_time.max(self.stable_point.saturating_add(1));
        self.is_late().then(|| Hlc::from_micros(latest))
    }

    /// Whether the write is late and `other` may have been applied in between.
    pub fn is_late_after(self, other: Hlc) -> bool {
        other.micros() > self.first.saturating_add(LATE_WRITE_AGE_MICROS) && self.is_late()
    }
}

/// The two clocks of the issuing replica. Only the wall clock judges expiry: the hybrid clock stays
/// ahead after a wrong wall clock is corrected.
#[derive(Debug, Clone, Copy)]
pub struct WriteTime {
    pub hlc: Hlc,
    pub wall: Hlc,
}

impl WriteTime {
    pub fn new(hlc: Hlc, wall_micros: u64) -> Self {
        WriteTime { hlc, wall: Hlc::from_micros(wall_micros) }
    }
}

/// What the value of a client write is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WriteKind {
    #[default]
    Plain,
    /// An encoded [`Mutation`](crate::data_types::Mutation).
    Mutation,
    /// A mutation of which some replica may have applied an earlier attempt.
    RetriedMutation,
    /// An encoded object from a backup, see [`restore`](super::restore).
    Restore,
}

impl WriteKind {
    pub fn is_mutation(self) -> bool {
        matches!(self, WriteKind::Mutation | WriteKind::RetriedMutation)
    }
}

/// A client write with its context decoded.
#[derive(Debug, Clone, Copy, Default)]
pub struct Change<'a> {
    pub kind: WriteKind,
    /// `None` deletes.
    pub value: Option<&'a [u8]>,
    /// `None` for a blind write.
    pub context: Option<&'a CausalContext>,
    pub token: Option<&'a Token>,
    /// `None` if the client did not send the time of its first attempt.
    pub attempt: Option<Attempt>,
    /// Lifetime of the new sibling, unless the rules name an expiry; `None` is unlimited.
    pub ttl: Option<Duration>,
    pub rules: WriteRules,
}

impl Change<'_> {
    pub fn with_replace(self, replace: bool) -> Self {
        Change { rules: WriteRules { replace, ..self.rules }, ..self }
    }

    pub fn with_if_unchanged(self, if_unchanged: bool) -> Self {
        Change { rules: WriteRules { if_unchanged, ..self.rules }, ..self }
    }

    pub fn with_expiry(self, expiry: Option<Expiry>) -> Self {
        Change { rules: WriteRules { expiry, ..self.rules }, ..self }
    }

    pub(super) fn has_seen(&self, dot: Dot) -> bool {
        self.context.is_some_and(|context| context.contains(dot))
    }

    /// Whether the client has seen the sibling, or the first step of the write whose twin it is.
    fn has_seen_write(&self, old: &SiblingRef<'_>) -> bool {
        self.context.is_some_and(|seen| {
            seen.contains(old.dot)
                || old.token.and_then(Dot::from_token).is_some_and(|first| seen.contains(first))
        })
    }

    /// Whether the sibling is unexpired and outside the client's context.
    pub fn has_missed(&self, old: &SiblingRef<'_>, now: Hlc) -> bool {
        !self.has_seen(old.dot) && !old.expiry.has_passed(now.micros() / 1000)
    }

    /// `newest`: the latest timestamp of the stored object.
    #[inline]
    pub(super) fn build_sibling(&self, dot: Dot, newest: Hlc, time: WriteTime) -> SiblingRef<'_> {
        let latest =
            self.attempt.filter(|_| self.rules.replace).and_then(Attempt::find_latest_timestamp);
        let mut hlc = time.hlc.min(latest.unwrap_or(time.hlc)).max(Hlc(newest.0.saturating_add(1)));
        if let (Some(_), Some(value)) = (self.ttl, self.value) {
            hlc = stamp_value(hlc, value, self.rules.expiry.is_none());
        }
        SiblingRef {
            dot,
            hlc,
            tombstone: self.value.is_none(),
            repeated: false,
            typed: false,
            token: self.token,
            expiry: self.rules.expiry.unwrap_or_else(|| {
                Expiry::after(time.wall, self.ttl.filter(|_| !seeded(Bug::ExpirySkipped)))
            }),
            value: self.value.unwrap_or_default(),
        }
    }

    /// Whether the write replaces all siblings by a value, and is too young to be refused.
    pub(super) fn is_overwrite(&self) -> bool {
        self.value.is_some()
            && self.context.is_none()
            && !self.rules.if_unchanged
            && self.can_replace_unseen()
            && self.attempt.is_none_or(|it| !it.is_late() && it.stable_point < it.first)
            && ![Bug::RetryUndoesLaterWrite, Bug::VectorPruned].into_iter().any(seeded)
    }

    fn can_undo_later_write(&self, stored: &ObjectRef<'_>, attempt: Attempt) -> bool {
        (self.can_replace_unseen() || stored.is_deleted())
            && !(stored.is_deleted() && self.value.is_none())
            && stored.current().any(|old| !self.has_seen(old.dot) && attempt.is_late_after(old.hlc))
    }

    /// Whether the write supersedes siblings that its client has not seen.
    pub fn can_replace_unseen(&self) -> bool {
        let is_blind = self.context.is_none() || seeded(Bug::DeleteIgnoresContext);
        // A blind deletion removes all siblings that this replica has.
        let replaces = self.rules.replace && !seeded(Bug::BlindWriteKeepsSiblings);
        replaces || (self.value.is_none() && is_blind)
    }

    /// Whether the client first sent the write after this sibling had been applied.
    #[inline(always)]
    pub(super) fn is_later_than(&self, old: &SiblingRef<'_>) -> bool {
        self.has_seen_write(old)
            || self.attempt.is_some_and(|attempt| old.hlc.micros() <= attempt.first)
    }
}

/// A write that was applied; the object to store is in the caller's buffer.
#[derive(Debug, PartialEq, Eq)]
pub struct AppliedChange {
    /// What the client has seen after its write.
    pub context: CausalContext,
    pub hlc: Hlc,
    /// The write had been applied before and the object is unchanged. The caller stores it again,
    /// because the first attempt may not be durable yet.
    pub is_retry: bool,
    /// `None` for a repeated write that has been superseded.
    pub dot: Option<Dot>,
    /// Above 1 if concurrent writes remain.
    pub siblings: usize,
    /// The number that a mutation returns to its client.
    pub result: Option<i64>,
}

impl AppliedChange {
    /// What the client gets back: the result of a mutation, or else the context for its next write.
    pub fn encode_reply(&self, key_hash: u64, secret: u64) -> Result<Vec<u8>, ContextError> {
        let mut reply = Vec::new();
        self.write_reply(key_hash, secret, &mut reply)?;
        Ok(reply)
    }

    #[inline]
    pub fn write_reply(
        &self,
        key_hash: u64,
        secret: u64,
        into: &mut Vec<u8>,
    ) -> Result<(), ContextError> {
        let Some(result) = self.result else {
            return self.context.encode(key_hash, secret, into).map(drop);
        };
        into.extend_from_slice(&result.to_le_bytes());
        Ok(())
    }

    /// Checks the size of the new object. Only writes that add a value beside others are limited:
    /// resolving the siblings must always succeed, and so must merges between replicas, which may
    /// have accepted a value each.
    pub fn check_size(
        &self,
        change: &Change<'_>,
        object_bytes: usize,
        limit: usize,
    ) -> Result<(), ChangeError> {
        let adds_value = change.value.is_some() && self.siblings > 1 && !self.is_retry;
        if adds_value && object_bytes > limit {
            let bytes = object_bytes as u64;
            let limit = limit as u64;
            return Err(ChangeError::TooLarge { bytes, limit });
        }
        Ok(())
    }
}

/// The write was not applied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The write would leave more than [`MAX_WRITE_SIBLINGS`].
    #[error(
        "the key has {MAX_WRITE_SIBLINGS} siblings, the limit: read it and write the merged value \
         with the context of that read"
    )]
    TooManySiblings,
    /// The siblings of the key would together exceed the limit of one value.
    #[error(
        "the concurrent values of the key would have {bytes} bytes, the limit is {limit}: read it \
         and write the merged value with the context of that read"
    )]
    TooLarge { bytes: u64, limit: u64 },
    /// The write may have been applied and superseded, or would undo later ones.
    #[error(
        "the write arrived too long after its first attempt, or its key is too busy to tell: it \
         may have been applied, and others may have changed the key since; \
         read the key and write again"
    )]
    TooOld,
    /// The key has writes that the context does not cover.
    #[error("others have written the key since it was read: read it again")]
    Changed,
    /// The actor's counter reached its maximum, which only a corrupt dot can cause.
    #[error("the write counter of this actor is exhausted at 2^64 - 1: retry on another node")]
    CounterExhausted,
    #[error(transparent)]
    Stored(#[from] ObjectError),
    #[error(transparent)]
    Mutation(#[from] MutationError),
}

/// [`apply_at`] for a replica whose two clocks agree.
pub fn apply(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    last_dot: Dot,
    now: Hlc,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    apply_at(stored_bytes, change, last_dot, WriteTime::new(now, now.micros()), into)
}

/// Applies `change` to the stored object and appends the new object to `into`. `last_dot` has the
/// replica's actor and the highest counter that it may have issued, for any key, even if the
/// object has been dropped since.
pub fn apply_at(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    last_dot: Dot,
    time: WriteTime,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let start = into.len();
    let stored = stored_bytes.filter(|_| change.is_overwrite());
    let Some(applied) = stored.and_then(|it| object::overwrite(it, change, last_dot, time, into))
    else {
        return apply_decoded(stored_bytes, change, last_dot, time, into);
    };
    if cfg!(debug_assertions) {
        let end = into.len();
        let expected = apply_decoded(stored_bytes, change, last_dot, time, into);
        assert_eq!((Ok(&applied), &into[start..end]), (expected.as_ref(), &into[end..]));
        into.truncate(end);
    }
    Ok(applied)
}

/// [`apply_at`] without its shortcut.
pub(super) fn apply_decoded(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    last_dot: Dot,
    time: WriteTime,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let now = time.wall;
    let stored = stored_bytes.map_or(Ok(ObjectRef::default()), ObjectRef::decode)?;
    let mut superseded = stored.superseded();
    if let Some(applied) = find_earlier_attempt(&stored, &superseded, change) {
        mark(Mark::RetryDeduplicated);
        into.extend_from_slice(stored_bytes.unwrap_or_default());
        return Ok(applied);
    }
    check_age(&stored, &superseded, change)?;
    if change.rules.if_unchanged && stored.siblings().any(|old| change.has_missed(&old, now)) {
        return Err(ChangeError::Changed);
    }
    let (mut context, dot) = issue_dot(stored.context(), change, last_dot)?;
    let mut siblings = SiblingList::with_capacity(stored.len() + 1);
    for old in stored.siblings() {
        let is_seen = change.has_seen(old.dot)
            || superseded.find_first_dot(&old).is_some_and(|first| change.has_seen(first));
        let is_later = is_seen || change.is_later_than(&old);
        // A later write removes a tombstone, whose dot stays in the context. An earlier write
        // leaves the tombstone, because that write may turn out to be a repeated one.
        let is_gone = (old.tombstone && is_later) || old.expiry.has_passed(now.micros() / 1000);
        // Without this sibling, what it has removed from a concurrent typed value would return.
        let is_needed =
            old.typed && stored.values().any(|value| value.typed && change.has_missed(&value, now));
        if (is_gone && !is_needed) || change.can_replace_unseen() || is_seen {
            superseded.add(&old, is_later);
        } else {
            siblings.push(old);
        }
    }
    if siblings.is_empty()
        && superseded.has_pinned()
        && stored.siblings().all(|old| change.is_later_than(&old))
    {
        superseded.settle_pinned();
    }
    // Also marks siblings that share a token with one that this write has just superseded.
    superseded.mark_repeated(&mut siblings);
    siblings.iter().filter(|old| old.repeated).for_each(|old| superseded.add(old, true));
    siblings.retain(|old| !old.repeated);
    if change.value.is_none() {
        // A replica that misses the deletion may extend the value, so only collection ends it.
        superseded.outlast(Expiry::NEVER);
    }
    let new = change.build_sibling(dot, stored.latest_hlc(), time);
    siblings.push(new);
    if siblings.len() > MAX_WRITE_SIBLINGS {
        mark(Mark::TooManySiblings);
        return Err(ChangeError::TooManySiblings);
    }
    siblings.sort_unstable_by_key(|sibling| sibling.dot);
    superseded.ancestry.record_write(dot, change.context, &stored, &siblings);
    superseded.prune_tokens(&siblings);
    if seeded(Bug::VectorPruned) {
        context = prune_vector(&context, &siblings);
    }
    object::encode(&context, &siblings, &superseded, into)?;
    let context = if siblings.len() == 1 { context } else { build_writer_context(change, [dot]) };
    Ok(AppliedChange {
        context: context.limit_dots(dot),
        hlc: new.hlc,
        is_retry: false,
        dot: Some(dot),
        siblings: siblings.len(),
        result: None,
    })
}

/// The result of an earlier attempt with the same token, if one was applied.
pub fn find_earlier_attempt(
    stored: &ObjectRef<'_>,
    superseded: &SupersededWrites,
    change: &Change<'_>,
) -> Option<AppliedChange> {
    let token = change.token?;
    let siblings = stored.current().count();
    let mut same = stored.siblings().filter(|sibling| sibling.token == Some(token));
    let Some(first) = same.next() else {
        // The client has not seen what superseded its write.
        let hlc = superseded.find(token)?;
        let context = build_writer_context(change, []);
        return Some(AppliedChange {
            context,
            hlc,
            is_retry: true,
            dot: None,
            siblings,
            result: None,
        });
    };
    let context = match stored.len() {
        1 => stored.context(),
        // Two replicas may have applied the write: the next one must supersede both siblings.
        _ => build_writer_context(change, std::iter::once(first).chain(same).map(|same| same.dot)),
    };
    Some(AppliedChange {
        context: context.limit_dots(first.dot),
        hlc: first.hlc,
        is_retry: true,
        dot: Some(first.dot),
        siblings,
        result: None,
    })
}

/// Refuses a write whose token may have been forgotten, and a late one that would undo later
/// writes: replace values, or bring back a deleted key.
pub fn check_age(
    stored: &ObjectRef<'_>,
    superseded: &SupersededWrites,
    change: &Change<'_>,
) -> Result<(), ChangeError> {
    let Some(attempt) = change.attempt.filter(|_| !seeded(Bug::RetryUndoesLaterWrite)) else {
        return Ok(());
    };
    let has_expired = attempt.now > attempt.first.saturating_add(RETRY_HORIZON_MICROS);
    let is_forgotten = attempt.is_late() && superseded.forgotten().micros() >= attempt.first;
    // A stable point in the future comes from a wrong clock and proves nothing.
    let is_collected = (attempt.first..attempt.now).contains(&attempt.stable_point);
    if has_expired || is_forgotten || is_collected || change.can_undo_later_write(stored, attempt) {
        return Err(ChangeError::TooOld);
    }
    Ok(())
}

/// The context of the object after the write, and the dot of the write.
pub(crate) fn issue_dot(
    mut context: CausalContext,
    change: &Change<'_>,
    last_dot: Dot,
) -> Result<(CausalContext, Dot), ChangeError> {
    let stored_counter = context.highest(last_dot.actor);
    if let Some(seen) = change.context.filter(|_| !seeded(Bug::ContextDropped)) {
        // Includes writes that the client saw elsewhere and that this replica does not have yet.
        context.merge(seen);
    }
    let highest = match seeded(Bug::OldIncarnation) {
        true => stored_counter,
        false => context.highest(last_dot.actor),
    };
    let highest = highest.max(last_dot.counter);
    let counter = highest.checked_add(1).ok_or(ChangeError::CounterExhausted)?;
    let dot = Dot { actor: last_dot.actor, counter };
    context.observe_through(dot);
    Ok((context, dot))
}

/// [`Bug::VectorPruned`]: drops the first vector entry whose actor has no sibling.
fn prune_vector(context: &CausalContext, siblings: &[SiblingRef<'_>]) -> CausalContext {
    let entries = context.vector().entries();
    let victim =
        entries.iter().find(|entry| siblings.iter().all(|s| s.dot.actor != entry.actor)).copied();
    CausalContext::new(entries.iter().copied().filter(|entry| Some(*entry) != victim).collect())
}

/// What the client has seen after a write that left concurrent siblings: its own context and the
/// dots of its write, not the siblings.
fn build_writer_context(change: &Change<'_>, dots: impl IntoIterator<Item = Dot>) -> CausalContext {
    let mut context = change.context.cloned().unwrap_or_default();
    dots.into_iter().for_each(|dot| context.observe(dot));
    context
}

#[cfg(test)]
mod tests;
