//! Merges two copies of a key's object, as encoded bytes.
//!
//! The result is the least upper bound: merging is commutative, associative and idempotent, so
//! replicas that have seen the same writes hold the same bytes. A sibling survives if both copies
//! hold it, or if the copy without it has not seen its dot; otherwise it was superseded there. If a
//! copy knows that the sibling's write was superseded under another dot, the sibling stays, marked
//! as repeated, see [`superseded`](super::superseded).
//!
//! A merge drops no sibling by size or age and ignores the limit on client writes: refusing one
//! would lose acknowledged writes. Once a token has been forgotten, a repeated write may be marked
//! in one order of merges and not in another; the next merge of the results marks it.

use std::borrow::Cow;
use std::cmp::Ordering;

use coronet_probe::{Bug, Mark, mark, seeded};

use super::object::{self, ObjectError, ObjectRef, SiblingList, SiblingRef};
use super::superseded::SupersededWrites;
use crate::CausalContext;
use crate::data_types::conversion::{encode_deletion, is_plain_deletion, revise_counter};

/// The result of a merge, from the local copy's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The local copy already covers the incoming one; nothing to store.
    Unchanged,
    /// The incoming object covers the local copy; store it as it is.
    Replaced,
    /// Each copy had writes that the other lacked; store the merged object.
    Combined,
}

/// Merges `incoming` into `local`. Appends the object to store, unless nothing changes.
pub fn merge(
    local: Option<&[u8]>,
    incoming: &[u8],
    into: &mut Vec<u8>,
) -> Result<MergeOutcome, ObjectError> {
    let theirs = ObjectRef::decode(incoming)?;
    let ours = local.map(ObjectRef::decode).transpose()?;
    let outcome = merge_decoded(ours.as_ref(), &theirs, into)?;
    if outcome == MergeOutcome::Replaced {
        into.extend_from_slice(incoming);
    }
    Ok(outcome)
}

/// Like [`merge`], but appends only a [combined](MergeOutcome::Combined) object: the caller has the
/// other two.
pub fn merge_decoded(
    ours: Option<&ObjectRef<'_>>,
    theirs: &ObjectRef<'_>,
    into: &mut Vec<u8>,
) -> Result<MergeOutcome, ObjectError> {
    let incoming = theirs.as_bytes();
    let Some(ours) = ours.filter(|ours| !is_replaced_by(ours, theirs)) else {
        return Ok(MergeOutcome::Replaced);
    };
    let local = ours.as_bytes();
    if local == incoming {
        return Ok(MergeOutcome::Unchanged);
    }
    let start = into.len();
    merge_objects(ours, theirs, into)?;
    if into[start..] == *local {
        into.truncate(start);
        return Ok(MergeOutcome::Unchanged);
    }
    if into[start..] == *incoming {
        into.truncate(start);
        return Ok(MergeOutcome::Replaced);
    }
    mark(Mark::CopiesMerged);
    Ok(MergeOutcome::Combined)
}

/// Merges any number of copies of one key; `None` if there are none.
pub fn merge_all<'a>(
    copies: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Option<Vec<u8>>, ObjectError> {
    let mut merged: Option<Cow<'a, [u8]>> = None;
    for copy in copies {
        if merged.as_deref() == Some(copy) {
            continue;
        }
        let ours = merged.as_deref().map(ObjectRef::skim).transpose()?;
        let mut combined = Vec::new();
        match merge_decoded(ours.as_ref(), &ObjectRef::decode(copy)?, &mut combined)? {
            MergeOutcome::Unchanged => {}
            MergeOutcome::Replaced => merged = Some(copy.into()),
            MergeOutcome::Combined => merged = Some(combined.into()),
        }
    }
    Ok(merged.map(Cow::into_owned))
}

/// Whether `theirs` is one new write that knows all of `ours`, so that a merge would only encode it
/// again. Most merges are of this kind.
pub fn is_replaced_by(ours: &ObjectRef<'_>, theirs: &ObjectRef<'_>) -> bool {
    let Some(new) = theirs.find_only_sibling() else { return false };
    let mut their_entries = theirs.vector_entries();
    let is_covered = ours.vector_entries().all(|own| {
        let other = their_entries.find(|other| other.actor == own.actor);
        other.is_some_and(|other| other.counter >= own.counter)
    });
    if !is_covered
        || ours.dot_entries().next().is_some()
        || ours.highest(new.dot.actor) >= new.dot.counter
        || seeded(Bug::MergeKeepsReplaced)
    {
        return false;
    }
    let known = theirs.superseded();
    let mut superseded = ours.superseded();
    superseded.merge(&known);
    ours.siblings().for_each(|old| superseded.add_dropped(&old));
    let mut siblings = [new];
    superseded.mark_repeated(&mut siblings);
    superseded.prune_tokens(&siblings);
    siblings[0].repeated == new.repeated && superseded == known
}

/// Walks the siblings of both copies in the order of their dots and appends the merged object.
fn merge_objects(
    ours: &ObjectRef<'_>,
    theirs: &ObjectRef<'_>,
    into: &mut Vec<u8>,
) -> Result<(), ObjectError> {
    let copies = [ours, theirs];
    let our_context = ours.context();
    let their_context = theirs.context();
    let mut superseded = ours.superseded();
    superseded.merge(&theirs.superseded());
    let mut siblings = SiblingList::new();
    let (mut ours, mut theirs) = (ours.siblings(), theirs.siblings());
    loop {
        let pair = match ours.peek_dot().zip(theirs.peek_dot()).map(|(own, other)| own.cmp(&other))
        {
            Some(Ordering::Less) => (ours.next(), None),
            Some(Ordering::Greater) => (None, theirs.next()),
            Some(Ordering::Equal) | None => (ours.next(), theirs.next()),
        };
        match pair {
            (Some(own), Some(other)) => {
                superseded.outlast(own.expiry.max(other.expiry));
                siblings.push(resolve_same_dot(own, other));
            }
            (Some(own), None) if !their_context.contains(own.dot) => siblings.push(own),
            (Some(own), None) if seeded(Bug::MergeKeepsReplaced) => siblings.push(own),
            (None, Some(other)) if !our_context.contains(other.dot) => siblings.push(other),
            (Some(old), None) | (None, Some(old)) => superseded.add_dropped(&old),
            (None, None) => break,
        }
    }
    if siblings.len() > 1 && seeded(Bug::MergeDropsSibling) {
        siblings.pop();
    }
    let mut context = our_context;
    context.merge(&their_context);
    superseded.mark_repeated(&mut siblings);
    superseded.apply_touches(&mut siblings);
    if siblings.iter().any(|it| it.typed) && siblings.iter().any(|it| it.tombstone && !it.typed) {
        return encode_converted(copies, &context, &siblings, superseded, into);
    }
    superseded.prune_tokens(&siblings);
    object::encode(&context, &siblings, &superseded, into)
}

#[cold]
fn encode_converted(
    copies: [&ObjectRef<'_>; 2],
    context: &CausalContext,
    siblings: &[SiblingRef<'_>],
    mut superseded: SupersededWrites,
    into: &mut Vec<u8>,
) -> Result<(), ObjectError> {
    let revisions: Vec<_> = siblings.iter().map(|it| revise_counter(it, siblings)).collect();
    let deletions = copies.map(|copy| encode_deletion(copy, siblings));
    let mut siblings = siblings.to_vec();
    for (copy, deletion) in copies.iter().zip(&deletions) {
        let Some(deletion) = deletion else { continue };
        let is_own = |dot| copy.siblings().any(|own| own.dot == dot);
        for tombstone in siblings.iter_mut().filter(|it| is_plain_deletion(it) && is_own(it.dot)) {
            tombstone.value = tombstone.value.max(deletion);
        }
    }
    for (sibling, revision) in siblings.iter_mut().zip(&revisions) {
        if let Some((expiry, state)) = revision {
            superseded.outlast(sibling.expiry);
            (sibling.expiry, sibling.value) = (*expiry, state);
        }
    }
    superseded.prune_tokens(&siblings);
    object::encode(context, &siblings, &superseded, into)
}

/// Both copies hold a sibling with this dot. The two differ after a [touch](super::touch); then
/// every replica must choose the same one.
fn resolve_same_dot<'a>(a: SiblingRef<'a>, b: SiblingRef<'a>) -> SiblingRef<'a> {
    let key = |s: &SiblingRef<'a>| (s.hlc, s.tombstone, s.token, s.expiry, s.value);
    let chosen = if key(&a) >= key(&b) { a } else { b };
    SiblingRef { repeated: a.repeated || b.repeated, ..chosen }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::dot::Dot;
    use crate::causality::expiry::Expiry;
    use crate::causality::hlc::Hlc;
    use crate::causality::object::{Object, Sibling};
    use crate::causality::tests::{build_sibling, encode_object};
    use crate::causality::update::{Change, apply};
    use crate::ids::Actor;

    /// Three replicas write, repeat tokens and merge at random.
    #[test]
    fn shortcut_is_taken_only_where_the_walk_yields_the_incoming_object() {
        let mut copies: [Option<Vec<u8>>; 3] = Default::default();
        let mut shortcuts = 0;
        for step in 0..50_000_u64 {
            let draws = crate::key_hash(&step.to_le_bytes()).to_le_bytes();
            let [to, from] = [draws[0], draws[1]].map(|draw| usize::from(draw % 3));
            let [ours, theirs] =
                [to, from].map(|at| copies[at].as_ref().map(|it| ObjectRef::decode(it).unwrap()));
            let mut next = Vec::new();
            if let (Some(ours), Some(theirs), 80..) = (&ours, &theirs, draws[2]) {
                merge_objects(ours, theirs, &mut next).unwrap();
                if is_replaced_by(ours, theirs) {
                    assert_eq!(next, theirs.as_bytes(), "step {step}");
                    shortcuts += 1;
                }
            } else {
                let context = theirs.map(|read| read.context()).filter(|_| draws[3] < 128);
                let token = u128::from(step / 4).to_le_bytes();
                let change = Change {
                    value: (draws[4] < 200).then_some(b"v"),
                    context: context.as_ref(),
                    token: (draws[5] < 200).then_some(&token),
                    ..Change::default()
                        .with_replace(context.is_none())
                        .with_expiry((draws[6] < 100).then_some(Expiry(1000 + u64::from(draws[7]))))
                };
                let last_dot = Dot::new(Actor(to as u64 + 1), step);
                apply(copies[to].as_deref(), &change, last_dot, Hlc::from_micros(step), &mut next)
                    .unwrap();
                // The fast path relies on this: a write covers the copy that it was applied to.
                let mut merged = Vec::new();
                let new = ObjectRef::decode(&next).unwrap();
                merge_objects(&ours.unwrap_or_default(), &new, &mut merged).unwrap();
                assert!(merged == next || new.len() > 1, "step {step}");
            }
            copies[to] = Some(next);
        }
        assert!(shortcuts > 1000, "{shortcuts}");
    }

    /// An object with one sibling, written with `context`.
    fn build_object(mut context: CausalContext, actor: u64, value: &[u8]) -> Object {
        let dot = Dot::new(Actor(actor), 1);
        context.observe_through(dot);
        let sibling = Sibling { dot, hlc: Hlc(1), ..build_sibling(value) };
        Object { context, siblings: vec![sibling], ..Object::default() }
    }

    #[test]
    fn merge_reports_what_the_local_copy_must_store() {
        let first = build_object(CausalContext::default(), 1, b"a");
        let second = build_object(first.context.clone(), 2, b"b");
        let concurrent = build_object(CausalContext::default(), 3, b"c");
        let first = encode_object(&first);
        let second = encode_object(&second);
        let concurrent = encode_object(&concurrent);
        let run = |local: Option<&[u8]>, incoming: &[u8]| {
            let mut into = Vec::new();
            (merge(local, incoming, &mut into).unwrap(), into)
        };
        assert_eq!(run(None, &first), (MergeOutcome::Replaced, first.clone()));
        assert_eq!(run(Some(&first), &first), (MergeOutcome::Unchanged, Vec::new()));
        assert_eq!(run(Some(&first), &second), (MergeOutcome::Replaced, second.clone()));
        assert_eq!(run(Some(&second), &first), (MergeOutcome::Unchanged, Vec::new()));
        let (merged, combined) = run(Some(&second), &concurrent);
        assert_eq!(merged, MergeOutcome::Combined);
        assert_eq!(Object::decode(&combined).unwrap().siblings.len(), 2);
        assert_eq!(merge_all([]).unwrap(), None);
        assert_eq!(merge_all([&first[..], &concurrent, &second]).unwrap(), Some(combined));
    }

    #[test]
    fn superseded_sibling_does_not_return() {
        let old = build_object(CausalContext::default(), 1, b"a");
        let empty = Object { context: old.context.clone(), ..Object::default() };
        assert_eq!(
            merge(Some(&encode_object(&empty)), &encode_object(&old), &mut Vec::new()),
            Ok(MergeOutcome::Unchanged)
        );
    }

    #[test]
    fn duplicate_dot_resolves_the_same_in_either_order() {
        let one = encode_object(&build_object(CausalContext::default(), 1, b"a"));
        let other = encode_object(&build_object(CausalContext::default(), 1, b"b"));
        let merged = merge_all([&one[..], &other]).unwrap();
        assert_eq!(merged, merge_all([&other[..], &one]).unwrap());
    }
}
