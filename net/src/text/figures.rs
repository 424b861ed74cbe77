//! Counts and sizes in messages.

/// `1 key`, `2 keys`, `3 entries`. `noun` is a singular with a regular plural.
pub fn format_count(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix('y') {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o']) => format!("{count} {stem}ies"),
        _ if noun.ends_with("ch") || noun.ends_with('s') => format!("{count} {noun}es"),
        _ => format!("{count} {noun}s"),
    }
}

/// `512 B`, `64 KiB`, `70.10 GiB`. A size without decimals is exact.
pub fn format_bytes(bytes: u64) -> String {
    let power = bytes.max(1).ilog2() / 10;
    let name = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    let unit = 1024_u64.pow(power);
    let decimals = if bytes.is_multiple_of(unit) { 0 } else { 2 };
    format!("{:.decimals$} {name}", bytes as f64 / unit as f64)
}
