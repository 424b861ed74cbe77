//! Numbers with their nouns and units.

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

/// Uses the last of `multiples` that divides `amount`, or else `unit`.
pub(super) fn format_exactly(amount: u64, unit: &str, multiples: &[(&str, u64)]) -> String {
    let found = multiples.iter().copied().rfind(|(_, factor)| amount.is_multiple_of(*factor));
    let (name, factor) = found.unwrap_or((unit, 1));
    format!("{}{name}", amount / factor)
}
