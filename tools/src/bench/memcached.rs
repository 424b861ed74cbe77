//! The meta commands of memcached: `mg`, `ms` and `md`, replies in request order.

use std::time::Duration;

use super::driver::{BenchError, Driver, Outcome, Output, ParsedReply, WireRequest, dial};
use super::stream::Stream;
use super::text::{exchange_line, read_line, write_decimal};

const MAX_KEY_BYTES: usize = 250;
/// The highest item size that memcached can be configured for.
const MAX_VALUE_BYTES: usize = 1 << 30;
/// Each key ends in a number of at least 12 digits.
const MAX_PREFIX_BYTES: usize = MAX_KEY_BYTES - 12;

#[derive(Clone)]
pub struct MemcachedDriver {
    addr: String,
}

impl MemcachedDriver {
    pub fn new(addr: &str) -> MemcachedDriver {
        MemcachedDriver { addr: addr.to_owned() }
    }
}

/// Refuses keys that cannot be a word of a command.
pub fn check_keys(prefix: &str, key_size: usize) -> Result<(), String> {
    if key_size > MAX_KEY_BYTES || prefix.len() > MAX_PREFIX_BYTES {
        return Err(format!(
            "keys of memcached have at most {MAX_KEY_BYTES} bytes: use a --key-size up to that \
             and a --prefix of up to {MAX_PREFIX_BYTES} bytes"
        ));
    }
    if prefix.bytes().any(|byte| byte == b' ' || byte.is_ascii_control()) {
        return Err(format!(
            "--prefix is {prefix:?}, but memcached allows no space or control character in a key: \
             use another prefix"
        ));
    }
    Ok(())
}

/// Parses the value behind a header line; `digits` is the size that the line announces.
fn parse_value<'a>(
    input: &'a [u8],
    head_length: usize,
    digits: &[u8],
) -> Result<ParsedReply<'a>, BenchError> {
    let text = std::str::from_utf8(digits).unwrap_or_default();
    let Some(length) = text.parse::<usize>().ok().filter(|&length| length <= MAX_VALUE_BYTES)
    else {
        return Err(BenchError::Protocol(format!(
            "value length {text:?} is outside 0 to {MAX_VALUE_BYTES}"
        )));
    };
    let consumed = head_length + length + 2;
    let Some(block) = input.get(head_length..consumed) else {
        return Ok(ParsedReply::Incomplete(consumed));
    };
    let Some(value) = block.strip_suffix(b"\r\n") else {
        return Err(BenchError::Protocol(format!("a value of {length} bytes without CRLF")));
    };
    Ok(ParsedReply::Reply { consumed, id: None, outcome: Outcome::Value(value) })
}

impl Driver for MemcachedDriver {
    type State = ();

    fn nodes(&self) -> Vec<String> {
        vec![self.addr.clone()]
    }

    fn connect(&self, _: usize, _: usize, timeout: Duration) -> Result<Stream, BenchError> {
        let mut stream = dial(&self.addr, timeout)?;
        let reply = exchange_line(&mut stream, b"mn\r\n")?;
        if reply != "MN" {
            return Err(BenchError::Refused(format!(
                "{} replies to mn with {reply:?}: check that --memcached names a memcached 1.6.10 \
                 or later",
                self.addr
            )));
        }
        Ok(stream)
    }

    #[inline]
    fn encode(&mut self, out: &mut Output, _id: u64, key: &[u8], request: WireRequest<'_>) {
        let out = &mut out.bytes;
        match request {
            WireRequest::Get => {
                out.extend_from_slice(b"mg ");
                out.extend_from_slice(key);
                out.extend_from_slice(b" v");
            }
            WireRequest::Put { value, .. } => {
                out.extend_from_slice(b"ms ");
                out.extend_from_slice(key);
                out.push(b' ');
                write_decimal(out, value.len());
                out.extend_from_slice(b"\r\n");
                out.extend_from_slice(value);
            }
            WireRequest::Delete => {
                out.extend_from_slice(b"md ");
                out.extend_from_slice(key);
            }
            _ => unreachable!("`RunArgs::check_support` refuses other requests"),
        }
        out.extend_from_slice(b"\r\n");
    }

    fn parse<'a>(&mut self, _: &'a mut (), input: &'a [u8]) -> Result<ParsedReply<'a>, BenchError> {
        let Some((head, consumed)) = read_line(input)? else {
            return Ok(ParsedReply::Incomplete(input.len() + 1));
        };
        let mut words = head.split(|&byte| byte == b' ');
        let outcome = match words.next().unwrap_or_default() {
            b"VA" => return parse_value(input, consumed, words.next().unwrap_or_default()),
            b"EN" => Outcome::Missing,
            // NF: the key of a delete does not exist.
            b"HD" | b"NF" => Outcome::Stored,
            b"NS" => Outcome::Failed("not-stored".into()),
            b"SERVER_ERROR" => Outcome::Failed(String::from_utf8_lossy(head)),
            // After ERROR or CLIENT_ERROR the server may read a value as commands.
            _ => return Err(BenchError::Protocol(format!("{:?}", String::from_utf8_lossy(head)))),
        };
        Ok(ParsedReply::Reply { consumed, id: None, outcome })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_meta_commands() {
        let mut driver = MemcachedDriver::new("unused");
        let mut out = Output::default();
        driver.encode(&mut out, 0, b"a", WireRequest::Get);
        driver.encode(&mut out, 1, b"b", WireRequest::Put { value: b"0123456789", context: &[] });
        driver.encode(&mut out, 2, b"c", WireRequest::Delete);
        assert_eq!(out.bytes, b"mg a v\r\nms b 10\r\n0123456789\r\nmd c\r\n");
    }

    #[test]
    fn reply_is_parsed_once_it_is_complete() {
        let mut driver = MemcachedDriver::new("unused");
        for (reply, outcome) in [
            (&b"VA 4\r\na\r\nb\r\n"[..], Outcome::Value(b"a\r\nb")),
            (b"EN\r\n", Outcome::Missing),
            (b"HD\r\n", Outcome::Stored),
            (b"NF\r\n", Outcome::Stored),
            (b"NS\r\n", Outcome::Failed("not-stored".into())),
            (b"SERVER_ERROR full\r\n", Outcome::Failed("SERVER_ERROR full".into())),
        ] {
            for cut in 0..reply.len() {
                match driver.parse(&mut (), &reply[..cut]).unwrap() {
                    ParsedReply::Incomplete(need) => assert!(need > cut && need <= reply.len()),
                    other => panic!("{cut} bytes gave {other:?}"),
                }
            }
            let whole = ParsedReply::Reply { consumed: reply.len(), id: None, outcome };
            assert_eq!(driver.parse(&mut (), &[reply, b"EN\r\n"].concat()).unwrap(), whole);
        }
    }

    #[test]
    fn malformed_reply_is_an_error() {
        let mut driver = MemcachedDriver::new("unused");
        for bad in ["VA\r\n", "VA 99999999999\r\n", "VA 1\r\nabc", "\r\n", "HD\n", "ERROR\r\n"] {
            assert!(driver.parse(&mut (), bad.as_bytes()).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn key_that_is_no_word_is_refused() {
        assert!(check_keys("bench:", 250).is_ok());
        assert!(check_keys("bench:", 251).is_err());
        assert!(check_keys(&"p".repeat(239), 24).is_err());
        assert!(check_keys("two words", 24).is_err());
    }
}
