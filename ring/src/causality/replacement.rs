//! Lets a write that replaces a large value do without reading it.
//!
//! The engine stores the *head* of such an object beside its position: the same object with an empty
//! value. Applying a write to it gives the same bytes as with the whole object, if the write leaves
//! nothing of the value. A [`Replacement`] knows whether that is so.
//!
//! Invariant: no object that has the sibling of a head is stored, or sent as if it were whole.

use coronet_probe::{Bug, seeded};

use super::context::CausalContext;
use super::data_types::conversion::Origin;
use super::merge::is_replaced_by;
use super::object::{ObjectRef, Token};
use super::update::{Change, WriteKind, find_earlier_attempt};

/// The head of a stored object with one plain value. A number has none, because its deletion must
/// also end a counter that it has become elsewhere.
pub fn cut_head(stored: &[u8]) -> Option<Vec<u8>> {
    let object = ObjectRef::decode(stored).ok()?;
    object
        .find_only_sibling()
        .filter(|only| !only.typed && !only.tombstone && Origin::of(only).is_none())?;
    object.without_value()
}

/// The object from which a new one was made, and which a merge of the two would replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Base {
    /// Its [hash](ObjectRef::hash_head).
    pub head: u64,
    /// What it adds to the sums of its leaf, if a replica with that head need not read it.
    pub sum: Option<u64>,
}

/// What a write or a merge supersedes, apart from its value.
#[derive(Debug)]
pub enum Replacement {
    Write {
        /// `None` if the write also supersedes what its client has not seen.
        seen: Option<CausalContext>,
        token: Option<Token>,
    },
    /// The incoming object, without its value.
    Merge(Vec<u8>),
}

impl Replacement {
    /// `None` if the write needs the old value in any case.
    pub fn of_change(change: &Change<'_>) -> Option<Replacement> {
        if change.kind != WriteKind::Plain || change.context.is_some_and(CausalContext::is_typed) {
            return None;
        }
        let seen = if change.can_replace_unseen() { None } else { Some(change.context?.clone()) };
        Some(Replacement::Write { seen, token: change.token.copied() })
    }

    pub fn of_merge(incoming: &[u8]) -> Option<Replacement> {
        ObjectRef::decode(incoming).ok()?.without_value().map(Replacement::Merge)
    }

    /// Whether `head` can stand for its object.
    pub fn can_use(&self, head: &[u8]) -> bool {
        let Ok(head) = ObjectRef::decode(head) else { return false };
        match self {
            Replacement::Write { seen, token } => {
                // A repeated write stores the object again as it is.
                let change = Change { token: token.as_ref(), ..Change::default() };
                let is_seen =
                    |seen: &CausalContext| head.siblings().all(|old| seen.contains(old.dot));
                (seen.as_ref().is_none_or(is_seen) || seeded(Bug::HeadOutlastsWrite))
                    && find_earlier_attempt(&head, &head.superseded(), &change).is_none()
            }
            Replacement::Merge(incoming) => {
                ObjectRef::decode(incoming).is_ok_and(|incoming| is_replaced_by(&head, &incoming))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::causality::merge::merge;
    use crate::causality::update::{Attempt, apply};
    use crate::test_objects::{build_put, create_object};
    use crate::{Actor, Dot, Hlc};

    /// Two replicas take random writes and exchange their objects. Returns how often a head stood
    /// for the object of a write and of a merge, and how often that changed the result.
    fn compare_heads_with_objects() -> ([usize; 2], usize) {
        let mut copies: [Option<Vec<u8>>; 2] = [None, None];
        let mut contexts = vec![CausalContext::default()];
        let (mut used, mut differences, mut now) = ([0, 0], 0, 1 << 50);
        for step in 0..20_000_u64 {
            let draw = |salt: u64, limit| xxh3_64(&(step << 8 | salt).to_le_bytes()) % limit;
            now += [1, 5000, 30_000_000][draw(0, 3) as usize];
            let at = draw(1, 2) as usize;
            let head = copies[at].as_deref().and_then(cut_head);
            let (mut whole, mut short) = (Vec::new(), Vec::new());
            if let Some(incoming) = copies[1 - at].as_deref().filter(|_| draw(2, 2) == 0) {
                let outcome = merge(copies[at].as_deref(), incoming, &mut whole);
                let replacement = Replacement::of_merge(incoming);
                if let Some(head) =
                    head.filter(|head| replacement.is_some_and(|it| it.can_use(head)))
                {
                    used[1] += 1;
                    let is_same =
                        merge(Some(&head), incoming, &mut short) == outcome && short == whole;
                    differences += usize::from(!is_same);
                }
            } else {
                let (token, value) = ([(step / 2 + draw(3, 3)) as u8; 16], format!("v{step}"));
                let seen = contexts.len().saturating_sub(1 + draw(4, 2) as usize);
                let change = Change {
                    value: (draw(5, 8) > 0).then_some(value.as_bytes()),
                    context: (draw(6, 3) > 0).then_some(&contexts[seen]),
                    token: (draw(8, 4) > 0).then_some(&token),
                    attempt: Some(Attempt {
                        first: now - draw(9, 3_000_000),
                        now,
                        stable_point: 0,
                    }),
                    ttl: (draw(10, 4) == 0).then_some(Duration::from_secs(40)),
                    ..Change::default()
                        .with_replace(draw(7, 3) == 0)
                        .with_if_unchanged(draw(11, 8) == 0)
                };
                let (dot, time) = (Dot::new(Actor(1 + at as u64), step), Hlc::from_micros(now));
                let applied = apply(copies[at].as_deref(), &change, dot, time, &mut whole);
                let replacement = Replacement::of_change(&change);
                if let Some(head) =
                    head.filter(|head| replacement.is_some_and(|it| it.can_use(head)))
                {
                    used[0] += 1;
                    let is_same = apply(Some(&head), &change, dot, time, &mut short) == applied
                        && short == whole;
                    differences += usize::from(!is_same);
                }
            }
            if !whole.is_empty() {
                contexts.push(ObjectRef::decode(&whole).unwrap().context());
                copies[at] = Some(whole);
            }
        }
        (used, differences)
    }

    #[test]
    fn number_has_no_head() {
        for (value, has_head) in [(&b"42"[..], false), (b"42 apples", true)] {
            let object = create_object(&build_put(value));
            assert_eq!(cut_head(&object).is_some(), has_head);
        }
    }

    #[test]
    fn accepted_head_gives_the_same_result_as_its_object() {
        let (used, differences) = compare_heads_with_objects();
        assert!(used.iter().all(|count| *count > 500), "{used:?}");
        assert_eq!(differences, 0);
    }

    #[cfg(debug_assertions)]
    #[test]
    fn head_of_a_value_that_stays_changes_the_result() {
        let _watch = coronet_probe::Watch::start(Some(Bug::HeadOutlastsWrite));
        assert!(compare_heads_with_objects().1 > 0);
    }
}
