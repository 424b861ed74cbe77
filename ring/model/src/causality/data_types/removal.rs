//! What a removal may take: exactly what its client has read, or without a context what is earlier.

use super::conversion::START_PATH;
use super::mutation::{Mutation, MutationOp};
use super::path::{Targets, list_targets};
use super::state::{Content, Entry, TypedState};
use crate::causality::context::MAX_VECTOR_ENTRIES;
use crate::causality::update::{Change, ChangeError};
use crate::{CausalContext, Hlc, ObjectRef, VersionVector};

/// Whether the write may remove increments that its client has read and this copy lacks. To deduct
/// them from a share it needs their amounts, which other replicas have.
#[inline]
pub fn can_lack_read_increments(
    stored: Option<&[u8]>,
    change: &Change<'_>,
    wall_micros: u64,
) -> bool {
    let Some(context) = change.context.filter(|context| context.is_typed()) else { return false };
    let can_remove_counter = change.value.is_none_or(|bytes| {
        change.kind.is_mutation()
            && Mutation::decode(bytes).is_ok_and(|it| matches!(it.op, MutationOp::RemoveFields(_)))
    });
    can_remove_counter
        && stored.map_or(Ok(ObjectRef::default()), ObjectRef::decode).is_ok_and(|stored| {
            !stored.vector().covers(context.vector())
                || stored.values().any(|old| old.expiry.has_passed(wall_micros / 1000))
        })
}

/// A deletion removes the empty prefix, which all entries have.
pub(super) fn list_write_targets(mutation: Option<&Mutation>) -> Targets<'_> {
    mutation.map_or_else(|| [(Vec::new(), &[][..])].into(), list_targets)
}

/// Whether a removal has left something that may be older than it. `removal`: its encoded mutation,
/// empty for a deletion. Only entries with a receipt have a time.
pub(crate) fn has_earlier_targets(
    object: &ObjectRef<'_>,
    removal: &[u8],
    applied: Hlc,
    wall_micros: u64,
) -> Result<bool, ChangeError> {
    let now = wall_micros / 1000;
    let mutation = (!removal.is_empty()).then(|| Mutation::decode(removal)).transpose()?;
    let targets = list_write_targets(mutation.as_ref());
    let state = TypedState::load(object, now)?;
    let plain = object.values().filter(|it| !it.typed && !it.expiry.has_passed(now));
    let mut entries = targets.keys().flat_map(|prefix| state.list_visible(prefix));
    // The receipt of a counter's start has the time of the conversion.
    let number = state.origin.filter(|_| state.has_value(START_PATH));
    let mut plain_times = plain.map(|value| value.hlc).chain(number.map(|origin| origin.hlc));
    Ok((mutation.is_none() && plain_times.any(|time| time < applied))
        || entries
            .any(|(key, _)| state.receipts.by_dot.get(&key.dot).is_none_or(|it| it.hlc < applied)))
}

/// The writes that the client has read; `None` if the state cannot separate them from later ones.
pub(super) fn find_read_writes<'a>(
    stored: &ObjectRef<'_>,
    state: &TypedState<'a>,
    context: &CausalContext,
    targets: &'a Targets<'a>,
) -> Option<VersionVector> {
    let mut read = context.vector().clone();
    let mut is_trimmed = read.len() == MAX_VECTOR_ENTRIES;
    if is_trimmed {
        let vector = stored.vector();
        if !vector.covers(&read) {
            return None;
        }
        if stored.siblings().all(|sibling| context.contains(sibling.dot)) {
            read = vector;
            is_trimmed = false;
        }
    }
    let combined_at = state.consolidation.as_ref().and_then(|it| it.combined_at);
    let is_ambiguous = |(key, content): Entry<'_>| {
        let last_read = read.get(key.dot.actor);
        last_read < key.dot.counter
            && (matches!(content, Content::Share { since, .. } if since <= last_read)
                || Some(key.dot) == combined_at
                || (is_trimmed && last_read == 0))
    };
    let is_exact = !targets.keys().flat_map(|prefix| state.list_entries(prefix)).any(is_ambiguous);
    is_exact.then_some(read)
}
