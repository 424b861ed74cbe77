//! When an ordered read may say "absent" without a write.
//!
//! An *extension* is a write that depends on a live value and outlasts its expiry. Once a read has
//! called that value expired, the extension must never take effect. So before any replica gets an
//! extension as a proposal, each majority has a replica that holds it or has a note of it. Such a
//! replica has a *doubt*, and its copy answers no read.
//!
//! The replies to a read arrive at different times, and the first may come from a replica that has
//! missed the value. So a value that has expired since the first reply does not count as absent.

use coronet_probe::{Bug, seeded};

use super::{Action, ConditionalWrite};
use crate::causality::object::hash_head;
use crate::rpc::operation::Write;
use crate::{Expiry, Micros, ObjectRef};

/// Takes the place of a head in the ordered read of a key without a copy. A replica confirms it only
/// if it has neither a copy nor a doubt.
pub const ABSENT_HEAD: u64 = 0;

/// A promise without a copy has a doubt if a value has expired within this time. It can therefore be
/// compared with the promises of so much earlier.
pub const ABSENCE_MARGIN: Micros = 1_000_000;

/// The head that another replica must confirm for an ordered read of this copy.
///
/// `None` if a part has expired: that takes the clocks of a majority. `now`: milliseconds since the
/// Unix epoch.
#[inline]
pub fn find_head_to_confirm(copy: Option<&[u8]>, now: u64) -> Option<u64> {
    let Some(bytes) = copy else { return Some(ABSENT_HEAD) };
    let is_live = ObjectRef::skim(bytes).ok()?.siblings().all(|it| !it.expiry.has_passed(now));
    is_live.then(|| hash_head(copy))
}

/// The earliest expiry of a live value of `old`, if `new` outlasts it.
pub(super) fn find_extended_expiry(old: &[u8], new: &[u8], now: u64) -> Option<Expiry> {
    let expiries = ObjectRef::skim(old).ok()?.values().map(|value| value.expiry);
    let first = expiries.filter(|it| *it != Expiry::NEVER && !it.has_passed(now)).min()?;
    let outlasts = ObjectRef::skim(new).ok()?.values().any(|value| value.expiry > first);
    (outlasts && !seeded(Bug::ReadEndsValue)).then_some(first)
}

impl Write {
    /// False if the write would do the same to an absent key.
    pub(super) fn can_extend(&self) -> bool {
        let is_overwrite =
            |it: ConditionalWrite<'_>| it.is_blind() && matches!(it.action, Action::Put(_));
        self.rules.if_unchanged
            || self.terms.is_restore
            || !ConditionalWrite::decode(&self.body).is_some_and(is_overwrite)
    }
}
