//! Applies a mutation or a deletion to a typed value, on the issuing replica.

mod together;

pub use together::{AppliedGroup, apply_together, can_apply_together};

use coronet_probe::{Bug, seeded};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::write_state;
use super::conversion::Conversion;
use super::lifetime::Lifetime;
use super::mutation::{MAX_TYPED_BYTES, Mutation, MutationError, MutationOp};
use super::path::{Targets, list_paths};
use super::receipts::{Receipt, hash_write};
use super::removal::{find_read_writes, list_write_targets};
use super::shares::MAX_DEDUCTION_BYTES;
use super::state::{ChosenExpiry, Content, EntryKey, Removal, TypedState, clamp_count};
use crate::causality::object;
use crate::causality::retired::MAX_ACTORS_OF_ONLY_NODE;
use crate::causality::update::{
    AppliedChange, Change, ChangeError, LATE_WRITE_AGE_MICROS, WriteKind, check_age,
    find_earlier_attempt, issue_dot,
};
use crate::{
    CausalContext, Conflicts, Dot, Expiry, Hlc, ObjectRef, SiblingRef, VersionVector,
    select_visible,
};

/// What a write needs to know of the issuing replica.
#[derive(Debug, Clone, Copy)]
pub struct Issuer {
    /// The replica's actor, and the highest counter that it may have issued for any key.
    pub last_dot: Dot,
    pub now: Hlc,
    pub max_value_bytes: usize,
    /// Whether the cluster has or had a partner region.
    pub can_have_imports: bool,
}

/// What a write needs to know of the cluster and the keyspace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// The wall clock, which judges expiry.
    pub wall_micros: u64,
    /// Whether another node, of any region, may have a copy or apply an attempt.
    pub has_peers: bool,
    /// Whether the cluster has a partner region now.
    pub has_partners: bool,
    /// The stable point says nothing of stale nodes.
    pub has_stale_nodes: bool,
    /// Whether the replica may have dropped an expired object of the key.
    pub can_have_expired: bool,
}

/// Whether the write is a mutation, or deletes a typed value that the replica or the client has seen.
#[inline]
pub fn is_typed_write(stored: Option<&[u8]>, change: &Change<'_>) -> bool {
    if change.value.is_some() {
        return change.kind.is_mutation();
    }
    if change.context.is_some_and(CausalContext::is_typed) {
        return true;
    }
    let Some(Ok(object)) = stored.map(ObjectRef::decode) else { return false };
    object.siblings().any(|sibling| sibling.typed && (!sibling.tombstone || object.is_deleted()))
}

/// [`apply_at`] for a replica whose two clocks agree.
pub fn apply(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    issuer: Issuer,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    apply_at(stored_bytes, change, issuer, issuer.now.micros(), into)
}

/// [`apply_in`] without peers.
pub fn apply_at(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    issuer: Issuer,
    wall_micros: u64,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let surroundings = Surroundings { wall_micros, ..Surroundings::default() };
    apply_in(stored_bytes, change, issuer, surroundings, into)
}

/// Appends the object after a [typed write](is_typed_write) to `into`.
pub fn apply_in(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    issuer: Issuer,
    surroundings: Surroundings,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let wall_micros = surroundings.wall_micros;
    let stored = stored_bytes.map_or(Ok(ObjectRef::default()), ObjectRef::decode)?;
    let mutation = change.value.map(Mutation::decode).transpose()?;
    let mutation = mutation.as_ref();
    let targets = list_write_targets(mutation);
    let state = TypedState::load_for(&stored, wall_micros / 1000, list_paths([&targets]))?;
    if let Some(applied) = find_receipt(&stored, &state, change) {
        into.extend_from_slice(stored_bytes.unwrap_or_default());
        return Ok(applied);
    }
    let mut write =
        TypedWrite::new((stored, state), change, (mutation, &targets), issuer, surroundings)?;
    write.check_order()?;
    write.check_type()?;
    write.state.replace_seen(write.context.vector().clone());
    let old_size = write.state.measure_entries();
    write.update_lifetime();
    let result = write.change_entries(write.first_attempt())?;
    write.consolidate_actors();
    // With a new timestamp, last write wins would hide a plain value that this replica has missed.
    let is_noop = mutation.is_some()
        && !stored.values().any(|sibling| sibling.typed)
        && !write.is_waiting()
        && !write.state.has_value(&[]);
    let written = if is_noop { stored.latest_hlc() } else { write.hlc };
    let expiry = write.update_expiry();
    write.record_receipt(result);
    write.trim_history(expiry);
    write.check_limits(old_size)?;
    write.encode_object(result, written, expiry, into)
}

/// Applies the parts in their order, under one dot. `None` deletes, also plain values. Only the
/// first part may remove anything, and no two may write one path. The caller has checked the types,
/// and that this is no repetition.
pub fn apply_parts(
    stored: ObjectRef<'_>,
    change: &Change<'_>,
    (parts, conversion): (&[Option<Mutation>], Option<Conversion>),
    (issuer, surroundings): (Issuer, Surroundings),
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let parts: Vec<_> =
        parts.iter().map(|it| (it.as_ref(), list_write_targets(it.as_ref()))).collect();
    let (first, targets) = parts.first().ok_or(MutationError::Malformed)?;
    let paths = list_paths(parts.iter().map(|(_, targets)| targets));
    let state = TypedState::load_for(&stored, surroundings.wall_micros / 1000, paths)?;
    let mut write =
        TypedWrite::new((stored, state), change, (*first, targets), issuer, surroundings)?;
    write.state.replace_seen(write.context.vector().clone());
    let old_size = write.state.measure_entries();
    write.update_lifetime();
    let origin = conversion.map(|it| it.origin);
    for (mutation, targets) in &parts {
        (write.mutation, write.targets) = (*mutation, targets);
        match (mutation, conversion.and_then(|it| it.retains_after)) {
            (None, Some(number)) => {
                write.state.retain_later_increments(number, &stored, write.dot, write.hlc)
            }
            _ => {
                let dated = conversion.filter(|_| !seeded(Bug::ConversionDatesNumber));
                let time = dated.map_or(write.first_attempt(), |it| it.written.micros());
                write.change_entries(time)?;
            }
        }
        if mutation.is_none() {
            write.update_lifetime();
            write.state.expiry = None;
            write.state.origin = origin;
            write.state.record_joined_increments();
        }
    }
    write.consolidate_actors();
    let expiry = write.update_expiry();
    if let (Some(inherited), Some(origin)) = (&mut write.state.expiry, origin) {
        inherited.chosen_at = origin.hlc;
    }
    write.record_receipt(0);
    write.trim_history(expiry);
    write.check_limits(old_size)?;
    write.mutation = *first;
    let written = write.hlc;
    write.encode_object(0, written, expiry, into)
}

/// The outcome of an earlier attempt with the same token.
fn find_receipt(
    stored: &ObjectRef<'_>,
    state: &TypedState<'_>,
    change: &Change<'_>,
) -> Option<AppliedChange> {
    if change.value.is_none()
        && let Some(applied) = find_earlier_attempt(stored, &stored.superseded(), change)
    {
        return Some(applied);
    }
    let receipt = state.receipts.find_token(xxh3_64(change.token?))?;
    Some(AppliedChange {
        context: change.context.cloned().unwrap_or_default(),
        hlc: receipt.hlc,
        is_retry: true,
        dot: None,
        siblings: 1,
        result: change.value.map(|_| receipt.result),
    })
}

struct TypedWrite<'a> {
    stored: ObjectRef<'a>,
    change: &'a Change<'a>,
    issuer: Issuer,
    surroundings: Surroundings,
    /// `None` deletes.
    mutation: Option<&'a Mutation>,
    targets: &'a Targets<'a>,
    state: TypedState<'a>,
    /// The context of the new object, which includes `dot`.
    context: CausalContext,
    /// The vector after the previous mutation of a group, if there is one.
    previous: Option<VersionVector>,
    dot: Dot,
    hlc: Hlc,
    wall: Hlc,
}

impl<'a> TypedWrite<'a> {
    fn new(
        (stored, state): (ObjectRef<'a>, TypedState<'a>),
        change: &'a Change<'a>,
        (mutation, targets): (Option<&'a Mutation>, &'a Targets<'a>),
        issuer: Issuer,
        surroundings: Surroundings,
    ) -> Result<Self, ChangeError> {
        // The context of a mutation supersedes no sibling, whose other entries would be lost.
        let superseding =
            Change { context: change.context.filter(|_| mutation.is_none()), ..*change };
        let (context, dot) = issue_dot(stored.context(), &superseding, issuer.last_dot)?;
        let hlc = issuer.now.max(Hlc(stored.latest_hlc().0.saturating_add(1)));
        let wall = Hlc::from_micros(surroundings.wall_micros);
        Ok(TypedWrite {
            stored,
            change,
            issuer,
            surroundings,
            mutation,
            targets,
            state,
            context,
            previous: None,
            dot,
            hlc,
            wall,
        })
    }

    /// Microseconds since the Unix epoch. Capped, because a time in the future would win every
    /// register, and refuse all retries once its receipt is evicted.
    fn first_attempt(&self) -> u64 {
        let latest = self.hlc.micros().saturating_add(LATE_WRITE_AGE_MICROS);
        self.change.attempt.map_or(self.hlc.micros(), |attempt| attempt.first.min(latest))
    }

    fn is_retry(&self) -> bool {
        self.change.kind == WriteKind::RetriedMutation
    }

    /// Whether the client has read writes that this replica lacks.
    fn is_waiting(&self) -> bool {
        self.change.context.is_some_and(|seen| !self.stored.vector().covers(seen.vector()))
    }

    /// Whether another node may hold or receive an earlier attempt whose entries would add to those
    /// of this one. Only receipts could pair the two, and that node may outrun its receipts.
    fn can_become_twin(&self) -> bool {
        self.is_retry()
            && self.surroundings.has_peers
            && self.mutation.is_some_and(|it| !it.is_removal() && it.op != MutationOp::Touch)
            && !seeded(Bug::IncrementCountedTwice)
    }

    fn can_replace_unseen(&self) -> bool {
        match self.mutation.map(|mutation| &mutation.op) {
            Some(MutationOp::Increment(_) | MutationOp::Add(_)) => false,
            Some(MutationOp::Assign(_) | MutationOp::AssignFields(_) | MutationOp::Touch) => true,
            Some(MutationOp::Remove(_) | MutationOp::RemoveFields(_)) | None => {
                self.change.context.is_none()
            }
        }
    }

    /// Refuses a write that may have been applied before, or would undo later ones.
    fn check_order(&self) -> Result<(), ChangeError> {
        let (change, replace) = (self.change, self.can_replace_unseen());
        check_age(&self.stored, &self.stored.superseded(), &change.with_replace(replace))?;
        if self.state.receipts.can_have_evicted(self.first_attempt(), self.is_retry())
            || self.can_become_twin()
        {
            return Err(ChangeError::TooOld);
        }
        let now = self.wall;
        if change.rules.if_unchanged
            && self.stored.siblings().any(|old| change.has_missed(&old, now))
        {
            return Err(ChangeError::Changed);
        }
        Ok(())
    }

    fn check_type(&self) -> Result<(), MutationError> {
        let conflicts =
            if self.change.rules.replace { Conflicts::LastWriteWins } else { Conflicts::Siblings };
        let mut values = select_visible(&self.stored, conflicts, self.wall.micros() / 1000);
        let can_add = self.mutation.is_some_and(|it| matches!(it.op, MutationOp::Increment(_)));
        let is_wrong = |path: &'a Vec<u8>| {
            self.state.has_other_type(path) && !(can_add && self.state.has_number_register(path))
        };
        if (self.mutation.is_some() && values.any(|sibling| !sibling.typed))
            || self.targets.keys().any(is_wrong)
        {
            return Err(MutationError::WrongType);
        }
        Ok(())
    }

    /// Merges may exceed the limits, so a write that frees space passes.
    fn check_limits(&self, old_size: usize) -> Result<(), MutationError> {
        let size = self.state.measure_entries();
        let is_removal = self.mutation.is_none_or(Mutation::is_removal);
        let is_waiting =
            self.change.context.is_some_and(|seen| !self.state.seen.covers(seen.vector()));
        let is_increment =
            self.mutation.is_some_and(|it| matches!(it.op, MutationOp::Increment(_)));
        if size > MAX_TYPED_BYTES.min(self.issuer.max_value_bytes).max(old_size)
            || (is_removal && is_waiting && self.state.measure_waiting_removals() > MAX_TYPED_BYTES)
            || (is_increment && self.state.shares.measure_deductions() > MAX_DEDUCTION_BYTES)
        {
            return Err(MutationError::TooLarge);
        }
        Ok(())
    }

    fn update_lifetime(&mut self) {
        let Surroundings { wall_micros, can_have_expired, .. } = self.surroundings;
        let can_expire = can_have_expired
            || self.change.ttl.is_some()
            || self.change.rules.expiry.is_some()
            || self.state.expiry.is_some()
            || !self.state.lifetime.expired.is_empty();
        if can_expire {
            self.state.record_write_time(&self.stored.vector(), self.dot, wall_micros / 1000);
        } else {
            self.state.lifetime = Lifetime::default();
        }
    }

    fn consolidate_actors(&mut self) {
        if !self.surroundings.has_peers && self.state.seen.len() > MAX_ACTORS_OF_ONLY_NODE {
            self.state.consolidate_at_once(self.dot);
        } else {
            self.state.advance_consolidation(
                &self.stored,
                self.dot,
                self.surroundings.has_partners,
            );
        }
    }

    /// Returns the result for the client. Of concurrent assignments, that with the later `time` wins.
    fn change_entries(&mut self, time: u64) -> Result<i64, ChangeError> {
        let existed = self.count_existing_targets();
        match self.mutation.map(|mutation| &mutation.op) {
            Some(MutationOp::Increment(amount)) => return Ok(self.increment_counter(*amount)?),
            Some(MutationOp::Touch) => return Ok(self.state.has_value(&[]).into()),
            Some(MutationOp::Add(_)) => self.replace_entries(|_| Content::Member),
            Some(MutationOp::Assign(_) | MutationOp::AssignFields(_)) => {
                self.replace_entries(|value| Content::Register { time, value });
            }
            Some(MutationOp::Remove(_) | MutationOp::RemoveFields(_)) | None => {
                self.remove_entries()?;
            }
        }
        Ok(self.count_existing_targets().abs_diff(existed) as i64) // fewer than 2^20 targets
    }

    fn count_existing_targets(&self) -> usize {
        self.targets.keys().filter(|path| self.state.has_value(path)).count()
    }

    fn increment_counter(&mut self, amount: i64) -> Result<i64, MutationError> {
        let path = self.targets.keys().next().ok_or(MutationError::Malformed)?;
        let count = clamp_count(self.state.sum_counter(path));
        count.checked_add(amount).ok_or(MutationError::Overflow)?;
        self.state.entries.insert(EntryKey { path, dot: self.dot }, Content::Increment(amount));
        Ok(clamp_count(self.state.sum_counter(path)))
    }

    fn replace_entries(&mut self, build_content: impl Fn(&'a [u8]) -> Content<'a>) {
        let first_attempt = self.first_attempt();
        for (path, value) in self.targets {
            for (key, content) in self.state.list_entries(path).collect::<Vec<_>>() {
                // This addition may be the late twin of a removed one; a later addition must stay.
                let receipt = self.state.receipts.by_dot.get(&key.dot);
                let is_later = receipt.is_some_and(|other| other.first_attempt > first_attempt);
                if content != Content::Member || !is_later {
                    self.state.entries.remove(&key);
                }
            }
            self.state.entries.insert(EntryKey { path, dot: self.dot }, build_content(value));
        }
    }

    fn remove_entries(&mut self) -> Result<(), ChangeError> {
        let seen = match self.change.context {
            Some(context) => find_read_writes(&self.stored, &self.state, context, self.targets)
                .ok_or(ChangeError::Changed)?,
            None => self.previous.take().unwrap_or_else(|| self.stored.vector()),
        };
        // What the client has read may have expired only in this copy.
        let can_lack_entries = self.is_waiting()
            || (self.change.context.is_some() && !self.state.lifetime.expired.is_empty());
        if self.mutation.is_none() {
            // A deletion also holds against a copy whose lifetime was extended.
            self.state.lifetime.expired.retain(|bound| !seen.contains(bound));
        }
        let mut prefixes: Vec<&[u8]> = self.targets.keys().map(Vec::as_slice).collect();
        prefixes.retain(|prefix| can_lack_entries || self.state.has_value(prefix));
        if !prefixes.is_empty() {
            let removal = Removal { hlc: self.hlc, seen, prefixes };
            self.state.apply_removal(&removal, &self.state.receipts.list_twins());
            self.state.removals.insert(self.dot, removal);
        }
        Ok(())
    }

    fn record_receipt(&mut self, result: i64) {
        let receipt = Receipt {
            token_hash: hash_write(self.change.token, self.dot),
            hlc: self.hlc,
            first_attempt: self.first_attempt(),
            result,
            is_retry: self.is_retry(),
        };
        self.state.receipts.by_dot.insert(self.dot, receipt);
    }

    /// Evicts old receipts, with the removals and single increments that depend on them.
    fn trim_history(&mut self, expiry: Expiry) {
        // The stable point says nothing of twins in other regions, or of values that expire, which
        // anti-entropy skips.
        let is_covered = expiry == Expiry::NEVER
            && !self.issuer.can_have_imports
            && !self.surroundings.has_stale_nodes;
        let attempt = self.change.attempt.filter(|_| is_covered);
        let stable_point = attempt.map_or(0, |attempt| attempt.stable_point);
        let has_peers = self.surroundings.has_peers;
        self.state.receipts.evict_oldest(stable_point);
        self.state.evict_removals(if has_peers { stable_point } else { self.hlc.micros() });
        self.state.evict_deductions(self.dot, stable_point, has_peers);
        self.state.fold_shares();
    }

    /// The expiry that a client has set lasts as long as the value; without one, each write starts
    /// the keyspace's time to live again.
    fn update_expiry(&mut self) -> Expiry {
        let requested =
            self.change.rules.expiry.map(|expiry| ChosenExpiry { chosen_at: self.hlc, expiry });
        self.state.expiry = requested.or(self.state.expiry).filter(|_| self.state.has_value(&[]));
        self.state.origin = self.state.origin.filter(|_| self.state.has_value(&[]));
        self.state.expiry.map_or(Expiry::after(self.wall, self.change.ttl), |chosen| chosen.expiry)
    }

    /// Whether the sibling is outside the context of a deletion, which leaves it.
    fn is_concurrent_plain_value(&self, old: &SiblingRef<'_>) -> bool {
        let has_context = self.mutation.is_none() && self.change.context.is_some();
        has_context
            && !(old.typed || old.tombstone || self.change.rules.replace)
            && self.change.has_missed(old, self.wall)
    }

    fn encode_object(
        self,
        result: i64,
        written: Hlc,
        expiry: Expiry,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let tombstone = !self.state.has_value(&[]);
        let own = SiblingRef {
            dot: self.dot,
            hlc: written,
            tombstone,
            repeated: false,
            typed: true,
            // A twin would hide a sibling with a token, and with it the entries of other writes.
            token: self.change.token.filter(|_| tombstone && self.mutation.is_none()),
            expiry,
            value: &[],
        };
        let mut siblings = SmallVec::<SiblingRef<'_>, 1>::inline([own]);
        let mut superseded = self.stored.superseded();
        for old in self.stored.siblings() {
            match self.is_concurrent_plain_value(&old) {
                true => siblings.insert(siblings.partition_point(|it| it.dot < old.dot), old),
                false => superseded.add(&old, false),
            }
        }
        if self.surroundings.has_peers && self.mutation.is_none_or(Mutation::is_removal) {
            // A replica that misses the removal may extend the lifetime. So the object outlasts its
            // expiry until collection has shown that all replicas have it.
            superseded.add(&SiblingRef { expiry: Expiry::NEVER, token: None, ..own }, false);
        }
        let seen = self.change.context.filter(|_| self.mutation.is_none());
        superseded.ancestry.record_write(self.dot, seen, &self.stored, &siblings);
        superseded.prune_tokens(&siblings);
        object::encode_with(&self.context, &siblings, &superseded, into, |sibling, into| {
            match sibling.dot == self.dot {
                true => sibling.write_with(into, |into| write_state(&self.state, into)),
                false => sibling.write(into),
            }
        })?;
        let context = match tombstone && siblings.len() == 1 {
            true => self.context.limit_dots(self.dot),
            false => self.change.context.cloned().unwrap_or_default().limit_dots(self.dot),
        };
        Ok(AppliedChange {
            context,
            hlc: self.hlc,
            is_retry: false,
            dot: Some(self.dot),
            siblings: siblings.len(),
            result: self.mutation.map(|_| result),
        })
    }
}
