//! RESP2, the protocol of Redis: replies arrive in the order of the requests.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use super::driver::{BenchError, Driver, Outcome, Output, ParsedReply, WireRequest, dial};
use super::stream::Stream;
use super::text::{exchange_line, read_line, write_decimal};
use crate::common::login::Login;

#[derive(Clone)]
pub struct RespDriver {
    addr: String,
    /// Milliseconds, as digits.
    lifetime: Option<String>,
}

/// What the next reply does. Without a lifetime each one completes its request, and none is queued.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    Last,
    /// A PEXPIRE follows.
    First,
    /// The request has failed already.
    Ignored,
}

/// Longest accepted bulk string, the limit of Redis.
const MAX_BULK_BYTES: usize = 512 << 20;

impl RespDriver {
    pub fn new(addr: &str) -> RespDriver {
        RespDriver { addr: addr.to_owned(), lifetime: None }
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

fn write_array(out: &mut Vec<u8>, words: &[&[u8]]) {
    out.push(b'*');
    write_decimal(out, words.len());
    out.extend_from_slice(b"\r\n");
    words.iter().for_each(|word| write_bulk(out, word));
}

/// Returns whether the command has no option for a lifetime, and so needs a PEXPIRE.
#[inline]
pub(super) fn write_command(
    out: &mut Vec<u8>,
    key: &[u8],
    request: WireRequest<'_>,
    lifetime: Option<&[u8]>,
) -> bool {
    match (request, lifetime) {
        (WireRequest::Get, _) => write_array(out, &[b"GET", key]),
        (WireRequest::GetMap, _) => write_array(out, &[b"HGETALL", key]),
        (WireRequest::Delete, _) => write_array(out, &[b"DEL", key]),
        (WireRequest::Put { value, .. }, None) => write_array(out, &[b"SET", key, value]),
        (WireRequest::Put { value, .. }, Some(time)) => {
            write_array(out, &[b"SET", key, value, b"PX", time])
        }
        (WireRequest::PutIfPresent { value }, None) => {
            write_array(out, &[b"SET", key, value, b"XX"])
        }
        (WireRequest::PutIfPresent { value }, Some(time)) => {
            write_array(out, &[b"SET", key, value, b"XX", b"PX", time]);
        }
        (WireRequest::Extend, Some(time)) => write_array(out, &[b"PEXPIRE", key, time]),
        (WireRequest::Increment, _) => write_array(out, &[b"INCR", key]),
        (WireRequest::SetFields { first, count, value }, _) => {
            let names: Vec<_> = (first..first + count).map(|field| field.to_string()).collect();
            let pairs = names.iter().flat_map(|name| [name.as_bytes(), value]);
            write_array(out, &Vec::from_iter([&b"HSET"[..], key].into_iter().chain(pairs)));
        }
        (WireRequest::Scan { .. } | WireRequest::Extend, _) => {
            unreachable!("`RunArgs::build_job` refuses scans, and extensions without a lifetime")
        }
    }
    matches!(request, WireRequest::Increment | WireRequest::SetFields { .. })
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
        b'*' => {
            let mut whole = head_length;
            for _ in 0..parse_bulk_length(remaining)?.unwrap_or(0) {
                if input.get(whole).is_some_and(|kind| *kind != b'$') {
                    return Err(BenchError::Protocol(
                        "an array of other items than strings".into(),
                    ));
                }
                match parse_reply(&input[whole..])? {
                    ParsedReply::Reply { consumed, .. } | ParsedReply::Skip(consumed) => {
                        whole += consumed
                    }
                    ParsedReply::Incomplete(need) => {
                        return Ok(ParsedReply::Incomplete(whole + need));
                    }
                }
            }
            let items = &input[head_length..whole];
            (whole, if items.is_empty() { Outcome::Missing } else { Outcome::Value(items) })
        }
        other => {
            return Err(BenchError::Protocol(format!(
                "reply type {:?}, expected one of + : _ - $ *",
                char::from(other)
            )));
        }
    };
    Ok(ParsedReply::Reply { consumed, id: None, outcome })
}

impl Driver for RespDriver {
    type State = VecDeque<Awaited>;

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

    fn set_lifetime(&mut self, millis: u64) {
        self.lifetime = Some(millis.to_string());
    }

    #[inline]
    fn encode(
        &mut self,
        out: &mut Output<Self::State>,
        _id: u64,
        key: &[u8],
        request: WireRequest<'_>,
    ) {
        let lifetime = self.lifetime.as_deref().map(str::as_bytes);
        if write_command(&mut out.bytes, key, request, lifetime) && lifetime.is_some() {
            write_command(&mut out.bytes, key, WireRequest::Extend, lifetime);
            out.state.push_back(Awaited::First);
        }
        out.state.extend(lifetime.map(|_| Awaited::Last));
    }

    fn parse<'a>(
        &mut self,
        awaited: &'a mut Self::State,
        input: &'a [u8],
    ) -> Result<ParsedReply<'a>, BenchError> {
        let reply = parse_reply(input)?;
        let ParsedReply::Reply { consumed, outcome, .. } = &reply else { return Ok(reply) };
        match (awaited.pop_front(), outcome) {
            (Some(Awaited::First), Outcome::Failed(_)) => awaited[0] = Awaited::Ignored,
            (Some(Awaited::First | Awaited::Ignored), _) => {
                return Ok(ParsedReply::Skip(*consumed));
            }
            (Some(Awaited::Last) | None, _) => {}
        }
        Ok(reply)
    }

    fn is_key_absent(reply: &[u8]) -> bool {
        reply.starts_with(b":0\r")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::text::MAX_LINE_BYTES;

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
        for (input, consumed, outcome) in [
            (&b"+OK\r\n+OK\r\n"[..], 5, Outcome::Stored),
            (b"$-1\r\n", 5, Outcome::Missing),
            (b"$3\r\nabc\r\nrest", 9, Outcome::Value(b"abc")),
            (b"-OOM command not allowed\r\n", 26, Outcome::Failed("OOM".into())),
        ] {
            let expected = ParsedReply::Reply { consumed, id: None, outcome };
            assert_eq!(driver.parse(&mut VecDeque::new(), input).unwrap(), expected);
        }
    }

    #[test]
    fn increment_with_a_lifetime_ends_with_its_pexpire_or_its_error() {
        let (mut driver, mut out) = (RespDriver::new("unused"), Output::default());
        driver.set_lifetime(500);
        (0..2).for_each(|id| driver.encode(&mut out, id, b"k", WireRequest::Increment));
        assert!(
            out.bytes
                .ends_with(b"INCR\r\n$1\r\nk\r\n*3\r\n$7\r\nPEXPIRE\r\n$1\r\nk\r\n$3\r\n500\r\n")
        );
        let is_skipped = [&b":7\r\n"[..], b":1\r\n", b"-ERR\r\n", b":1\r\n"]
            .map(|reply| matches!(driver.parse(&mut out.state, reply), Ok(ParsedReply::Skip(_))));
        assert_eq!(is_skipped, [true, false, false, true]);
    }

    #[test]
    fn truncated_reply_is_incomplete() {
        let mut driver = RespDriver::new("unused");
        let whole = b"$5\r\nhello\r\n";
        for cut in 0..whole.len() {
            match driver.parse(&mut VecDeque::new(), &whole[..cut]).unwrap() {
                ParsedReply::Incomplete(need) => assert!(need > cut && need <= whole.len()),
                other => panic!("{cut} bytes gave {other:?}"),
            }
        }
    }

    #[test]
    fn malformed_reply_is_an_error() {
        let mut driver = RespDriver::new("unused");
        for bad in [&b"$9999999999999\r\n"[..], b"$x\r\n", b"\r\n", b"!what\r\n", b"+OK\n"] {
            assert!(driver.parse(&mut VecDeque::new(), bad).is_err(), "{bad:?}");
        }
        assert!(driver.parse(&mut VecDeque::new(), &[b'+'; MAX_LINE_BYTES]).is_err());
        assert!(driver.parse(&mut VecDeque::new(), b"$1\r\nabc").is_err());
    }
}
