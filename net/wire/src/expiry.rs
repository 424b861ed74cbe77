//! Expiries as times of the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coronet_model::Expiry;

/// `None` for never. A time after the year 9999, which has no text, becomes its end.
pub fn to_expiry_time(expiry: Expiry) -> Option<SystemTime> {
    const MAX_MILLIS: u64 = 253_402_300_799_999;
    (expiry != Expiry::NEVER).then(|| UNIX_EPOCH + Duration::from_millis(expiry.0.min(MAX_MILLIS)))
}
