//! Decides which new objects travel and are logged as their difference from the stored one (decision 0081).

use coronet_lsm::encode_difference;
use coronet_ring::ObjectRef;

/// A shorter plain value fits the page of the WAL that its commit takes anyway.
const MIN_PATCHED_BYTES: usize = 4 << 10;
/// A smaller saving is not worth the extra round trip to a replica that lacks the base.
const MIN_SAVED_BYTES: usize = 1 << 10;
/// Likewise for the steps of a round. Most values in simulations are short.
const MIN_STEP_SAVING: usize = if cfg!(debug_assertions) { 32 } else { MIN_SAVED_BYTES };

/// Whether a value of the new object begins with a large stored one, as after a touch or an APPEND.
#[inline(always)]
pub(super) fn has_stored_value(new: &[u8], stored: &ObjectRef<'_>) -> bool {
    new.len() >= MIN_PATCHED_BYTES && compare_values(new, stored)
}

#[inline(never)]
fn compare_values(new: &[u8], stored: &ObjectRef<'_>) -> bool {
    // A patch at most doubles its base.
    let min_bytes = MIN_PATCHED_BYTES.max(new.len() / 2);
    let Ok(new) = ObjectRef::skim(new) else { return false };
    let old = stored.siblings().find(|old| !old.typed && old.value.len() >= min_bytes);
    old.is_some_and(|old| new.siblings().any(|it| it.value.starts_with(old.value)))
}

/// The delta of a plain mutation, which leaves most of the stored object unchanged.
pub(super) fn encode_delta(stored: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    encode_saving(stored, new, MIN_SAVED_BYTES)
}

/// For the steps of a round. Spends no search on an object that is unlikely to resemble the stored one.
#[inline]
pub(super) fn find_difference(stored: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    (stored.len().min(new.len()) >= MIN_STEP_SAVING).then_some(())?;
    let old = ObjectRef::skim(stored).ok()?;
    let is_typed = old.has_typed_sibling() && ObjectRef::skim(new).ok()?.has_typed_sibling();
    (is_typed || has_stored_value(new, &old))
        .then(|| encode_saving(stored, new, MIN_STEP_SAVING))?
}

fn encode_saving(stored: &[u8], new: &[u8], min_saving: usize) -> Option<Vec<u8>> {
    let difference = (stored.len() >= min_saving).then(|| encode_difference(stored, new));
    difference.filter(|it| it.len() + min_saving <= new.len())
}
