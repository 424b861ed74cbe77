//! Chooses the objects of which the engine logs only the change (decision 0081).

use coronet_lsm::WriteBatch;
use coronet_ring::{Expiry, ObjectRef};

use super::sums::ObjectWrite;

/// A shorter plain value fits the page of the WAL that its commit takes anyway.
const MIN_PATCHED_BYTES: usize = 4 << 10;
/// An original costs a hash and two copies more. The first extension of a shorter value logs it again.
const MIN_ORIGINAL_BYTES: usize = 16 << 10;

/// Whether a value of the new object begins with a large stored one, as after a touch or an APPEND.
#[inline(always)]
pub(in crate::node::shard) fn has_stored_value(new: &[u8], stored: &ObjectRef<'_>) -> bool {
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

/// How to mark the batch of the object; `None` if the engine is to write it like any other.
#[inline(always)]
pub(super) fn choose_mark(
    write: ObjectWrite<'_>,
    object: &ObjectRef<'_>,
) -> Option<fn(&mut WriteBatch)> {
    let can_be_extended = || object.values().any(|value| value.expiry != Expiry::NEVER);
    if write.has_stored_value || object.has_typed_sibling() {
        Some(WriteBatch::mark_revisions)
    } else if write.bytes.len() >= MIN_ORIGINAL_BYTES && can_be_extended() {
        Some(WriteBatch::mark_originals)
    } else {
        None
    }
}
