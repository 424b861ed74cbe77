//! Carries a change of expiry from a number to the counter that has replaced it (decision 0077).
//!
//! The counter notes its [`Origin`]. The marker of a touch has the origin of the touched number and
//! its new expiry as a value: timestamp u64, hash u64, expiry u64. A merge that meets both revises
//! the counter. The latest choice of an expiry wins, so the copies converge.

use coronet_probe::{Bug, seeded};

use super::codec::{decode_state, encode_state};
use super::numbers::is_number;
use super::receipts::hash_write;
use super::state::ChosenExpiry;
use crate::bytes::Reader;
use crate::{Expiry, Hlc, SiblingRef};

/// The write of a plain number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// Each touch advances it.
    pub hlc: Hlc,
    pub hash: u64,
}

impl Origin {
    pub(crate) fn of(sibling: &SiblingRef<'_>) -> Option<Origin> {
        (!sibling.typed && !sibling.tombstone && is_number(sibling.value))
            .then(|| Origin { hlc: sibling.hlc, hash: hash_write(sibling.token, sibling.dot) })
    }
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
    sibling.typed && decode_state(sibling.value).is_ok_and(|state| state.origin.is_some())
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
    use crate::causality::merge::merge_all;
    use crate::causality::touch;
    use crate::causality::update::{self, Change, ChangeError, WriteKind};
    use crate::data_types::{Issuer, Mutation, Surroundings, apply_parts};
    use crate::fixed_bytes::pin_bytes;
    use crate::{Actor, Dot, ObjectRef};

    #[test]
    fn touches_reach_the_counter_in_every_order_of_merges() {
        let (mut number, mut counter) = (Vec::new(), Vec::new());
        let (now, last_dot) = (Hlc::from_micros(1000), |actor| Dot::new(Actor(actor), 0));
        let change = Change { expiry: Some(Expiry(500)), ..Change::default() };
        let set = Change { value: Some(b"10"), token: Some(&[7; 16]), ..change };
        update::apply(None, &set, last_dot(1), now, &mut number).unwrap();
        let stored = ObjectRef::decode(&number).unwrap();
        let origin = Origin::of(&stored.find_only_sibling().unwrap());
        let parts = [None, Some(Mutation::assign("10")), Some(Mutation::increment(1))];
        let issuer =
            Issuer { last_dot: last_dot(2), now, max_value_bytes: 1000, can_have_imports: false };
        let around = Surroundings { can_write_notes: true, ..Surroundings::default() };
        apply_parts(stored, &change, (&parts, origin), (issuer, around), &mut counter).unwrap();
        let seen = stored.context();
        let touch = |copy: &[u8], actor, expiry| {
            let (kind, context, expiry) = (WriteKind::Mutation, Some(&seen), Some(Expiry(expiry)));
            let change = Change { kind, context, expiry, value: Some(b""), ..change };
            let mut touched = Vec::new();
            touch::apply(Some(copy), &change, last_dot(actor), 2000, &mut touched).map(|_| touched)
        };
        assert_eq!(touch(&counter, 3, 900), Err(ChangeError::Changed));
        let longer = touch(&number, 3, 900).unwrap();
        let shorter = pin_bytes("number.touched", &touch(&longer, 4, 100).unwrap());
        let copies = [pin_bytes("number.converted", &counter), longer, shorter];
        let merged = [[0, 1, 2], [0, 2, 1], [1, 2, 0], [2, 0, 1]]
            .map(|order| merge_all(order.map(|at| &copies[at][..])).unwrap().unwrap());
        assert!(merged.iter().all(|it| *it == merged[0]));
        let values = ObjectRef::decode(&merged[0]).unwrap().values();
        assert_eq!(Vec::from_iter(values.map(|it| (it.typed, it.expiry))), [(true, Expiry(100))]);
    }
}
