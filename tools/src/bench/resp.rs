//! RESP2, the protocol of Redis: GET, SET and DEL, replies in request order.

use std::borrow::Cow;
use std::time::Duration;

use super::driver::{BenchError, Driver, Outcome, Output, ParsedReply, WireRequest, dial};
use super::stream::Stream;
use super::text::{exchange_line, read_line, write_decimal};
use crate::common::login::Login;

#[derive(Clone)]
pub struct RespDriver {
    addr: String,
}

/// Longest accepted bulk string, the limit of Redis.
const MAX_BULK_BYTES: usize = 512 << 20;

impl RespDriver {
    pub fn new(addr: &str) -> RespDriver {
        RespDriver { addr: addr.to_owned() }
    }
}

pub(super) fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'$');
    write_decimal(out, bytes.len());
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn parse_bulk_length(digits: &[u8]) -> Result<Option<usize>, BenchError> {
    if digits == b"-1" {
        return Ok(None);
    }
    let text = std::str::from_utf8(digits).unwrap_or_default();
    match text.parse::<usize>() {
        Ok(length) if length <= MAX_BULK_BYTES => Ok(Some(length)),
        Ok(_) | Err(_) => Err(BenchError::Protocol(format!(
            "bulk length {text:?} is outside -1 to {MAX_BULK_BYTES}"
        ))),
    }
}

#[inline]
pub(super) fn write_command(out: &mut Vec<u8>, key: &[u8], request: WireRequest<'_>) {
    out.extend_from_slice(match request {
        WireRequest::Get => b"*2\r\n$3\r\nGET\r\n",
        WireRequest::Put { .. } => b"*3\r\n$3\r\nSET\r\n",
        WireRequest::Delete => b"*2\r\n$3\r\nDEL\r\n",
        WireRequest::Scan { .. } => {
            unreachable!("`RunArgs::build_job` refuses scans over RESP")
        }
    });
    write_bulk(out, key);
    if let WireRequest::Put { value, .. } = request {
        write_bulk(out, value);
    }
}

pub(super) fn parse_reply(input: &[u8]) -> Result<ParsedReply<'_>, BenchError> {
    let Some((head, head_length)) = read_line(input)? else {
        return Ok(ParsedReply::Incomplete(input.len() + 1));
    };
    let (kind, remaining) = match head.split_first() {
        Some((kind, remaining)) => (*kind, remaining),
        None => return Err(BenchError::Protocol("an empty line".into())),
    };
    let (consumed, outcome) = match kind {
        b'+' | b':' => (head_length, Outcome::Stored),
        b'_' => (head_length, Outcome::Missing),
        b'-' => {
            let text = String::from_utf8_lossy(remaining);
            let word = text.split(' ').next().unwrap_or_default().to_owned();
            (head_length, Outcome::Failed(Cow::Owned(word)))
        }
        b'$' => match parse_bulk_length(remaining)? {
            None => (head_length, Outcome::Missing),
            Some(length) => {
                let whole = head_length + length + 2;
                if input.len() < whole {
                    return Ok(ParsedReply::Incomplete(whole));
                }
                if &input[whole - 2..whole] != b"\r\n" {
                    return Err(BenchError::Protocol(format!(
                        "a bulk string of {length} bytes without CRLF"
                    )));
                }
                (whole, Outcome::Value(&input[head_length..head_length + length]))
            }
        },
        other => {
            return Err(BenchError::Protocol(format!(
                "reply type {:?}, expected one of + : _ - $",
                char::from(other)
            )));
        }
    };
    Ok(ParsedReply::Reply { consumed, id: None, outcome })
}

impl Driver for RespDriver {
    type State = ();

    fn nodes(&self) -> Vec<String> {
        vec![self.addr.clone()]
    }

    fn connect(&self, _: usize, _: usize, timeout: Duration) -> Result<Stream, BenchError> {
        let mut stream = dial(&self.addr, timeout)?;
        if let Some(credentials) = &Login::current().credentials {
            let mut command = b"*3\r\n$4\r\nAUTH\r\n".to_vec();
            write_bulk(&mut command, credentials.user.as_bytes());
            write_bulk(&mut command, &credentials.password);
            let reply = exchange_line(&mut stream, &command)?;
            if reply != "+OK" {
                return Err(BenchError::Refused(format!(
                    "{} replies to AUTH with {reply:?}: check --user and its password",
                    self.addr
                )));
            }
        }
        // Detects a server that speaks another protocol before the run starts.
        let reply = exchange_line(&mut stream, b"PING\r\n")?;
        if reply != "+PONG" {
            return Err(BenchError::Refused(format!(
                "{} replies to PING with {reply:?}: check --resp, or log in with --user",
                self.addr
            )));
        }
        Ok(stream)
    }

    #[inline]
    fn encode(&mut self, out: &mut Output, _id: u64, key: &[u8], request: WireRequest<'_>) {
        write_command(&mut out.bytes, key, request);
    }

    fn parse<'a>(&mut self, _: &'a mut (), input: &'a [u8]) -> Result<ParsedReply<'a>, BenchError> {
        parse_reply(input)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::text::MAX_LINE_BYTES;

    fn build_reply(consumed: usize, outcome: Outcome<'_>) -> ParsedReply<'_> {
        ParsedReply::Reply { consumed, id: None, outcome }
    }

    #[test]
    fn requests_are_resp_arrays() {
        let mut driver = RespDriver::new("unused");
        let mut out = Output::default();
        driver.encode(&mut out, 1, b"key", WireRequest::Get);
        assert_eq!(out.bytes, b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n");
        out.bytes.clear();
        driver.encode(&mut out, 1, b"k", WireRequest::Put { value: b"0123456789", context: &[] });
        assert_eq!(out.bytes, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10\r\n0123456789\r\n");
    }

    #[test]
    fn each_reply_type_is_parsed() {
        let mut driver = RespDriver::new("unused");
        assert_eq!(
            driver.parse(&mut (), b"+OK\r\n+OK\r\n").unwrap(),
            build_reply(5, Outcome::Stored)
        );
        assert_eq!(driver.parse(&mut (), b"$-1\r\n").unwrap(), build_reply(5, Outcome::Missing));
        assert_eq!(
            driver.parse(&mut (), b"$3\r\nabc\r\nrest").unwrap(),
            build_reply(9, Outcome::Value(b"abc"))
        );
        assert_eq!(
            driver.parse(&mut (), b"-OOM command not allowed\r\n").unwrap(),
            build_reply(26, Outcome::Failed("OOM".into()))
        );
    }

    #[test]
    fn truncated_reply_is_incomplete() {
        let mut driver = RespDriver::new("unused");
        let whole = b"$5\r\nhello\r\n";
        for cut in 0..whole.len() {
            match driver.parse(&mut (), &whole[..cut]).unwrap() {
                ParsedReply::Incomplete(need) => assert!(need > cut && need <= whole.len()),
                other => panic!("{cut} bytes gave {other:?}"),
            }
        }
    }

    #[test]
    fn malformed_reply_is_an_error() {
        let mut driver = RespDriver::new("unused");
        for bad in [&b"$9999999999999\r\n"[..], b"$x\r\n", b"\r\n", b"!what\r\n", b"+OK\n"] {
            assert!(driver.parse(&mut (), bad).is_err(), "{bad:?}");
        }
        assert!(driver.parse(&mut (), &[b'+'; MAX_LINE_BYTES]).is_err());
        assert!(driver.parse(&mut (), b"$1\r\nabc").is_err());
    }
}
