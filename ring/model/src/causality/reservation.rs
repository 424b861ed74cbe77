//! Keeps an extension from bringing a replaced value back.
//!
//! An extension may be on one replica only. The others must not drop a replacement of the value
//! before that replica drops the value. So before the [touch](super::touch), a *reservation* makes W
//! of them retain the object. The expiry of a touch's marker says how far that holds.

use super::expiry::Expiry;
use super::hlc::Hlc;
use super::object::{self, ObjectError, ObjectRef, SiblingList, SiblingRef};

/// A reservation exceeds its lifetime by one part in this many, to cover the next extensions.
const LIFETIME_PER_MARGIN: u64 = 4;

/// The result of a touch that has only made a reservation.
pub const RESERVED: i64 = 0;
/// Likewise, but a silent replica may have applied the touch.
pub const RESERVED_IN_DOUBT: i64 = -1;
/// Tells the reply to a reservation from that to a mutation with the same result.
pub const TIMESTAMP: Hlc = Hlc(0);

/// `now`: the wall clock in microseconds.
pub(super) fn add_margin(expiry: Expiry, now: u64) -> Expiry {
    Expiry(expiry.0.saturating_add(expiry.0.saturating_sub(now / 1000) / LIFETIME_PER_MARGIN))
}

/// The end of the last reservation that is known to have its quorum.
pub(super) fn find_confirmed(object: &ObjectRef<'_>) -> Option<Expiry> {
    object.siblings().filter(SiblingRef::is_touch_marker).map(|marker| marker.expiry).max()
}

/// The end of the last reservation, with or without its quorum.
pub fn find_end(object: &ObjectRef<'_>) -> Expiry {
    object.superseded().keep_until().max(find_confirmed(object).unwrap_or(Expiry(0)))
}

/// Appends the object with a reservation to `into`.
pub fn encode(
    object: &ObjectRef<'_>,
    until: Expiry,
    into: &mut Vec<u8>,
) -> Result<(), ObjectError> {
    let siblings: SiblingList<'_> = object.siblings().collect();
    let mut superseded = object.superseded();
    superseded.outlast(until);
    superseded.prune_tokens(&siblings);
    object::encode(&object.context(), &siblings, &superseded, into)
}
