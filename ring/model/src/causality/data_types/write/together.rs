//! Applies several mutations to a value that is decoded and encoded once.
//!
//! Each has its own dot, timestamp and receipt. [`apply_in`](super::apply_in) is the definition: a
//! mutation that it would not simply apply ends the group.
//!
//! Where there are other replicas, removals form groups of their own. Those without a context need
//! a second step, which is one removal of all their names. Each of them must have found all its
//! names, so that the step cannot change its result.

use std::mem::discriminant;

use super::{Issuer, Surroundings, TypedWrite, find_receipt};
use crate::causality::update::{AppliedChange, Change, ChangeError, WriteKind, issue_dot};
use crate::data_types::mutation::{MAX_TYPED_BYTES, Mutation, MutationError, MutationOp};
use crate::data_types::path::list_paths;
use crate::data_types::removal::list_write_targets;
use crate::data_types::state::TypedState;
use crate::{Hlc, ObjectRef};

#[derive(Debug)]
pub struct AppliedGroup {
    /// The timestamps and results of the first mutations; at least one.
    pub results: Vec<(Hlc, i64)>,
    pub last: AppliedChange,
    /// The encoded mutation for the second step; empty if the group needs none.
    pub removal: Vec<u8>,
}

/// Whether this is the first attempt of a mutation that leaves the expiry, and has no context unless
/// it removes.
pub fn can_apply_together(change: &Change<'_>) -> bool {
    decode_member(change).is_some()
}

fn decode_member(change: &Change<'_>) -> Option<Mutation> {
    let is_simple = change.kind == WriteKind::Mutation
        && change.rules.expiry.is_none()
        && !change.rules.if_unchanged;
    let mutation = Mutation::decode(change.value.filter(|_| is_simple)?).ok()?;
    let can_join = mutation.op != MutationOp::Touch && change.context.is_none();
    (can_join || mutation.is_removal()).then_some(mutation)
}

/// Applies the first of `changes` in turn, and appends the object to `into`. `None` if the first
/// one has to be applied alone.
pub fn apply_together(
    stored: &[u8],
    changes: &[Change<'_>],
    issuer: (Issuer, Surroundings),
    into: &mut Vec<u8>,
) -> Option<AppliedGroup> {
    let stored = ObjectRef::decode(stored).ok()?;
    let mut mutations: Vec<_> = changes.iter().map_while(decode_member).collect();
    if issuer.1.has_peers {
        let alike = changes.chunk_by(|a, b| a.context.is_some() == b.context.is_some()).next()?;
        let shared = mutations.chunk_by(can_share_step).next()?.len();
        mutations.truncate(shared.min(alike.len()));
    }
    let mut count = mutations.len();
    while count > 0 {
        match apply_all(stored, (&changes[..count], &mutations[..count]), issuer, into) {
            Ok(group) => return Some(group),
            Err(passed) => count = passed,
        }
    }
    None
}

fn can_share_step(a: &Mutation, b: &Mutation) -> bool {
    let is_alike = a.path == b.path && discriminant(&a.op) == discriminant(&b.op);
    is_alike || !(a.is_removal() || b.is_removal())
}

/// Empty unless the first is a removal.
fn join_removals(mutations: &[Mutation]) -> Vec<u8> {
    let names = mutations.iter().flat_map(|mutation| match &mutation.op {
        MutationOp::Remove(names) | MutationOp::RemoveFields(names) => &names[..],
        _ => &[],
    });
    let op = match mutations[0].op {
        MutationOp::Remove(_) => MutationOp::Remove(names.cloned().collect()),
        MutationOp::RemoveFields(_) => MutationOp::RemoveFields(names.cloned().collect()),
        _ => return Vec::new(),
    };
    Mutation { path: mutations[0].path.clone(), op }.encode()
}

/// The error says how many of the mutations to try next.
fn apply_all(
    stored: ObjectRef<'_>,
    (changes, mutations): (&[Change<'_>], &[Mutation]),
    (issuer, surroundings): (Issuer, Surroundings),
    into: &mut Vec<u8>,
) -> Result<AppliedGroup, usize> {
    let targets: Vec<_> = mutations.iter().map(|it| list_write_targets(Some(it))).collect();
    let now = surroundings.wall_micros / 1000;
    let state = TypedState::load_for(&stored, now, list_paths(&targets)).map_err(|_| 0_usize)?;
    let first = (mutations.first(), &targets[0]);
    let mut write = TypedWrite::new((stored, state), &changes[0], first, issuer, surroundings)
        .map_err(|_| 0_usize)?;
    let old_size = write.state.measure_entries();
    let has_second_step = surroundings.has_peers && changes[0].context.is_none();
    let mut results = Vec::with_capacity(changes.len());
    for (at, change) in changes.iter().enumerate() {
        (write.change, write.mutation, write.targets) = (change, mutations.get(at), &targets[at]);
        let result = write.apply_member(at == 0).map_err(|_| at)?;
        let has_missed =
            mutations[at].is_removal() && result.unsigned_abs() < targets[at].len() as u64;
        if has_missed && has_second_step && changes.len() > 1 {
            return Err(at.max(1));
        }
        results.push((write.hlc, result));
    }
    write.consolidate_actors();
    let expiry = write.update_expiry();
    write.trim_history(expiry);
    // Increments have the most limits, and removals the fewest.
    let rank = |it: &&Mutation| (matches!(it.op, MutationOp::Increment(_)), !it.is_removal());
    write.mutation = mutations.iter().max_by_key(rank);
    write.check_limits(old_size).map_err(|_| 0_usize)?;
    write.mutation = mutations.last();
    let (written, result) = results[results.len() - 1];
    let last = write.encode_object(result, written, expiry, into).map_err(|_| 0_usize)?;
    let removal = if has_second_step { join_removals(mutations) } else { Vec::new() };
    Ok(AppliedGroup { results, last, removal })
}

impl TypedWrite<'_> {
    fn apply_member(&mut self, is_first: bool) -> Result<i64, ChangeError> {
        // A late write would undo the members before it, which the stored object does not show.
        let is_late = !is_first
            && self.can_replace_unseen()
            && self.change.attempt.is_some_and(|it| it.is_late_after(self.hlc));
        // Only the definition begins the lifetime of a value.
        let is_new = !self.state.has_value(&[]);
        if is_late || is_new || find_receipt(&self.stored, &self.state, self.change).is_some() {
            return Err(ChangeError::TooOld);
        }
        if !is_first {
            let context = std::mem::take(&mut self.context);
            self.previous = Some(context.vector().clone());
            (self.context, self.dot) = issue_dot(context, &Change::default(), self.dot)?;
            self.hlc = Hlc(self.hlc.0.saturating_add(1));
        }
        self.check_order()?;
        self.check_type()?;
        self.state.replace_seen(self.context.vector().clone());
        if is_first {
            self.update_lifetime();
        }
        let result = self.change_entries(self.first_attempt())?;
        self.record_receipt(result);
        if self.is_waiting() && self.state.measure_waiting_removals() > MAX_TYPED_BYTES {
            return Err(MutationError::TooLarge.into());
        }
        Ok(result)
    }
}
