//! What an object stores only to reject ghosts, and what is left without it.

use std::collections::BTreeSet;

use super::retired::to_settled_mark;
use crate::causality::context::CausalContext;
use crate::causality::dot::Dot;
use crate::causality::expiry::Expiry;
use crate::causality::object::{self, ObjectError, ObjectRef};
use crate::causality::superseded::SupersededWrites;
use crate::{Actor, data_types};

/// Most context entries without a sibling that an object retains. Exceeds the usual N, so
/// that only retired actors cause a rewrite.
const MAX_IDLE_ENTRIES: usize = 8;

/// Whether the object is deleted, has more than 8 retired actors, or would outlive its expiring
/// values because they superseded one that never expires.
#[inline]
pub fn has_garbage(object: &ObjectRef<'_>) -> bool {
    if object.find_lasting_dot().is_some() {
        return has_retired_actors(object);
    }
    let expires = object.siblings().all(|sibling| sibling.expiry != Expiry::NEVER);
    object.is_deleted()
        || has_retired_actors(object)
        || (expires && object.expiry() == Expiry::NEVER)
}

#[inline]
fn has_retired_actors(object: &ObjectRef<'_>) -> bool {
    object.count_context_entries() > MAX_IDLE_ENTRIES && has_idle_entries(object)
}

fn has_idle_entries(object: &ObjectRef<'_>) -> bool {
    let active = collect_active_actors(object);
    let idle = list_context_entries(object).filter(|entry| !active.contains(&entry.actor));
    idle.count() > MAX_IDLE_ENTRIES || data_types::find_unsettled_step(object).is_some()
}

fn list_context_entries(object: &ObjectRef<'_>) -> impl Iterator<Item = Dot> {
    object.vector_entries().chain(object.dot_entries())
}

/// Includes actors with a part in a typed value: the context of a removal must cover their dots.
pub(crate) fn collect_active_actors(object: &ObjectRef<'_>) -> BTreeSet<Actor> {
    let mut actors = data_types::collect_actors(object);
    actors.extend(object.siblings().map(|sibling| sibling.dot.actor));
    actors
}

/// Encodes the object without its garbage; `None` if nothing is left. Readers see no difference.
pub fn strip_garbage(object: &ObjectRef<'_>) -> Result<Option<Vec<u8>>, ObjectError> {
    if object.is_deleted() {
        return Ok(None);
    }
    let active = collect_active_actors(object);
    let vector = object.vector_entries().filter(|entry| active.contains(&entry.actor));
    let mut context = CausalContext::new(vector.collect());
    let dots = object.dot_entries().filter(|dot| active.contains(&dot.actor));
    dots.for_each(|dot| context.observe(dot));
    if let Some(step) = data_types::find_unsettled_step(object) {
        context.observe_through(to_settled_mark(step));
    }
    let siblings: Vec<_> = object.siblings().collect();
    let mut stripped = Vec::new();
    object::encode(&context, &siblings, &SupersededWrites::default(), &mut stripped)?;
    Ok(Some(stripped))
}

/// Like [`drop_ghosts`], but the context no longer covers the dots either. So a merge deletes no
/// such sibling on a replica that has it, and brings it back from there.
pub fn forget_siblings(
    object: &ObjectRef<'_>,
    dots: &[Dot],
) -> Result<Option<Vec<u8>>, ObjectError> {
    let siblings: Vec<_> =
        object.siblings().filter(|sibling| !dots.contains(&sibling.dot)).collect();
    if siblings.is_empty() {
        return Ok(None);
    }
    let lower_entry = |entry: Dot| {
        let of_actor = dots.iter().filter(|dot| dot.actor == entry.actor);
        let below = of_actor.map(|dot| dot.counter.saturating_sub(1));
        Dot::new(entry.actor, below.fold(entry.counter, u64::min))
    };
    let vector = object.vector_entries().map(lower_entry).filter(|entry| entry.counter > 0);
    let mut context = CausalContext::new(vector.collect());
    let singles = object.dot_entries().chain(siblings.iter().map(|sibling| sibling.dot));
    singles.filter(|dot| !dots.contains(dot)).for_each(|dot| context.observe(dot));
    let mut left = Vec::new();
    object::encode(&context, &siblings, &object.superseded(), &mut left)?;
    Ok(Some(left))
}

/// Encodes the object without the siblings with these dots; `None` if none is left.
pub fn drop_ghosts(object: &ObjectRef<'_>, ghosts: &[Dot]) -> Result<Option<Vec<u8>>, ObjectError> {
    let siblings: Vec<_> =
        object.siblings().filter(|sibling| !ghosts.contains(&sibling.dot)).collect();
    if siblings.is_empty() {
        return Ok(None);
    }
    let mut left = Vec::new();
    object::encode(&object.context(), &siblings, &object.superseded(), &mut left)?;
    Ok(Some(left))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causality::hlc::Hlc;
    use crate::causality::rules::WriteRules;
    use crate::causality::tests::{decode_object, write_object};
    use crate::causality::update::Change;
    use crate::{Actor, Conflicts, merge_all, select_visible};

    const PUT: Change<'_> = Change {
        kind: crate::causality::update::WriteKind::Plain,
        value: Some(b"v"),
        context: None,
        token: None,
        attempt: None,
        ttl: None,
        rules: WriteRules { replace: true, expiry: None, if_unchanged: false },
    };

    /// Applies each change under an actor of its own; the nth one gets the timestamp n.
    fn apply_all(changes: &[Change<'_>]) -> Vec<u8> {
        let mut stored: Option<Vec<u8>> = None;
        for (n, change) in (1..).zip(changes) {
            stored = Some(write_object(stored.as_deref(), change, Dot::new(Actor(n), 0), Hlc(n)));
        }
        stored.unwrap()
    }

    #[test]
    fn retired_actors_are_garbage_beyond_the_limit() {
        assert!(!has_garbage(&decode_object(&apply_all(&[PUT; MAX_IDLE_ENTRIES + 1]))));
        let stored = apply_all(&[PUT; MAX_IDLE_ENTRIES + 2]);
        assert!(has_garbage(&decode_object(&stored)));
        let stripped = strip_garbage(&decode_object(&stored)).unwrap().unwrap();
        assert_eq!(decode_object(&stripped).vector().len(), 1);
    }

    #[test]
    fn stripped_object_expires_with_its_value() {
        let expiring = PUT.with_expiry(Some(Expiry(5)));
        assert!(!has_garbage(&decode_object(&apply_all(&[expiring]))));
        let stored = apply_all(&[PUT, expiring]);
        assert!(has_garbage(&decode_object(&stored)));
        let stripped = strip_garbage(&decode_object(&stored)).unwrap().unwrap();
        assert_eq!(decode_object(&stripped).expiry(), Expiry(5));
    }

    #[test]
    fn dropped_ghost_leaves_its_concurrent_sibling() {
        let own = apply_all(&[PUT, PUT.with_replace(false)]);
        let dots: Vec<_> = decode_object(&own).siblings().map(|sibling| sibling.dot).collect();
        let left = drop_ghosts(&decode_object(&own), &dots[..1]).unwrap().unwrap();
        assert!(decode_object(&left).siblings().map(|sibling| sibling.dot).eq([dots[1]]));
        assert_eq!(drop_ghosts(&decode_object(&own), &dots), Ok(None));
    }

    #[test]
    fn forgotten_sibling_survives_on_another_replica() {
        let first = apply_all(&[PUT]);
        for actor in [1, 2].map(Actor) {
            let change = PUT.with_replace(false);
            let both = write_object(Some(&first), &change, Dot::new(actor, 5), Hlc(2));
            let old = [decode_object(&first).siblings().next().unwrap().dot];
            let left = forget_siblings(&decode_object(&both), &old).unwrap().unwrap();
            assert!(decode_object(&left).siblings().map(|sibling| sibling.hlc).eq([Hlc(2)]));
            let merged = merge_all([&left[..], &first]).unwrap().unwrap();
            assert_eq!(decode_object(&merged).siblings().count(), 2);
        }
    }

    fn generate_change() -> impl Strategy<Value = Change<'static>> {
        any::<[bool; 3]>().prop_map(|[is_put, replace, expires]| Change {
            value: PUT.value.filter(|_| is_put),
            ..PUT.with_replace(replace).with_expiry(expires.then_some(Expiry(5)))
        })
    }

    proptest! {
        #[test]
        fn stripped_object_reads_and_merges_like_the_original(
            changes in prop::collection::vec(generate_change(), 1..16),
        ) {
            let stored = apply_all(&changes);
            let stripped = strip_garbage(&decode_object(&stored)).unwrap();
            let left = stripped.as_deref().map(decode_object);
            prop_assert!(left.is_none_or(|left| !has_garbage(&left)));
            for conflicts in [Conflicts::Siblings, Conflicts::LastWriteWins] {
                let before = select_visible(&decode_object(&stored), conflicts, 0);
                prop_assert!(before.eq(select_visible(&left.unwrap_or_default(), conflicts, 0)));
            }
            let copies = stripped.as_deref().into_iter().chain([&stored[..]]);
            prop_assert_eq!(merge_all(copies).unwrap(), Some(stored.clone()));
        }
    }
}
