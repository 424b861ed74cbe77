//! Reads the fields `ttl` and `expires_at`.

use std::time::{Duration, Instant};

use coronet_text::{parse_lifetime, parse_time};

use super::record::{Lifetime, quote};

/// The years 2001 to 5138. Smaller numbers are lifetimes, or dates such as 20300131.
const EPOCH_SECONDS: std::ops::Range<f64> = 1e9..1e11;

fn parse_epoch(text: &str, per_second: f64) -> Option<Duration> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let seconds = text.parse::<f64>().ok().filter(|_| is_plain)? / per_second;
    EPOCH_SECONDS.contains(&seconds).then(|| Duration::from_secs_f64(seconds))
}

pub fn parse_epoch_seconds(text: &str) -> Option<Duration> {
    parse_epoch(text, 1.0)
}

fn parse_epoch_millis(text: &str) -> Option<Duration> {
    parse_epoch(text, 1000.0)
}

/// Redis writes -1.
fn is_never(text: &str) -> bool {
    text.eq_ignore_ascii_case("never") || matches!(text, "-1" | "-1.0")
}

pub fn parse_expiry(text: &str) -> Result<Lifetime, String> {
    if is_never(text) {
        return Ok(Lifetime::Unlimited);
    }
    let epoch = parse_epoch_seconds(text).or_else(|| parse_epoch_millis(text));
    epoch.or_else(|| parse_time(text)).map(Lifetime::Until).ok_or_else(|| {
        format!(
            "the expiry {} is not a time with a zone: write it as 2030-01-31T12:00:00Z, or as \
             seconds since 1970",
            quote(text)
        )
    })
}

pub fn parse_ttl(text: &str) -> Result<Lifetime, String> {
    if is_never(text) {
        return Ok(Lifetime::Unlimited);
    }
    // As RIOT writes it. As a lifetime it would exceed 30,000 years.
    if let Some(time) = parse_epoch_millis(text) {
        return Ok(Lifetime::Until(time));
    }
    if parse_epoch_seconds(text).is_some() {
        return Err(format!(
            "ttl {text} can be a time, as in DynamoDB, or over 31 years: add --expiry-column ttl \
             for a time, or write {text}s"
        ));
    }
    let ttl = parse_lifetime(text).filter(|ttl| !ttl.is_zero());
    ttl.map(|ttl| Lifetime::Remaining(ttl, Instant::now())).ok_or_else(|| {
        format!(
            "ttl {} is not a lifetime: write whole seconds above 0, a unit as in 5min or 2h, or \
             never",
            quote(text)
        )
    })
}
