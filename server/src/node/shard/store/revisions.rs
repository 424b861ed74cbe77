//! Chooses the objects of which the engine logs only the change (decision 0081).

use coronet_lsm::WriteBatch;
use coronet_ring::{Expiry, ObjectRef};

use super::sums::ObjectWrite;

/// An original costs a hash and two copies more. The first extension of a shorter value logs it again.
const MIN_ORIGINAL_BYTES: usize = 16 << 10;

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
