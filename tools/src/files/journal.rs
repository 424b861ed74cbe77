//! The journal of acknowledged keys, one per line. After a crash of client or server it lists the
//! writes that must have survived.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use anstream::eprintln;
use coronet_net::text_file::decode_text;
use coronet_text::decode_percent;

#[derive(Debug)]
pub struct Journal {
    file: File,
}

impl Journal {
    /// Creates the file if it does not exist.
    pub fn append_to(path: &Path) -> io::Result<Journal> {
        Ok(Journal { file: File::options().create(true).append(true).open(path)? })
    }

    /// The record survives a crash of this process, but not of the machine: the file is not synced.
    pub fn record_key(&mut self, key: &[u8]) -> io::Result<()> {
        let mut line = encode(key);
        line.push(b'\n');
        self.file.write_all(&line)
    }
}

pub fn read(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let bytes = std::fs::read(path)?;
    // What a crash has left of the last line need not be text.
    let bytes = decode_text(&bytes).map_or(bytes, String::into_bytes);
    if bytes.last().is_some_and(|byte| *byte != b'\n') {
        eprintln!("ignoring the last line of the journal: add a line end if it is complete");
    }
    let mut keys = parse(&bytes).map_err(|number| {
        let message = format!(
            "{}:{number}: not a journal line; use a file that `load --acked` wrote",
            path.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;
    keys.retain(|key| !key.is_empty());
    Ok(keys)
}

/// Returns the keys of a journal. Ignores an unterminated last line, which a crash cut off. The
/// error is the number of the first invalid line, starting at 1.
pub fn parse(bytes: &[u8]) -> Result<Vec<Vec<u8>>, usize> {
    let complete = bytes.iter().rposition(|&byte| byte == b'\n').map_or(0, |end| end + 1);
    bytes[..complete]
        .split_inclusive(|&byte| byte == b'\n')
        .enumerate()
        .map(|(number, line)| decode_percent(line.trim_ascii()).map(Vec::from).ok_or(number + 1))
        .collect()
}

/// Percent-encodes the percent sign and all bytes that are not printable ASCII.
pub fn encode(key: &[u8]) -> Vec<u8> {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let mut line = Vec::with_capacity(key.len() + 16);
    for &byte in key {
        if matches!(byte, b'!'..=b'~') && byte != b'%' {
            line.push(byte);
        } else {
            line.extend_from_slice(&[
                b'%',
                HEX[usize::from(byte >> 4)],
                HEX[usize::from(byte & 15)],
            ]);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn encoded_key_decodes_to_itself(key: Vec<u8>) {
            let line = encode(&key);
            prop_assert!(line.iter().all(|byte| (b'!'..=b'~').contains(byte)));
            prop_assert_eq!(decode_percent(&line).map(Vec::from), Some(key));
        }
    }

    #[test]
    fn torn_last_line_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        let keys = [&b"plain"[..], b"new\nline", b"100%", b"\xff\x00"];
        let mut journal = Journal::append_to(&path).unwrap();
        for key in keys {
            journal.record_key(key).unwrap();
        }
        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(b"tor").unwrap();
        assert_eq!(read(&path).unwrap(), keys);
    }

    #[test]
    fn invalid_line_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acked");
        std::fs::write(&path, "fine\n%zz\n").unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(error.contains(":2:"), "{error}");
    }
}
