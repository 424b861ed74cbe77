//! Changes the expiry of plain values without writing them again.
//!
//! A value retains its dot, so whatever supersedes it also ends the change. Its timestamp advances
//! by one tick, which decides between two copies of the same dot. Digests and contexts notice only
//! dots, so the change also leaves a [marker](SiblingRef::is_touch_marker) with a new one.

use coronet_probe::{Bug, seeded};

use super::dot::Dot;
use super::expiry::Expiry;
use super::hlc::Hlc;
use super::object::{self, ObjectRef, SiblingList, SiblingRef};
use super::reservation::{self, RESERVED, RESERVED_IN_DOUBT, add_margin};
use super::update::{AppliedChange, Change, ChangeError, WriteKind, issue_dot};
use crate::data_types::conversion::{encode_touch, is_converted, touch_state};
use crate::data_types::read_value;
use crate::ids::Actor;

/// An older touch may have been repeated on another replica, and followed by the next one.
const MAX_FRESH_AGE_MICROS: u64 = 400_000;

/// Whether the write is a touch of plain values: a mutation without bytes.
#[inline]
pub fn is_touch(change: &Change<'_>) -> bool {
    change.kind.is_mutation() && change.value.is_some_and(<[u8]>::is_empty)
}

/// Whether the write could supersede a value that its client has not read, because the value has
/// expired on this replica, which may have missed an extension. The write's dot covers all earlier
/// ones of `actor`, also those of an object that the engine has dropped. `now`: the wall clock in
/// microseconds.
pub fn can_cover_extension(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    actor: Actor,
    now: u64,
) -> bool {
    let is_concurrent = change.kind == WriteKind::Plain && !change.can_replace_unseen();
    if !is_concurrent && (!change.kind.is_mutation() || is_touch(change)) {
        return false;
    }
    let Ok(stored) = stored_bytes.map_or(Ok(ObjectRef::default()), ObjectRef::decode) else {
        return false;
    };
    stored.vector_entries().all(|entry| entry.actor != actor)
        || stored.values().any(|old| old.expiry.has_passed(now / 1000) && !change.has_seen(old.dot))
}

/// Gives the plain values that the client has read a new expiry, and appends the object to `into`.
/// Values that were replaced since the read count as touched just before. Without an expiry or a
/// context nothing changes. `now`: the wall clock in microseconds.
///
/// With `if_unchanged`, an extension beyond the last reservation only makes a new one. Once that is
/// acknowledged, the caller sends the touch without the flag.
///
/// # Errors
/// [`ChangeError::Changed`] if this replica lacks what was read, or if that has expired or may have
/// become a counter.
pub fn apply<'a>(
    stored_bytes: Option<&'a [u8]>,
    change: &Change<'_>,
    last_dot: Dot,
    now: u64,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let stored_bytes = stored_bytes.ok_or(ChangeError::Changed)?;
    let stored = ObjectRef::decode(stored_bytes)?;
    let seen = change.context.cloned().unwrap_or_default();
    let is_read = |old: &SiblingRef<'_>| !old.tombstone && !old.typed && seen.contains(old.dot);
    let is_live = |old: &SiblingRef<'_>| !old.expiry.has_passed(now / 1000);
    let last_expiry = stored.values().filter(is_read).map(|value| value.expiry).max();
    let is_counter_now = change.rules.expiry.is_some()
        && last_expiry.is_none()
        && stored.values().any(|it| is_converted(&it));
    if !stored.context().covers(&seen) || is_counter_now {
        return Err(ChangeError::Changed);
    }
    let mut applied = AppliedChange {
        context: seen.clone(),
        hlc: Hlc::from_micros(now),
        is_retry: false,
        dot: None,
        siblings: 1,
        result: Some(1),
    };
    let (Some(expiry), Some(last_expiry)) = (change.rules.expiry, last_expiry) else {
        into.extend_from_slice(stored_bytes);
        return Ok(applied);
    };
    let age = change.attempt.map_or(0, |attempt| now.saturating_sub(attempt.first));
    let is_overtaken = age > MAX_FRESH_AGE_MICROS
        && stored.siblings().any(|old| old.is_touch_marker() && !seen.contains(old.dot));
    if is_overtaken || last_expiry.has_passed(now / 1000) {
        return Err(ChangeError::Changed);
    }
    let is_extension =
        stored.values().filter(is_read).filter(is_live).any(|old| old.expiry < expiry);
    let marker_expiry = match reservation::find_confirmed(&stored).filter(|it| *it >= expiry) {
        None if is_extension && change.rules.if_unchanged && !seeded(Bug::ExtensionNotReserved) => {
            reservation::encode(&stored, add_margin(expiry, now), into)?;
            applied.hlc = reservation::TIMESTAMP;
            let is_failover = change.kind == WriteKind::RetriedMutation;
            applied.result = Some(if is_failover { RESERVED_IN_DOUBT } else { RESERVED });
            return Ok(applied);
        }
        // A lasting marker would keep the object alive if an expiring value replaced the touched one.
        _ if expiry == Expiry::NEVER => last_expiry,
        None if is_extension => stored.expiry().clamp(expiry, add_margin(expiry, now)),
        // Simultaneous touches of a sliding expiry can shorten it a little.
        Some(until) if last_expiry <= add_margin(expiry, now) => until.min(add_margin(expiry, now)),
        _ => expiry,
    };
    let mut superseded = stored.superseded();
    let touch =
        |old: SiblingRef<'a>| SiblingRef { hlc: Hlc(old.hlc.0.saturating_add(1)), expiry, ..old };
    let newest = stored.values().filter(is_read).filter(is_live).max_by_key(|old| old.hlc);
    let newest = touch(newest.ok_or(ChangeError::Changed)?);
    let note = encode_touch(&newest);
    let states = touch_typed_values(&stored, change, &newest, now)?;
    let mut siblings = SiblingList::new();
    for old in stored.siblings() {
        superseded.outlast(old.expiry);
        if let Some((_, value)) = states.iter().find(|(dot, _)| *dot == old.dot) {
            siblings.push(SiblingRef { value, ..touch(old) });
        } else if is_read(&old) && is_live(&old) {
            siblings.push(touch(old));
        } else if !old.is_touch_marker() {
            siblings.push(old);
        }
    }
    let (context, dot) = issue_dot(stored.context(), change, last_dot)?;
    siblings.push(build_marker(dot, marker_expiry, &note));
    siblings.sort_unstable_by_key(|sibling| sibling.dot);
    superseded.touches.record(stored.siblings().filter(is_read).filter(is_live), expiry);
    superseded.apply_touches(&mut siblings);
    superseded.prune_tokens(&siblings);
    object::encode(&context, &siblings, &superseded, into)?;
    applied.dot = Some(dot);
    Ok(applied)
}

/// The new states of the typed siblings that the client has read beside plain values. A Redis client
/// sees only the latter, and would get the typed value after their expiry.
fn touch_typed_values(
    stored: &ObjectRef<'_>,
    change: &Change<'_>,
    touched: &SiblingRef<'_>,
    now: u64,
) -> Result<Vec<(Dot, Vec<u8>)>, ChangeError> {
    let is_read = |old: &SiblingRef<'_>| {
        old.typed && change.has_seen(old.dot) && !old.expiry.has_passed(now / 1000)
    };
    if !stored.values().any(|old| is_read(&old)) || read_value(stored, now / 1000)?.is_none() {
        return Ok(Vec::new());
    }
    let touch = |old: SiblingRef<'_>| Some((old.dot, touch_state(&old, touched)?));
    Ok(stored.values().filter(is_read).filter_map(touch).collect())
}

fn build_marker(dot: Dot, expiry: Expiry, value: &[u8]) -> SiblingRef<'_> {
    SiblingRef {
        dot,
        hlc: Hlc(0),
        tombstone: true,
        repeated: false,
        typed: false,
        token: None,
        expiry,
        value,
    }
}
