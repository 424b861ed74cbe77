//! Carries a change of expiry or a deletion from a number to the counter that has replaced it (decision 0077).
//!
//! The counter notes its [`Origin`]. The marker of a touch has the origin of the touched number and
//! its new expiry as a value: timestamp u64, hash u64, expiry u64. A merge that meets both revises
//! the counter. The latest choice of an expiry wins, so the copies converge.
//!
//! A plain tombstone does not record what it has deleted. So the merge that first brings it to the
//! counter gives it a value: the origin's hash, and those of the [joined](super::joined) increments
//! that it has ended. Readers then leave out these and the counter's start.

use coronet_probe::{Bug, seeded};

use super::codec::{decode_state, encode_state};
use super::numbers::is_number;
use super::receipts::hash_write;
use super::state::{ChosenExpiry, TypedState};
use super::value::DataType;
use crate::bytes::Reader;
use crate::{Dot, Expiry, Hlc, ObjectRef, SiblingRef};

/// The path of the register at which a converted counter starts.
pub(super) const START_PATH: &[u8] = &[DataType::Register as u8];

/// The write of a plain number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// Each touch advances it.
    pub hlc: Hlc,
    pub hash: u64,
    /// Its dot and expiry; without them the counter's start always stays.
    pub sibling: Option<(Dot, Expiry)>,
}

impl Origin {
    pub fn of(sibling: &SiblingRef<'_>) -> Option<Origin> {
        (!sibling.typed && !sibling.tombstone && is_number(sibling.value)).then(|| Origin {
            hlc: sibling.hlc,
            hash: hash_write(sibling.token, sibling.dot),
            sibling: Some((sibling.dot, sibling.expiry)),
        })
    }
}

/// A write that turns a number into a counter.
#[derive(Debug, Clone, Copy)]
pub struct Conversion {
    pub origin: Origin,
    /// When the number was written. Of concurrent conversions, that of the later number wins.
    pub written: Hlc,
    /// The increments after this time stay, under their own dots: a deletion may have seen the
    /// number with or without them.
    pub retains_after: Option<Hlc>,
}

/// The value of the marker; empty unless the touched sibling is a number.
pub(crate) fn encode_touch(touched: &SiblingRef<'_>) -> Vec<u8> {
    let fields = Origin::of(touched).map(|origin| [origin.hlc.0, origin.hash, touched.expiry.0]);
    fields.into_iter().flatten().flat_map(u64::to_le_bytes).collect()
}

fn decode_touch(sibling: &SiblingRef<'_>) -> Option<(u64, ChosenExpiry)> {
    let mut reader = Reader::new(sibling.is_touch_marker().then_some(sibling.value)?);
    let (chosen_at, hash, expiry) = (Hlc(reader.u64()?), reader.u64()?, Expiry(reader.u64()?));
    Some((hash, ChosenExpiry { chosen_at, expiry }))
}

/// Whether the sibling is a counter that was a plain number.
pub(crate) fn is_converted(sibling: &SiblingRef<'_>) -> bool {
    find_origin(sibling).is_some()
}

fn find_state<'a>(sibling: &SiblingRef<'a>) -> Option<TypedState<'a>> {
    sibling.typed.then(|| decode_state(sibling.value))?.ok()
}

fn find_origin(counter: &SiblingRef<'_>) -> Option<Origin> {
    find_state(counter)?.origin
}

pub(crate) fn is_plain_deletion(sibling: &SiblingRef<'_>) -> bool {
    sibling.tombstone && !sibling.typed && !sibling.is_touch_marker()
}

/// The value for the tombstones of `copy`, if it has superseded a number without converting it, and
/// `merged` has the counter of that number.
pub(crate) fn encode_deletion(copy: &ObjectRef<'_>, merged: &[SiblingRef<'_>]) -> Option<Vec<u8>> {
    copy.siblings().find(is_plain_deletion)?;
    let seen = copy.context();
    let is_ended = |origin: Origin| {
        let mut own = copy.siblings().filter_map(|it| Origin::of(&it).or_else(|| find_origin(&it)));
        origin.sibling.is_some_and(|(dot, _)| seen.contains(dot))
            && own.all(|it| it.hash != origin.hash)
    };
    let counters = merged.iter().filter_map(find_state);
    let counter =
        counters.filter(|it| it.origin.is_some_and(is_ended)).max_by_key(|it| it.origin)?;
    let own: Vec<_> = copy.siblings().filter_map(|it| find_state(&it)).collect();
    let joined = counter.joined.iter().filter(|(dot, _)| {
        seen.contains(**dot) && !own.iter().any(|state| state.has_increment(**dot))
    });
    let hashes = [counter.origin?.hash].into_iter().chain(joined.map(|(_, it)| it.hash));
    Some(hashes.flat_map(u64::to_le_bytes).collect())
}

/// Whether the write of a typed sibling has left no plain value with this dot. To have seen the dot is
/// not enough: a deletion leaves the plain values outside its context.
fn has_superseded(sibling: &SiblingRef<'_>, state: &TypedState<'_>, dot: Dot) -> bool {
    // A consolidation also moves entries under the dot of a deletion.
    let is_mutation = (state.consolidation.is_none()
        && state.entries.keys().any(|key| key.dot == sibling.dot))
        || state.expiry.is_some_and(|chosen| chosen.chosen_at == sibling.hlc);
    let mut deletions = state.removals.values().filter(|it| it.prefixes == [b""]);
    (is_mutation && state.seen.contains(dot)) || deletions.any(|it| it.seen.contains(dot))
}

/// Removes the start of each counter whose number another sibling has deleted, or let expire,
/// and the joined increments that have ended with it.
pub(super) fn remove_ended_starts(
    object: &ObjectRef<'_>,
    states: &mut [(SiblingRef<'_>, TypedState<'_>)],
) {
    for at in 0..states.len() {
        let counter = &states[at].1;
        let Some(Origin { hash, sibling: Some((dot, expiry)), .. }) = counter.origin else {
            continue;
        };
        let is_deleted = |hash: u64| {
            let mut deletions = object.siblings().filter(is_plain_deletion);
            deletions.any(|it| it.value.as_chunks().0.contains(&hash.to_le_bytes()))
        };
        // A value that began after the expiry has not removed the number, which may be extended.
        let successors = states.iter().filter(|(sibling, other)| {
            has_superseded(sibling, other, dot)
                && !other.lifetime.expired.contains(dot)
                && !expiry.has_passed(other.lifetime.born)
                && !other.has_value(START_PATH)
        });
        let successors: Vec<_> = successors.map(|(_, state)| state).collect();
        let touches = object.siblings().filter_map(|it| decode_touch(&it));
        let passed = touches.filter(|it| it.0 == hash).max().filter(|(_, latest)| {
            let was_beside = |state: &TypedState<'_>| {
                state.expiry == Some(*latest) && state.origin.is_none_or(|it| it.hash != hash)
            };
            states.iter().all(|(_, any)| any.expiry < Some(*latest) || was_beside(any))
                && latest.expiry.has_passed(counter.lifetime.written)
        });
        let is_ended = is_deleted(hash) || !successors.is_empty() || passed.is_some();
        if !is_ended || seeded(Bug::ConversionRetainsDeleted) {
            continue;
        }
        let ended = counter.joined.iter().filter(|(dot, joined)| {
            is_deleted(joined.hash)
                || successors.iter().any(|it| it.seen.contains(**dot) && !it.has_increment(**dot))
                || passed.is_some_and(|(_, it)| !it.expiry.has_passed(joined.hlc.micros() / 1000))
        });
        let ended: Vec<Dot> = ended.map(|(dot, _)| *dot).collect();
        states[at].1.entries.retain(|key, _| key.path != START_PATH);
        states[at].1.remove_joined_increments(&ended, object.latest_hlc());
    }
}

/// The state of a typed sibling after the touch of a plain value beside it. The expiry has the rank
/// of that in the marker, so that it loses against the same choices.
pub(crate) fn touch_state(typed: &SiblingRef<'_>, touched: &SiblingRef<'_>) -> Option<Vec<u8>> {
    let expiry = Some(ChosenExpiry { chosen_at: touched.hlc, expiry: touched.expiry });
    Some(encode_state(&TypedState { expiry, ..find_state(typed)? }))
}

/// The new expiry and state of a counter; `None` unless it has missed a touch among `siblings`.
pub(crate) fn revise_counter(
    counter: &SiblingRef<'_>,
    siblings: &[SiblingRef<'_>],
) -> Option<(Expiry, Vec<u8>)> {
    let mut touches = siblings.iter().filter_map(decode_touch).peekable();
    if !counter.typed || touches.peek().is_none() || seeded(Bug::ConversionDropsTouch) {
        return None;
    }
    let mut state = decode_state(counter.value).ok()?;
    let origin = state.origin?;
    let (_, latest) = touches.filter(|(hash, _)| *hash == origin.hash).max()?;
    // Increments after the expiry must not end with the number.
    if latest.expiry.has_passed(state.lifetime.written) {
        return None;
    }
    (state.expiry.replace(latest) < Some(latest)).then(|| (latest.expiry, encode_state(&state)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Actor;
    use crate::causality::merge::merge_all;
    use crate::causality::tests::write_object;
    use crate::causality::touch;
    use crate::causality::update::{Change, ChangeError, WriteKind};
    use crate::data_types::{Issuer, Mutation, Surroundings, TypedValue, apply_parts, read_value};
    use crate::fixed_bytes::pin_bytes;

    fn last_dot(actor: u64) -> Dot {
        Dot::new(Actor(actor), 0)
    }

    fn build_issuer(actor: u64, micros: u64) -> Issuer {
        let now = Hlc::from_micros(micros);
        Issuer { last_dot: last_dot(actor), now, max_value_bytes: 1000, can_have_imports: false }
    }

    fn read_merged(copies: &[&[u8]], now: u64) -> Option<TypedValue> {
        let merged = merge_all(copies.iter().copied()).unwrap().unwrap();
        read_value(&ObjectRef::decode(&merged).unwrap(), now).unwrap()
    }

    /// The number 10, and the counter after its first increment.
    fn convert_number(names_sibling: bool) -> [Vec<u8>; 2] {
        let change = Change::default().with_expiry(Some(Expiry(500)));
        let set = Change { value: Some(b"10"), token: Some(&[7; 16]), ..change };
        let number = write_object(None, &set, last_dot(1), Hlc::from_micros(1000));
        let stored = ObjectRef::decode(&number).unwrap();
        let mut origin = Origin::of(&stored.find_only_sibling().unwrap()).unwrap();
        origin.sibling.take_if(|_| !names_sibling);
        let parts = [None, Some(Mutation::assign("10")), Some(Mutation::increment(1))];
        let issuer = build_issuer(2, 1000);
        let around = Surroundings::default();
        let mut counter = Vec::new();
        apply_parts(
            stored,
            &change,
            (&parts, Some(Conversion { origin, written: origin.hlc, retains_after: None })),
            (issuer, around),
            &mut counter,
        )
        .unwrap();
        [number, counter]
    }

    #[test]
    fn only_the_deletion_of_the_number_removes_it_in_every_order_of_merges() {
        let [number, counter] = convert_number(true);
        let [deleted, unrelated] = [(Some(&number[..]), 3), (None, 4)].map(|(stored, actor)| {
            write_object(stored, &Change::default(), last_dot(actor), Hlc::from_micros(1000))
        });
        for (copies, count) in
            [([&counter, &unrelated, &deleted], 1), ([&counter, &unrelated, &number], 11)]
        {
            for order in [[0, 1, 2], [0, 2, 1], [1, 2, 0], [2, 0, 1]] {
                let value = read_merged(&order.map(|at| &copies[at][..]), 1);
                assert_eq!(value, Some(TypedValue::Counter(count)), "{order:?}");
            }
        }
        pin_bytes("number.deleted", &merge_all([&counter[..], &deleted]).unwrap().unwrap());
    }

    #[test]
    fn deletion_of_a_counter_beside_the_number_leaves_the_number() {
        let [number, counter] = convert_number(true);
        let write = |stored: Option<&[u8]>, change: Change<'_>| {
            let mut object = Vec::new();
            crate::data_types::apply(stored, &change, build_issuer(3, 1000), &mut object).unwrap();
            object
        };
        let (kind, increment) = (WriteKind::Mutation, Mutation::increment(3).encode());
        let other = write(None, Change { kind, value: Some(&increment), ..Change::default() });
        let both = merge_all([&other[..], &number]).unwrap().unwrap();
        for (read, count) in [(&[][..], 14), (&other, 11), (&both, 1)] {
            let context = Some(&ObjectRef::decode(read).unwrap_or_default().context());
            let deleted = write(Some(&both), Change { context, ..Change::default() });
            let value = read_merged(&[&deleted[..], &counter], 1);
            assert_eq!(value, Some(TypedValue::Counter(count)));
        }
    }

    #[test]
    fn touch_ends_a_number_with_a_counter_beside_it_unless_a_longer_one_is_concurrent() {
        let [number, converted] = convert_number(true);
        let increment = |stored: Option<&[u8]>, actor, micros| {
            let issuer = build_issuer(actor, micros);
            let (kind, value) = (WriteKind::Mutation, Mutation::increment(100).encode());
            let change = Change { kind, value: Some(&value), ..Change::default() };
            let around = Surroundings { wall_micros: micros, ..Default::default() };
            let mut object = Vec::new();
            crate::data_types::apply_in(stored, &change, issuer, around, &mut object).unwrap();
            object
        };
        let touch = |copy: &[u8], actor, expiry| {
            let (context, expiry) = (ObjectRef::decode(copy).unwrap().context(), Expiry(expiry));
            let change =
                Change { context: Some(&context), ..Change::default().with_expiry(Some(expiry)) };
            let mut touched = Vec::new();
            touch::apply(Some(copy), &change, last_dot(actor), 9000, &mut touched).unwrap();
            touched
        };
        let both = merge_all([&increment(None, 3, 2000)[..], &number]).unwrap().unwrap();
        let (shorter, longer) = (touch(&both, 3, 100), touch(&number, 4, 900));
        assert_eq!(
            read_merged(&[&shorter, &longer, &converted], 300),
            Some(TypedValue::Counter(111))
        );
        let after_expiry = increment(Some(&converted), 2, 200_000);
        assert_eq!(read_merged(&[&shorter, &after_expiry], 300), Some(TypedValue::Counter(101)));
    }

    #[test]
    fn touches_reach_the_counter_in_every_order_of_merges() {
        let [number, counter] = convert_number(false);
        let seen = ObjectRef::decode(&number).unwrap().context();
        let touch = |copy: &[u8], actor, expiry| {
            let (kind, context, expiry) = (WriteKind::Mutation, Some(&seen), Some(Expiry(expiry)));
            let change =
                Change { kind, context, value: Some(b""), ..Change::default().with_expiry(expiry) };
            let mut touched = Vec::new();
            touch::apply(Some(copy), &change, last_dot(actor), 2000, &mut touched).map(|_| touched)
        };
        assert_eq!(touch(&counter, 3, 900), Err(ChangeError::Changed));
        let longer = touch(&number, 3, 900).unwrap();
        let shorter = touch(&longer, 4, 100).unwrap();
        // Release 4d45d51d has stored the object without the records of its touches.
        let stored = crate::fixed_bytes::read_pinned_bytes("number.touched");
        let expiries = ObjectRef::decode(&stored).unwrap().values().map(|it| it.expiry);
        assert_eq!(Vec::from_iter(expiries), [Expiry(100)]);
        let copies = [pin_bytes("number.converted", &counter), longer, shorter];
        let merged = [[0, 1, 2], [0, 2, 1], [1, 2, 0], [2, 0, 1]]
            .map(|order| merge_all(order.map(|at| &copies[at][..])).unwrap().unwrap());
        assert!(merged.iter().all(|it| *it == merged[0]));
        let values = ObjectRef::decode(&merged[0]).unwrap().values();
        assert_eq!(Vec::from_iter(values.map(|it| (it.typed, it.expiry))), [(true, Expiry(100))]);
    }
}
