//! Selects which siblings a reader sees.
//!
//! Replicas store all siblings whatever the keyspace's policy; the policy applies at the read, and
//! the next write supersedes what was read. So copies converge under either policy, and a keyspace
//! can switch between them.

use coronet_probe::{Bug, seeded};

use super::object::{self, ObjectError, ObjectRef, SiblingRef};

/// A keyspace's policy for concurrent writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Conflicts {
    /// Readers see all siblings and merge them.
    #[default]
    Siblings,
    /// Readers see the newest by hybrid clock; the dot breaks ties. Other siblings are lost.
    LastWriteWins,
}

/// The siblings that a reader sees, ascending by dot; empty if the key has no value. Only
/// [current](ObjectRef::current) siblings count.
///
/// Siblings with the same token are one write, retried through another replica; only the one with
/// the smallest dot is returned. Tombstones are never returned and a concurrent value beats them,
/// except under [`Conflicts::LastWriteWins`], where a newest tombstone hides all values.
///
/// `now`: milliseconds since the Unix epoch. Expired values are not returned. Under
/// [`Conflicts::LastWriteWins`] the newest value hides older ones even after it expires.
///
/// One typed sibling comes first and represents all typed siblings, which the reader merges with
/// [`read_value`](crate::data_types::read_value). No tombstone hides it.
#[inline]
pub fn select_visible<'a>(
    object: &ObjectRef<'a>,
    conflicts: Conflicts,
    now: u64,
) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
    // Most objects have one sibling. Reads of these allocate nothing.
    let (one, several) = match conflicts {
        _ if object.len() <= 1 => {
            (object.siblings().next().filter(|only| !only.tombstone), Vec::new())
        }
        Conflicts::LastWriteWins => {
            let siblings = object.current().filter(can_win);
            let newest = siblings.max_by_key(|sibling| (sibling.hlc, sibling.dot));
            let newest = newest.filter(|sibling| !sibling.tombstone && !sibling.typed);
            (newest.or_else(|| find_newest_typed(object, now)), Vec::new())
        }
        Conflicts::Siblings => (find_newest_typed(object, now), collect_distinct_values(object)),
    };
    one.into_iter().chain(several).filter(move |sibling| !sibling.expiry.has_passed(now))
}

fn find_newest_typed<'a>(object: &ObjectRef<'a>, now: u64) -> Option<SiblingRef<'a>> {
    let typed = object.values().filter(|sibling| sibling.typed && !sibling.expiry.has_passed(now));
    typed.max_by_key(|sibling| (sibling.hlc, sibling.dot))
}

fn can_win(sibling: &SiblingRef<'_>) -> bool {
    !sibling.tombstone || !seeded(Bug::LastWriteIgnoresDelete)
}

fn collect_distinct_values<'a>(object: &ObjectRef<'a>) -> Vec<SiblingRef<'a>> {
    let mut values: Vec<_> = object.values().filter(|sibling| !sibling.typed).collect();
    // Of equal tokens, the smallest dot stays.
    values.sort_by_key(|sibling| (sibling.token, sibling.dot));
    values.dedup_by(|next, first| {
        let is_retry = next.token.is_some() && next.token == first.token;
        is_retry && !seeded(Bug::RetryShownTwice)
    });
    values.sort_by_key(|sibling| sibling.dot);
    values
}

/// Re-encodes an object with the length of each value (4 bytes, little endian) in place of the
/// value. Listings send these: they merge and resolve like the full object, so the coordinator
/// learns whether a key is live, its size and its age without transferring values.
/// `omitted_bytes`: the length of the value if the object is a head, or else 0.
pub fn summarize(object: &ObjectRef<'_>, omitted_bytes: usize) -> Result<Vec<u8>, ObjectError> {
    let length =
        |value: &[u8]| u32::try_from(value.len() + omitted_bytes).unwrap_or(u32::MAX).to_le_bytes();
    if let Some(only) = object.find_only_sibling().filter(|only| !only.tombstone) {
        return Ok(object.with_only_sibling(&SiblingRef { value: &length(only.value), ..only }));
    }
    let lengths: Vec<[u8; 4]> = object.siblings().map(|sibling| length(sibling.value)).collect();
    let siblings: Vec<_> = object
        .siblings()
        .zip(&lengths)
        .map(|(sibling, length)| match sibling.tombstone {
            true => SiblingRef { value: &[], ..sibling },
            false => SiblingRef { value: length, ..sibling },
        })
        .collect();
    let mut bytes = Vec::new();
    object::encode(&object.context(), &siblings, &object.superseded(), &mut bytes)?;
    Ok(bytes)
}

/// The length of the original value, from a sibling of a [summary](summarize); 0 for a tombstone.
pub fn read_summarized_len(sibling: &SiblingRef<'_>) -> u64 {
    sibling.value.first_chunk::<4>().map_or(0, |bytes| u64::from(u32::from_le_bytes(*bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::context::CausalContext;
    use crate::causality::dot::Dot;
    use crate::causality::expiry::Expiry;
    use crate::causality::hlc::Hlc;
    use crate::causality::object::{Object, Sibling};
    use crate::causality::tests::encode_object;
    use crate::ids::Actor;

    /// Actor, timestamp, token, value; a tombstone without a value.
    type TestSibling<'a> = (u64, u64, Option<u8>, Option<&'a [u8]>);

    fn list_visible_actors(siblings: &[TestSibling<'_>], conflicts: Conflicts) -> Vec<u64> {
        list_visible_actors_at(0, siblings, conflicts)
    }

    /// A sibling expires at 100 times its timestamp.
    fn list_visible_actors_at(
        now: u64,
        siblings: &[TestSibling<'_>],
        conflicts: Conflicts,
    ) -> Vec<u64> {
        let siblings: Vec<_> = siblings
            .iter()
            .map(|(actor, hlc, token, value)| Sibling {
                dot: Dot::new(Actor(*actor), 1),
                hlc: Hlc(*hlc),
                tombstone: value.is_none(),
                repeated: false,
                typed: false,
                token: token.map(|byte| [byte; 16]),
                expiry: Expiry(*hlc * 100),
                value: value.unwrap_or_default().to_vec(),
            })
            .collect();
        let context = CausalContext::new(siblings.iter().map(|sibling| sibling.dot).collect());
        let bytes = encode_object(&Object { context, siblings, ..Object::default() });
        let object = ObjectRef::decode(&bytes).unwrap();
        select_visible(&object, conflicts, now).map(|sibling| sibling.dot.actor.0).collect()
    }

    #[test]
    fn retried_write_is_shown_once() {
        let token = Some(7);
        let siblings: [TestSibling<'_>; 4] = [
            (1, 5, None, Some(b"x")),
            (2, 5, token, Some(b"y")),
            (3, 5, token, Some(b"y")),
            (4, 5, None, Some(b"z")),
        ];
        assert_eq!(list_visible_actors(&siblings, Conflicts::Siblings), [1, 2, 4]);
    }

    #[test]
    fn newest_write_wins_even_if_it_is_a_deletion() {
        let siblings: [TestSibling<'_>; 3] =
            [(1, 9, None, Some(b"x")), (2, 9, None, Some(b"y")), (3, 4, None, None)];
        assert_eq!(list_visible_actors(&siblings, Conflicts::LastWriteWins), [2]);
        assert_eq!(list_visible_actors(&siblings, Conflicts::Siblings), [1, 2]);
        let deleted: [TestSibling<'_>; 2] = [(1, 9, None, Some(b"x")), (2, 10, None, None)];
        assert!(list_visible_actors(&deleted, Conflicts::LastWriteWins).is_empty());
        assert_eq!(list_visible_actors(&deleted, Conflicts::Siblings), [1]);
    }

    #[test]
    fn value_expires_and_no_older_one_returns() {
        let siblings: [TestSibling<'_>; 2] = [(1, 9, None, Some(b"x")), (2, 10, None, Some(b"y"))];
        let at = |now, conflicts| list_visible_actors_at(now, &siblings, conflicts);
        assert_eq!(at(899, Conflicts::Siblings), [1, 2]);
        assert_eq!(at(900, Conflicts::Siblings), [2]);
        assert_eq!(at(999, Conflicts::LastWriteWins), [2]);
        assert!(at(1000, Conflicts::LastWriteWins).is_empty());
    }
}
