//! The header `Date`, which a connection formats at most once per second.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::HttpDate;

const EPOCH_LINE: [u8; 37] = *b"\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT";
/// The end of the year 9999; `HttpDate` panics on later times.
const MAX_SECONDS: u64 = 253_402_300_799;

#[derive(Debug)]
pub(crate) struct DateHeader {
    seconds: u64,
    line: [u8; EPOCH_LINE.len()],
}

impl DateHeader {
    pub(super) const EPOCH: Self = DateHeader { seconds: 0, line: EPOCH_LINE };

    /// `now`: microseconds since the Unix epoch.
    #[inline]
    pub(crate) fn set_time(&mut self, now: u64) {
        if self.seconds != now / 1_000_000 {
            self.seconds = now / 1_000_000;
            let time = UNIX_EPOCH + Duration::from_secs(self.seconds.min(MAX_SECONDS));
            // All dates have the same length.
            let _ = write!(&mut self.line[..], "\r\nDate: {}", HttpDate::from(time));
        }
    }

    /// Ends the previous line and appends the header.
    #[inline]
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.line);
    }
}
