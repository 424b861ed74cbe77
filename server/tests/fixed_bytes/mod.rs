//! Fixed bytes of formats and derived values, shared by the tests of all crates.
//!
//! A round trip still passes when writer and reader change together. So a test pins what the writer
//! produces to a line of `formats.txt`, and decodes the same bytes. Lines are only added: a release
//! freezes a copy of the file, and a new version of a format gets a new name.

/// Each line has a name, the number of bytes, and the bytes in hexadecimal without trailing zeros.
const FORMATS: &str = include_str!("formats.txt");

/// Asserts that `written` are the fixed bytes of `name`, and returns them.
#[track_caller]
pub fn pin_bytes(name: &str, written: &[u8]) -> Vec<u8> {
    let end = written.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let digits: Vec<_> = written[..end].iter().map(|byte| format!("{byte:02x}")).collect();
    let line = format!("{name} {} {}", written.len(), digits.concat());
    let fixed = FORMATS.lines().find(|fixed| fixed.split(' ').next() == Some(name));
    assert!(fixed.is_some(), "add this line to server/tests/fixed_bytes/formats.txt:\n{line}");
    assert_eq!(Some(line.trim_end()), fixed, "a format has changed: see docs/internals/FORMATS.md");
    written.to_vec()
}

/// The fixed bytes of a format that only earlier releases write.
#[allow(dead_code, reason = "not every crate has such a format")]
pub fn read_pinned_bytes(name: &str) -> Vec<u8> {
    let line = FORMATS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let (length, digits) = line.unwrap().split_once(' ').unwrap();
    let parse = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    let mut bytes: Vec<_> = (0..digits.len()).step_by(2).map(parse).collect();
    bytes.resize(length.parse().unwrap(), 0);
    bytes
}
