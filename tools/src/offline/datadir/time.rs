//! Formats timestamps.

/// Formats microseconds since the Unix epoch as `2026-11-22 04:43:22 UTC`.
pub fn format_utc(micros: u64) -> String {
    let seconds = micros / 1_000_000;
    let days = seconds / 86_400;
    let second = seconds % 86_400;
    let (year, month, day) = to_date(days);
    let hour = second / 3_600;
    let minute = second / 60 % 60;
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{:02} UTC", second % 60)
}

/// Converts days since 1970-01-01 to year, month and day.
fn to_date(days: u64) -> (u64, u64, u64) {
    // 400 years have 146,097 days; skipping them bounds the loop, as 2^64 microseconds end in year
    // 586,524.
    let mut year = 1970 + days / 146_097 * 400;
    let mut days_left = days % 146_097;
    while days_left >= count_days_in_year(year) {
        days_left -= count_days_in_year(year);
        year += 1;
    }
    let mut month = 1;
    while days_left >= count_days_in_month(year, month) {
        days_left -= count_days_in_month(year, month);
        month += 1;
    }
    (year, month, days_left + 1)
}

fn is_leap(year: u64) -> bool {
    year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
}

fn count_days_in_year(year: u64) -> u64 {
    365 + u64::from(is_leap(year))
}

fn count_days_in_month(year: u64, month: u64) -> u64 {
    match month {
        2 => 28 + u64::from(is_leap(year)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_dates() {
        for (seconds, text) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_827_696, "2000-02-29 12:34:56 UTC"),
            (1_000_000_000, "2001-09-09 01:46:40 UTC"),
            (1_735_689_599, "2024-12-31 23:59:59 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(format_utc(seconds * 1_000_000), text);
        }
        assert!(format_utc(u64::MAX).starts_with("586524-"), "{}", format_utc(u64::MAX));
    }
}
