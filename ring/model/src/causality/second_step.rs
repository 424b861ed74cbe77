//! The second step of a blind write: it supersedes what other replicas had beyond the issuing one.
//!
//! The step takes a new dot, for a twin of the write. Without one, two concurrent writes could each
//! remove the other, and leave nothing. If the write has been superseded meanwhile, its twin is
//! hidden, and readers see it only if nothing else is left.

use super::context::CausalContext;
use super::dot::Dot;
use super::hlc::Hlc;
use super::merge::merge_all;
use super::object::{self, ObjectError, ObjectRef, SiblingList, SiblingRef, Token};
use super::update::{
    AppliedChange, Change, ChangeError, LATE_WRITE_AGE_MICROS, WriteKind, issue_dot,
};
use crate::data_types::numbers::{is_stamped_as_default, stamp_value};
use crate::data_types::{self, Mutation, has_earlier_targets};

/// What the first step of a blind write, deletion or removal has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstStep<'a> {
    /// Counter 0 if the write was recognized, and has no sibling any more.
    pub dot: Dot,
    pub hlc: Hlc,
    /// Microseconds since the Unix epoch.
    pub first_attempt: u64,
    /// An earlier attempt had applied the write.
    pub is_retry: bool,
    pub is_deletion: bool,
    pub has_token: bool,
    /// The encoded mutation of a removal from a typed value; otherwise empty.
    pub removal: &'a [u8],
}

impl<'a> FirstStep<'a> {
    /// `None` if the write supersedes nothing beyond its context.
    #[inline]
    pub fn describe(change: &Change<'a>, applied: &AppliedChange) -> Option<Self> {
        if change.context.is_some() || change.rules.if_unchanged {
            return None;
        }
        let removal = match change.kind {
            WriteKind::Plain if change.can_replace_unseen() => &[],
            WriteKind::Plain | WriteKind::Restore => return None,
            WriteKind::Mutation | WriteKind::RetriedMutation => change
                .value
                .filter(|bytes| Mutation::decode(bytes).is_ok_and(|it| it.is_removal()))?,
        };
        Some(FirstStep {
            dot: applied.dot.unwrap_or(Dot { actor: crate::Actor(0), counter: 0 }),
            hlc: applied.hlc,
            first_attempt: change.attempt.map_or(applied.hlc.micros(), |attempt| attempt.first),
            is_retry: applied.is_retry,
            is_deletion: change.value.is_none(),
            has_token: change.token.is_some(),
            removal,
        })
    }

    /// Whether an earlier attempt may have ended before its second step. A later mutation merges
    /// what that attempt has missed into its own sibling.
    pub fn can_be_unfinished(&self, object: &[u8]) -> bool {
        self.is_retry
            && ObjectRef::decode(object).is_ok_and(|object| {
                object.len() > 1 || object.values().any(|it| it.typed && it.hlc > self.hlc)
            })
    }
}

/// Whether the merged copy of a replica has only later writes of the replica that has issued
/// `written`. The write has then missed nothing, and needs no report.
pub fn is_overtaken(written: &ObjectRef<'_>, merged: &ObjectRef<'_>) -> bool {
    let Some(own) = written.find_only_sibling() else { return false };
    let actor = own.dot.actor;
    let knows_all = || {
        let mut known = written.context();
        known.observe_through(Dot { actor, counter: merged.highest(actor) });
        known.covers(&merged.context())
    };
    // An earlier timestamp is that of a twin, or of a write that the issuing replica has lost. A
    // reservation has no dot, so any later expiry may be one.
    merged.siblings().all(|it| it.dot.actor == actor && it.hlc >= own.hlc)
        && written.expiry().max(merged.expiry()) <= own.expiry
        && merged.highest(actor) > own.dot.counter
        && knows_all()
}

#[derive(Debug)]
pub struct SecondStep<'a> {
    first: FirstStep<'a>,
    /// The sibling of the first step.
    own: Option<SiblingRef<'a>>,
    /// The object of the first step, then the copies that replicas made of it.
    copies: Vec<ObjectRef<'a>>,
    /// All copies, merged, and their context; only if the write removes from a typed value, or
    /// deletes one.
    typed: Option<(Vec<u8>, CausalContext)>,
    /// The wall clock in microseconds.
    now: u64,
}

impl<'a> SecondStep<'a> {
    /// `copies` begins with the object of the first step.
    pub fn new(first: FirstStep<'a>, copies: &[&'a [u8]], now: u64) -> Result<Self, ObjectError> {
        let is_removal = !first.removal.is_empty();
        let mut typed = None;
        if (is_removal || first.is_deletion)
            && let Some(merged) = merge_all(copies.iter().copied())?
            && (is_removal || data_types::is_typed_write(Some(&merged), &Change::default()))
        {
            let seen = ObjectRef::skim(&merged)?.context();
            typed = Some((merged, seen));
        }
        let copies = copies.iter().map(|copy| ObjectRef::decode(copy));
        let copies = copies.collect::<Result<Vec<_>, _>>()?;
        let written = copies.first().ok_or(ObjectError::Length)?;
        let own = written.siblings().find(|sibling| sibling.dot == first.dot);
        Ok(SecondStep { first, own, copies, typed, now })
    }

    pub fn token(&self) -> Option<&'a Token> {
        self.own?.token
    }

    /// The write that takes the place of [`apply`](Self::apply) for a typed value.
    ///
    /// # Errors
    /// [`ChangeError::TooOld`] if the value has later mutations, and the write is late or its earlier
    /// attempt has missed something.
    pub fn to_typed_change(&self) -> Result<Option<Change<'_>>, ChangeError> {
        let Some((merged, seen)) = &self.typed else { return Ok(None) };
        let earlier = self.find_earlier_attempt();
        let mut others = self.list_siblings().filter(|sibling| !self.is_own(sibling));
        if others.any(|other| self.is_later(&other, earlier)) {
            let applied = earlier.ok_or(ChangeError::TooOld)?;
            let merged = ObjectRef::decode(merged)?;
            let has_missed = has_earlier_targets(&merged, self.first.removal, applied, self.now)?;
            return if has_missed { Err(ChangeError::TooOld) } else { Ok(None) };
        }
        let value = Some(self.first.removal).filter(|removal| !removal.is_empty());
        let kind = if value.is_some() { WriteKind::Mutation } else { WriteKind::Plain };
        Ok(Some(Change { kind, value, context: Some(seen), ..Change::default() }))
    }

    /// Appends the new object to `into`. `merged`: this replica's copy, merged with all others.
    ///
    /// # Errors
    /// [`ChangeError::TooOld`] if an earlier attempt was superseded before its second step, and so
    /// has left no sibling from which to make a twin.
    pub fn apply(
        &self,
        merged: &[u8],
        last_dot: Dot,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let stored = ObjectRef::decode(merged)?;
        // The value may have a new expiry by now.
        let current = self.find_current(&stored);
        let targets = self.list_targets(&stored, current.is_some());
        let derived_token = self.first.dot.to_token();
        let (replaced, mut siblings): (SiblingList<'_>, SiblingList<'_>) =
            stored.siblings().partition(|sibling| targets.contains(&sibling.dot));
        let newest = replaced.iter().map(|old| old.hlc).max();
        if self.own.is_none()
            && self.typed.is_none()
            && replaced.iter().any(|old| !old.tombstone && !old.repeated)
        {
            return Err(ChangeError::TooOld);
        }
        let (Some(own), Some(newest), None) = (self.own, newest, &self.typed) else {
            into.extend_from_slice(merged);
            return Ok(self.describe_result(&stored, None));
        };
        let mut superseded = stored.superseded();
        for old in &replaced {
            superseded.add(old, current.is_some() && old.hlc.micros() <= self.first.first_attempt);
        }
        // Readers, and writers who have read only the first dot, recognize twins by their token.
        let token = own.token.or(Some(&derived_token));
        siblings.iter_mut().filter(|it| it.dot == own.dot).for_each(|it| it.token = token);
        let (context, dot) = issue_dot(stored.context(), &Change::default(), last_dot)?;
        let hlc = own.hlc.max(Hlc(newest.0.saturating_add(1)));
        let hlc = stamp_value(hlc, own.value, is_stamped_as_default(own.hlc));
        let twin =
            SiblingRef { dot, hlc, token, repeated: current.is_none(), ..current.unwrap_or(own) };
        siblings.push(twin);
        if own.token.is_some() {
            superseded.link_twin(dot, own.dot);
        }
        siblings.sort_unstable_by_key(|sibling| sibling.dot);
        superseded.ancestry.record_twin(dot, own.dot, &siblings);
        superseded.mark_repeated(&mut siblings);
        superseded.apply_touches(&mut siblings);
        superseded.prune_tokens(&siblings);
        let start = into.len();
        object::encode(&context, &siblings, &superseded, into)?;
        Ok(self.describe_result(&ObjectRef::skim(&into[start..])?, Some(twin)))
    }

    fn list_siblings(&self) -> impl Iterator<Item = SiblingRef<'a>> {
        self.copies.iter().flat_map(ObjectRef::siblings)
    }

    fn is_own(&self, sibling: &SiblingRef<'_>) -> bool {
        sibling.dot == self.first.dot || (sibling.token.is_some() && sibling.token == self.token())
    }

    /// The write's sibling in a copy, unless the write is superseded there under any dot.
    fn find_current<'b>(&self, copy: &ObjectRef<'b>) -> Option<SiblingRef<'b>> {
        let is_superseded = self.token().is_some_and(|token| copy.superseded().contains(token));
        let own = copy.siblings().find(|sibling| sibling.dot == self.first.dot);
        own.filter(|own| !own.repeated && !is_superseded)
    }

    /// When the write was first applied, if it has another attempt. That one may have been
    /// acknowledged, and followed by other writes.
    fn find_earlier_attempt(&self) -> Option<Hlc> {
        let twins = self.list_siblings().filter(|it| self.is_own(it) && it.dot != self.first.dot);
        let times = twins.map(|twin| twin.hlc).chain(self.first.is_retry.then_some(self.first.hlc));
        times.min().map(|time| time.min(self.first.hlc))
    }

    /// Whether a sibling may have been written after the write had ended for its client.
    fn is_later(&self, other: &SiblingRef<'_>, earlier_attempt: Option<Hlc>) -> bool {
        let in_time = self.first.first_attempt.saturating_add(LATE_WRITE_AGE_MICROS);
        earlier_attempt.is_some_and(|applied| other.hlc > applied)
            || (self.now > in_time && other.hlc.micros() > in_time)
    }

    /// The siblings to supersede.
    fn list_targets(&self, stored: &ObjectRef<'_>, is_current: bool) -> Vec<Dot> {
        let mut targets = Vec::new();
        self.copies.iter().for_each(|copy| self.add_targets(copy, &mut targets));
        // The successor of the write would hide the twin, and so win over a newer target.
        let others = stored.current().filter(|sibling| !self.is_own(sibling));
        let newest = others.max_by_key(|sibling| sibling.hlc);
        if !is_current && newest.is_some_and(|it| targets.contains(&it.dot)) {
            self.add_targets(stored, &mut targets);
        }
        targets
    }

    fn add_targets(&self, copy: &ObjectRef<'_>, targets: &mut Vec<Dot>) {
        if copy.siblings().all(|sibling| self.is_own(&sibling)) {
            return;
        }
        let earlier = self.find_earlier_attempt();
        let bound = self.find_bound(copy, earlier);
        let others = copy.siblings().filter(|sibling| !self.is_own(sibling));
        let older = others.filter(|it| it.hlc < bound && !self.is_later(it, earlier));
        let ancestry = copy.superseded().ancestry;
        let is_descendant = |dot| {
            self.own.zip(ancestry.find_ancestors(dot)).is_some_and(|(own, it)| it.contains(own.dot))
        };
        targets.extend(older.map(|sibling| sibling.dot).filter(|dot| !is_descendant(*dot)));
    }

    /// Siblings of the copy from this time on stay, because they may have superseded the write.
    fn find_bound(&self, copy: &ObjectRef<'_>, earlier_attempt: Option<Hlc>) -> Hlc {
        let others = || copy.siblings().filter(|sibling| !self.is_own(sibling));
        let newest = others().max_by_key(|sibling| sibling.hlc);
        let (None, Some(newest)) = (self.find_current(copy), newest) else { return Hlc(u64::MAX) };
        let is_one_write = others()
            .all(|it| it.dot == newest.dot || (it.token.is_some() && it.token == newest.token));
        if is_one_write {
            return Hlc(0);
        }
        // No clock can tell a blind successor from an earlier write. A write without other attempts
        // has no reply yet, so it may replace both.
        let superseded = copy.superseded();
        let is_repeated = earlier_attempt.is_some()
            || copy.siblings().any(|sibling| self.is_own(&sibling))
            || self.token().is_some_and(|token| superseded.is_pinned(token));
        let applied = self.token().and_then(|token| superseded.find(token));
        if is_repeated { applied.unwrap_or(self.first.hlc).min(newest.hlc) } else { Hlc(u64::MAX) }
    }

    fn describe_result(
        &self,
        object: &ObjectRef<'_>,
        twin: Option<SiblingRef<'_>>,
    ) -> AppliedChange {
        let dot = twin.map_or(self.first.dot, |twin| twin.dot);
        let is_own = |sibling: &SiblingRef<'_>| self.is_own(sibling) || sibling.dot == dot;
        let others = object.current().filter(|sibling| !is_own(sibling)).count();
        let mut context = if others == 0 { object.context() } else { CausalContext::default() };
        context.observe(self.first.dot);
        object.siblings().filter(is_own).for_each(|own| context.observe(own.dot));
        AppliedChange {
            context: context.limit_dots(dot),
            hlc: twin.map_or(self.first.hlc, |twin| twin.hlc),
            is_retry: true,
            dot: twin.map(|twin| twin.dot),
            siblings: others + usize::from(object.current().any(|sibling| is_own(&sibling))),
            result: (!self.first.removal.is_empty()).then_some(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Actor;
    use crate::causality::tests::{decode_object, write_object};

    fn overwrite(stored: Option<&[u8]>, actor: u64, time: u64) -> Vec<u8> {
        let change = Change { value: Some(b"value"), ..Change::default().with_replace(true) };
        write_object(stored, &change, Dot::new(Actor(actor), 10 - time), Hlc(time))
    }

    #[test]
    fn write_is_overtaken_only_by_later_ones_of_its_replica_that_know_no_more() {
        let written = overwrite(None, 1, 5);
        let is_overtaken_by = |copy: &[u8]| {
            let merged = merge_all([copy, &written]).unwrap().unwrap();
            is_overtaken(&decode_object(&written), &decode_object(&merged))
        };
        assert!(is_overtaken_by(&overwrite(Some(&written), 1, 6)));
        assert!(!is_overtaken_by(&overwrite(Some(&written), 2, 6)));
        let with_missed = merge_all([&written[..], &overwrite(None, 2, 1)]).unwrap();
        assert!(!is_overtaken_by(&overwrite(with_missed.as_deref(), 1, 6)));
        // The replica has lost a write with a higher counter.
        assert!(!is_overtaken_by(&overwrite(None, 1, 1)));
    }
}
