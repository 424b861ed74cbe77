//! Writes an object from a backup: its siblings retain timestamp and expiry, but get new actors.
//!
//! The cluster may have seen the old dots, and superseded or collected them. So the client hashes
//! each actor with a random number of its run, and the issuing replica with the actors that the
//! client has read. A repeated request gets the same dots on every replica; others get new ones.

use coronet_probe::{Bug, seeded};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::context::CausalContext;
use super::dot::Dot;
use super::merge::{MergeOutcome, merge};
use super::object::{self, Object, ObjectError, ObjectRef, SiblingRef};
use super::resolve::{Conflicts, select_visible};
use super::superseded::SupersededWrites;
use super::update::{AppliedChange, Change, ChangeError, check_age};
use crate::data_types::rename_actors;
use crate::{Actor, Hlc};

/// Encodes a part again with actors that no other run of a restore uses.
pub fn bind_to_run(part: &[u8], run_id: u64) -> Result<Vec<u8>, ObjectError> {
    let mut bytes = Vec::new();
    rename_object(&ObjectRef::decode(part)?, run_id)?.encode(&mut bytes)?;
    Ok(bytes)
}

/// Moves all timestamps in the parts of one object forward by the same amount, so that the newest
/// is at least `floor`.
pub fn advance_parts(parts: &[Vec<u8>], floor: Hlc) -> Result<Vec<Vec<u8>>, ObjectError> {
    let parts: Vec<_> =
        parts.iter().map(|part| ObjectRef::decode(part)).collect::<Result<_, _>>()?;
    let newest = parts.iter().flat_map(|part| part.siblings()).map(|sibling| sibling.hlc).max();
    let step = floor.0.saturating_sub(newest.unwrap_or(floor).0);
    let advanced = parts.iter().map(|part| {
        let siblings = part.siblings().map(|old| SiblingRef { hlc: Hlc(old.hlc.0 + step), ..old });
        encode_part(&part.context(), &siblings.collect::<Vec<_>>())
    });
    advanced.collect()
}

/// Encodes what readers need of an object. Plain siblings that together exceed `max_bytes` become
/// one part each. They share one actor, by which a part recognizes the others.
pub fn encode_parts(
    object: &ObjectRef<'_>,
    conflicts: Conflicts,
    max_bytes: usize,
) -> Result<Vec<Vec<u8>>, ObjectError> {
    let mut siblings = select_siblings(object, conflicts);
    if siblings.iter().any(|sibling| sibling.typed) {
        return Ok(vec![encode_part(&object.context(), &siblings)?]);
    }
    let mut context = CausalContext::default();
    siblings.iter().for_each(|sibling| context.observe_through(sibling.dot));
    let whole = encode_part(&context, &siblings)?;
    if whole.len() <= max_bytes || siblings.len() == 1 {
        return Ok(vec![whole]);
    }
    // After an interruption the key must not look deleted.
    siblings.sort_by_key(|sibling| sibling.tombstone);
    let actor = Actor(xxh3_64_with_seed(&whole, 0));
    let parts = (1..).zip(siblings).map(|(counter, sibling)| {
        let sibling = SiblingRef { dot: Dot::new(actor, counter), ..sibling };
        let mut context = CausalContext::default();
        context.observe(sibling.dot);
        encode_part(&context, &[sibling])
    });
    parts.collect()
}

/// Drops tokens, which the cluster may remember as superseded, and the siblings that they hide.
fn select_siblings<'a>(object: &ObjectRef<'a>, conflicts: Conflicts) -> Vec<SiblingRef<'a>> {
    let visible: Vec<Dot> = select_visible(object, conflicts, 0).map(|value| value.dot).collect();
    // A read that requests last write wins needs the tombstones.
    let has_tombstones = conflicts == Conflicts::Siblings;
    let selected = object.siblings().filter(|sibling| {
        sibling.typed
            || visible.contains(&sibling.dot)
            || (has_tombstones && sibling.tombstone && !sibling.repeated)
    });
    selected.map(|sibling| SiblingRef { token: None, repeated: false, ..sibling }).collect()
}

fn encode_part(
    context: &CausalContext,
    siblings: &[SiblingRef<'_>],
) -> Result<Vec<u8>, ObjectError> {
    let mut bytes = Vec::new();
    object::encode(context, siblings, &SupersededWrites::default(), &mut bytes)?;
    Ok(bytes)
}

/// Applies a write whose value is one of the [parts](encode_parts), and appends the new object to
/// `into`. Refuses it if this replica has a write that the client has not read.
pub fn apply(
    stored_bytes: Option<&[u8]>,
    change: &Change<'_>,
    into: &mut Vec<u8>,
) -> Result<AppliedChange, ChangeError> {
    let stored = stored_bytes.map_or(Ok(ObjectRef::default()), ObjectRef::decode)?;
    let seen = change.context.cloned().unwrap_or_default();
    let part = ObjectRef::decode(change.value.unwrap_or_default())?;
    // The salt ignores counters, so that many keys share few actors.
    let actors = seen.vector().entries().iter().chain(seen.dots()).map(|dot| dot.actor);
    let mut restored = rename_object(&part, actors.fold(0, hash_actor))?;
    let mut unseen = stored.siblings().filter(|old| !seen.contains(old.dot));
    if unseen.any(|old| restored.context.highest(old.dot.actor) == 0) {
        return Err(ChangeError::Changed);
    }
    check_age(&stored, &stored.superseded(), change)?;
    restored.context.merge(&seen);
    let mut incoming = Vec::new();
    restored.encode(&mut incoming)?;
    let is_retry = merge(stored_bytes, &incoming, into)? == MergeOutcome::Unchanged;
    if is_retry {
        into.extend_from_slice(stored_bytes.unwrap_or_default());
    }
    let siblings = restored.siblings.len();
    Ok(AppliedChange {
        context: seen,
        hlc: part.latest_hlc(),
        is_retry,
        dot: None,
        siblings,
        result: None,
    })
}

fn hash_actor(salt: u64, actor: Actor) -> u64 {
    xxh3_64_with_seed(&actor.0.to_le_bytes(), salt)
}

fn rename_object(part: &ObjectRef<'_>, salt: u64) -> Result<Object, ObjectError> {
    let rename = |actor| match seeded(Bug::RestoreKeepsDots) {
        true => actor,
        false => Actor(hash_actor(salt, actor)),
    };
    let rename_dot = |dot: Dot| Dot { actor: rename(dot.actor), ..dot };
    let mut renamed = Object::default();
    part.vector_entries().for_each(|entry| renamed.context.observe_through(rename_dot(entry)));
    part.dot_entries().for_each(|dot| renamed.context.observe(rename_dot(dot)));
    for sibling in part.siblings() {
        let mut sibling = SiblingRef { dot: rename_dot(sibling.dot), ..sibling }.to_owned();
        if sibling.typed {
            sibling.value = rename_actors(&sibling.value, rename)?;
        }
        renamed.context.observe(sibling.dot);
        renamed.siblings.push(sibling);
    }
    renamed.siblings.sort_by_key(|sibling| sibling.dot);
    renamed.siblings.dedup_by_key(|sibling| sibling.dot);
    Ok(renamed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge_all;
    use crate::test_objects::write_object;

    fn write_value(stored: Option<&[u8]>, value: Option<&[u8]>) -> Vec<u8> {
        write_object(stored, &Change { value, ..Change::default() }, Dot::new(Actor(1), 0), Hlc(5))
    }

    /// The parts of an object with the siblings `a` and `b`, and its tombstone.
    fn build_backup(max_bytes: usize) -> (Vec<Vec<u8>>, Vec<u8>) {
        let object = write_value(Some(&write_value(None, Some(b"a"))), Some(b"b"));
        let decoded = ObjectRef::decode(&object).unwrap();
        let parts = encode_parts(&decoded, Conflicts::Siblings, max_bytes).unwrap();
        (parts, write_value(Some(&object), None))
    }

    fn restore_part(
        stored: Option<&[u8]>,
        read: Option<&[u8]>,
        part: &[u8],
    ) -> Result<Vec<u8>, ChangeError> {
        let context = read.map(|read| ObjectRef::decode(read).unwrap().context());
        let change = Change { value: Some(part), context: context.as_ref(), ..Change::default() };
        let mut object = Vec::new();
        apply(stored, &change, &mut object).map(|_| object)
    }

    fn assert_restored(object: &[u8]) {
        let siblings = ObjectRef::decode(object).unwrap().siblings();
        let found: Vec<_> = siblings.map(|sibling| (sibling.hlc.0, sibling.value)).collect();
        assert_eq!(found, [(5, &b"a"[..]), (6, b"b")]);
    }

    #[test]
    fn restore_supersedes_a_deletion_only_if_it_has_read_it() {
        let (parts, mut deleted) = build_backup(usize::MAX);
        for _ in 0..3 {
            assert_eq!(restore_part(Some(&deleted), None, &parts[0]), Err(ChangeError::Changed));
            let restored = restore_part(Some(&deleted), Some(&deleted), &parts[0]).unwrap();
            assert_restored(&restored);
            deleted = write_value(Some(&restored), None);
        }
    }

    #[test]
    fn repeated_request_changes_nothing() {
        let (parts, _) = build_backup(usize::MAX);
        let first = restore_part(None, None, &parts[0]).unwrap();
        assert_eq!(restore_part(Some(&first), None, &parts[0]).unwrap(), first);
    }

    #[test]
    fn tombstone_of_an_earlier_run_does_not_delete_the_values() {
        let (parts, _) = build_backup(usize::MAX);
        let run = |id| restore_part(None, None, &bind_to_run(&parts[0], id).unwrap()).unwrap();
        let deleted = write_value(Some(&run(1)), None);
        let merged = merge_all([&deleted[..], &run(2)]).unwrap().unwrap();
        assert_eq!(ObjectRef::decode(&merged).unwrap().values().count(), 2);
    }

    #[test]
    fn parts_on_one_replica_or_on_two_restore_all_siblings() {
        let (parts, _) = build_backup(1);
        let first = restore_part(None, None, &parts[0]).unwrap();
        assert_restored(&restore_part(Some(&first), None, &parts[1]).unwrap());
        let second = restore_part(None, None, &parts[1]).unwrap();
        assert_restored(&merge_all([&first[..], &second]).unwrap().unwrap());
    }
}
