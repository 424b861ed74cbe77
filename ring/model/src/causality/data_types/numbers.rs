//! Plain values that are integers, which the INCR of Redis turns into counters (decision 0077).

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_probe::{Bug, seeded};

use super::joined::COUNTER_PATH;
use super::state::{Content, Entry, Removal, TypedState, clamp_count, sum_amounts};
use super::value::parse_integer;
use crate::{Dot, Expiry, Hlc, ObjectRef, SiblingRef};

/// How far a timestamp may be ahead of the wall clock, from which a time to live counts.
const MAX_CLOCK_LEAD_MILLIS: u64 = 1000;

/// Whether the bytes are the digits that a counter would have.
pub(super) fn is_number(value: &[u8]) -> bool {
    parse_integer(value).is_some()
}

/// The timestamp of a value, at most one tick after `hlc`. That of a number is odd if its expiry
/// is the keyspace's, because a sibling has no flag left that every release reads.
pub(crate) fn stamp_value(hlc: Hlc, value: &[u8], has_default_expiry: bool) -> Hlc {
    let needs_tick = is_stamped_as_default(hlc) != has_default_expiry && is_number(value);
    Hlc(hlc.0.saturating_add(needs_tick.into()))
}

pub(crate) fn is_stamped_as_default(hlc: Hlc) -> bool {
    hlc.0 % 2 == 1
}

/// Whether a number expires by the keyspace's present time to live. In doubt a client has chosen
/// the expiry.
pub fn has_default_expiry(
    object: &ObjectRef<'_>,
    number: &SiblingRef<'_>,
    ttl: Option<Duration>,
) -> bool {
    ttl.is_some()
        && !number.typed
        && is_stamped_as_default(number.hlc)
        && Expiry::after(number.hlc, ttl).0.abs_diff(number.expiry.0) <= MAX_CLOCK_LEAD_MILLIS
        && !object.siblings().any(|sibling| sibling.is_touch_marker())
        && !seeded(Bug::DefaultExpiryFrozen)
}

/// The digits of a plain number plus the later increments of a counter that has missed it; `None`
/// if that changes nothing. Only increments with a receipt have a time. `now`: milliseconds since
/// the Unix epoch.
#[cold]
pub fn add_later_increments(
    object: &ObjectRef<'_>,
    number: &SiblingRef<'_>,
    now: u64,
) -> Option<Vec<u8>> {
    let count = clamp_count(sum_number(object, number, now)?).to_string().into_bytes();
    (count != number.value).then_some(count)
}

/// The sum that [`add_later_increments`] limits to 64 bits.
pub fn sum_number(object: &ObjectRef<'_>, number: &SiblingRef<'_>, now: u64) -> Option<i128> {
    if number.typed || seeded(Bug::LaterIncrementsHidden) {
        return None;
    }
    let start = parse_integer(number.value)?;
    let state = TypedState::load(object, now).ok()?;
    Some(sum_amounts(state.list_later_increments(number.hlc)).saturating_add(start.into()))
}

impl<'a> TypedState<'a> {
    fn list_later_increments(&self, number: Hlc) -> impl Iterator<Item = Entry<'a>> {
        // Of twins, the first attempt may be one that the number has replaced.
        let receipts = &self.receipts.by_dot;
        let is_later = move |token_hash| {
            receipts.values().all(|it| it.token_hash != token_hash || it.hlc > number)
        };
        self.list_entries(COUNTER_PATH).filter(move |(key, content)| {
            matches!(content, Content::Increment(_))
                && receipts.get(&key.dot).is_some_and(|receipt| is_later(receipt.token_hash))
        })
    }

    /// Deletes all but the increments that [`add_later_increments`] counts, by the write `dot`.
    pub(super) fn retain_later_increments(
        &mut self,
        number: Hlc,
        stored: &ObjectRef<'_>,
        dot: Dot,
        hlc: Hlc,
    ) {
        let later: BTreeSet<Dot> =
            self.list_later_increments(number).map(|(key, _)| key.dot).collect();
        let twins = self.receipts.list_twins();
        // A removal also takes the twins of what it has seen.
        let later_twins = twins.iter().filter(|dots| dots.iter().any(|dot| later.contains(dot)));
        let spared: Vec<&Dot> = later_twins.flatten().chain(&later).collect();
        let bounds = stored.vector_entries().map(|last| {
            let own = spared.iter().filter(|it| it.actor == last.actor);
            Dot { counter: own.map(|it| it.counter - 1).fold(last.counter, u64::min), ..last }
        });
        let seen = bounds.filter(|bound| bound.counter > 0).collect();
        let removal = Removal { hlc, seen, prefixes: vec![&[]] };
        self.lifetime.expired.retain(|bound| !removal.seen.contains(bound));
        self.apply_removal(&removal, &twins);
        self.removals.insert(dot, removal);
        self.entries.retain(|key, content| match content {
            Content::Increment(_) | Content::Canceled => {
                if !later.contains(&key.dot) {
                    *content = Content::Canceled;
                }
                true
            }
            Content::Member | Content::Register { .. } | Content::Share { .. } => false,
        });
    }
}
