//! Durations and times in settings, arguments, headers, files and messages.

use std::time::{Duration, UNIX_EPOCH};

use super::figures::format_exactly;

/// Converts text such as `50 ms`, `1.5h`, `1H 30m` or `2 days`. Only 0 needs no unit.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut sum = Duration::ZERO;
    if rest == "0" {
        return Some(sum);
    }
    // A lone number may have an exponent, whose `e` is no unit.
    if let Some(duration) = parse_term(rest) {
        return Some(duration);
    }
    loop {
        let unit = rest.trim_start_matches(|c: char| !c.is_alphabetic());
        let next = unit.trim_start_matches(char::is_alphabetic);
        sum = sum.checked_add(parse_term(&rest[..rest.len() - next.len()])?)?;
        if next.is_empty() {
            return Some(sum);
        }
        rest = next;
    }
}

/// A duration, or any number of seconds.
pub fn parse_seconds(text: &str) -> Option<Duration> {
    scale_unit(text.trim(), Duration::from_secs(1)).or_else(|| parse_duration(text))
}

/// A duration, or whole seconds. Accepts `60.0`, as data frames write a column with gaps; `1.000`
/// would depend on the country.
pub fn parse_lifetime(text: &str) -> Option<Duration> {
    let text = text.trim();
    let seconds = text.strip_suffix(".0").unwrap_or(text).parse().ok();
    seconds.map(Duration::from_secs).or_else(|| parse_duration(text))
}

/// `45 s`, `4 min 05 s`, `2 h 30 min`: for messages, so rounded down.
pub fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..60 => format!("{seconds} s"),
        seconds @ ..3600 => format!("{} min {:02} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {:02} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// `1500ms`, `90m`, `7d`: for settings, so never rounded.
pub fn format_millis_setting(millis: u64) -> String {
    format_exactly(
        millis,
        "ms",
        &[("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)],
    )
}

fn parse_term(text: &str) -> Option<Duration> {
    let number = text.trim_end_matches(char::is_alphabetic);
    // `M` may mean minutes or months.
    let unit = Some(&text[number.len()..]).filter(|unit| *unit != "M")?;
    let unit = humantime::parse_duration(&format!("1{}", unit.to_ascii_lowercase())).ok()?;
    scale_unit(&number.replace(char::is_whitespace, ""), unit)
}

/// Exact for whole numbers.
fn scale_unit(number: &str, unit: Duration) -> Option<Duration> {
    let nanos = match number.parse::<u64>() {
        Ok(whole) => u128::from(whole) * unit.as_nanos(), // a year has fewer than 2^55 ns
        Err(_) => {
            let number = number.parse::<f64>().ok().filter(|number| *number >= 0.0)?;
            (number * unit.as_nanos() as f64).round() as u128
        }
    };
    (nanos <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanos))
}

/// Converts `2030-01-31T12:00:00Z` to the time since the Unix epoch. The zone is required: `Z`,
/// `UTC`, `+02`, `+0200` or `+02:00`. A space may replace the `T` and precede the zone.
pub fn parse_time(text: &str) -> Option<Duration> {
    let text = text.trim();
    let fraction = text.get("2030-01-31T12:00:00".len()..)?;
    let zone = fraction.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || c == ',');
    // Given a zone, humantime would ignore some offsets.
    let local = text[..text.len() - zone.len()].to_ascii_uppercase().replace(',', ".");
    let local = humantime::parse_rfc3339_weak(&local).ok()?.duration_since(UNIX_EPOCH).ok()?;
    let zone = zone.trim_start();
    match zone.split_at_checked(1)? {
        ("+", offset) => local.checked_sub(parse_offset(offset)?),
        ("-", offset) => local.checked_add(parse_offset(offset)?),
        _ => ["Z", "UTC", "GMT"].iter().any(|utc| zone.eq_ignore_ascii_case(utc)).then_some(local),
    }
}

fn parse_offset(text: &str) -> Option<Duration> {
    let (hours, minutes) = match text.split_once(':') {
        Some(parts) => parts,
        None if text.len() == 4 => text.split_at_checked(2)?,
        None => (text, "0"),
    };
    let parse = |digits: &str, end: u64| {
        let is_plain = digits.len() <= 2 && !digits.starts_with('+');
        digits.parse().ok().filter(|number: &u64| is_plain && *number < end)
    };
    Some(Duration::from_secs(parse(hours, 24)? * 3600 + parse(minutes, 60)? * 60))
}
