//! Lines and decimal numbers, for RESP and the protocol of memcached.

use std::io::{BufRead, BufReader, Read, Write};

use super::driver::BenchError;
use super::stream::Stream;

/// Longest accepted header line of a reply.
pub const MAX_LINE_BYTES: usize = 64 * 1024;

/// Avoids `format!`, which shows up in the generator's profile.
pub fn write_decimal(out: &mut Vec<u8>, value: usize) {
    let mut digits = [0u8; 20];
    let mut at = digits.len();
    let mut remaining = value;
    loop {
        at -= 1;
        digits[at] = b'0' + (remaining % 10) as u8;
        remaining /= 10;
        if remaining == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

/// Returns the first line of `input` without its terminator, and its length with the terminator.
pub fn read_line(input: &[u8]) -> Result<Option<(&[u8], usize)>, BenchError> {
    let search = &input[..input.len().min(MAX_LINE_BYTES)];
    match search.iter().position(|&byte| byte == b'\n') {
        Some(end) if end > 0 && search[end - 1] == b'\r' => Ok(Some((&search[..end - 1], end + 1))),
        Some(_) => Err(BenchError::Protocol("a line without carriage return".into())),
        None if input.len() >= MAX_LINE_BYTES => {
            Err(BenchError::Protocol(format!("a line exceeds {MAX_LINE_BYTES} bytes")))
        }
        None => Ok(None),
    }
}

/// Sends a command whose reply is one line.
pub fn exchange_line(stream: &mut Stream, command: &[u8]) -> Result<String, BenchError> {
    stream.write_all(command).map_err(|e| BenchError::io("sending the handshake", e))?;
    let mut line = Vec::new();
    let result = BufReader::new(stream.take(MAX_LINE_BYTES as u64)).read_until(b'\n', &mut line);
    if line.is_empty() {
        let error = result.err().unwrap_or_else(|| std::io::ErrorKind::UnexpectedEof.into());
        return Err(BenchError::io("waiting for the reply to the handshake", error));
    }
    Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}
