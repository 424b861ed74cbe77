//! Sizes in settings, arguments and messages.

use super::figures::format_exactly;

/// Converts text such as `512`, `1.5 GiB` or `256mb` to bytes, rounded down. `KB` to `TB` are powers
/// of 1000, the other units powers of 1024, in upper or lower case.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" | "bytes" if fraction.is_empty() => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "kib" | "ki" | "k" => 1 << 10,
        "mib" | "mi" | "m" => 1 << 20,
        "gib" | "gi" | "g" => 1 << 30,
        "tib" | "ti" | "t" => 1_u128 << 40,
        _ => return None,
    };
    let scaled = [whole, fraction].concat().parse::<u128>().ok()?.checked_mul(factor)?;
    (scaled / 10_u128.checked_pow(fraction.len().try_into().ok()?)?).try_into().ok()
}

/// `512 B`, `64 KiB`, `70.10 GiB`. A size without decimals is exact.
pub fn format_bytes(bytes: u64) -> String {
    let power = bytes.max(1).ilog2() / 10;
    let name = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    let unit = 1024_u64.pow(power);
    let decimals = if bytes.is_multiple_of(unit) { 0 } else { 2 };
    format!("{:.decimals$} {name}", bytes as f64 / unit as f64)
}

/// `4000`, `64KiB`, `2GB`: for settings, so never rounded.
pub fn format_size_setting(bytes: u64) -> String {
    let units = [
        ("KiB", 1 << 10),
        ("MB", 1_000_000),
        ("MiB", 1 << 20),
        ("GB", 1_000_000_000),
        ("GiB", 1 << 30),
    ];
    format_exactly(bytes, "", &units)
}
