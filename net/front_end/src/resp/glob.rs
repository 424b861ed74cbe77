//! Patterns of SCAN MATCH, as in Redis: `*`, `?`, `[a-z]`, `[^a]` and `\` before a literal.

/// Whether the whole of `text` matches. Takes at most the product of both lengths in steps.
pub(super) fn is_match(pattern: &[u8], text: &[u8]) -> bool {
    // In Redis only a single star matches an empty member or field.
    if text.is_empty() {
        return matches!(pattern, b"" | b"*");
    }
    let mut p = 0;
    let mut t = 0;
    // Backtracking point: the pattern position after the last star, and the end of its match.
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            star = Some((p + 1, t));
            p += 1;
        } else if let Some(next) = match_byte(&pattern[p..], text[t]) {
            p += next;
            t += 1;
        } else if let Some((after, matched_to)) = star {
            p = after;
            t = matched_to + 1;
            star = Some((after, matched_to + 1));
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

/// Matches one byte against the first element of a pattern. Returns that element's length.
fn match_byte(pattern: &[u8], byte: u8) -> Option<usize> {
    match *pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', literal, ..] => (literal == byte).then_some(2),
        [b'[', ref set @ ..] => match_set(set, byte).map(|len| len + 1),
        [literal, ..] => (literal == byte).then_some(1),
    }
}

/// Returns the length of the set, with its closing bracket, if it has the byte.
fn match_set(set: &[u8], byte: u8) -> Option<usize> {
    let is_inverted = set.first() == Some(&b'^');
    let mut at = usize::from(is_inverted);
    let mut is_member = false;
    loop {
        match set.get(at..).unwrap_or_default() {
            [] => break,
            [b']', ..] => {
                at += 1;
                break;
            }
            [b'\\', literal, ..] => {
                is_member |= *literal == byte;
                at += 2;
            }
            [low, b'-', high, ..] => {
                is_member |= (*low.min(high)..=*low.max(high)).contains(&byte);
                at += 3;
            }
            [literal, ..] => {
                is_member |= *literal == byte;
                at += 1;
            }
        }
    }
    (is_member != is_inverted).then_some(at)
}

/// The prefix that all matches share.
pub(super) fn find_literal_prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    &pattern[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, yes, no) in [
            ("user:*", "user:42", "use:42"),
            ("*:?", "a:b:c", "a:b:cd"),
            ("h[ae]llo", "hallo", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("h[a-c]*", "hbx", "hdx"),
            ("a\\*", "a*", "ab"),
            ("*a*b*c", "xaybzc", "xaybz"),
            ("[a", "a", "b"),
            ("", "", "a"),
            ("**", "a", ""),
            ("[a-]x]", "x", "-x]"),
        ] {
            assert!(is_match(pattern.as_bytes(), yes.as_bytes()), "{pattern} {yes}");
            assert!(!is_match(pattern.as_bytes(), no.as_bytes()), "{pattern} {no}");
        }
        assert_eq!(find_literal_prefix(b"user:4?*"), b"user:4");
    }

    #[test]
    fn many_stars_take_polynomial_time() {
        let pattern = "a*".repeat(500) + "b";
        assert!(!is_match(pattern.as_bytes(), &[b'a'; 5_000]));
    }
}
