//! RESP with writes that wait for replicas.
//!
//! WAIT covers all earlier writes of its connection and blocks all later commands. One WAIT per
//! write would therefore limit a connection to one write per round trip to the replica. Instead,
//! one WAIT follows each batch that contains writes, and its reply completes all of them.

use std::collections::VecDeque;
use std::time::Duration;

use super::driver::{BenchError, Driver, Outcome, Output, ParsedReply, WireRequest};
use super::resp::{RespDriver, parse_reply, write_bulk, write_command};
use super::stream::Stream;

#[derive(Clone)]
pub struct RespWaitDriver {
    resp: RespDriver,
    replicas: u16,
    wait_command: Vec<u8>,
}

/// A command in flight, with the id of its request.
#[derive(Clone, Copy)]
enum SentCommand {
    Read(u64),
    Write(u64),
    Wait,
}

#[derive(Default)]
pub struct WaitState {
    /// Oldest first.
    sent: VecDeque<SentCommand>,
    /// A write has been encoded since the last WAIT.
    needs_wait: bool,
    /// Ids of the writes that the primary has applied and the next WAIT reply completes.
    unconfirmed: VecDeque<u64>,
}

impl RespWaitDriver {
    /// WAIT gives up after half of `timeout`, so that a missing replica fails writes, not
    /// connections.
    pub fn new(addr: &str, replicas: u16, timeout: Duration) -> RespWaitDriver {
        let millis = (timeout.as_millis() / 2).max(1);
        let mut wait_command = b"*3\r\n$4\r\nWAIT\r\n".to_vec();
        write_bulk(&mut wait_command, replicas.to_string().as_bytes());
        write_bulk(&mut wait_command, millis.to_string().as_bytes());
        RespWaitDriver { resp: RespDriver::new(addr), replicas, wait_command }
    }

    /// The outcome of the writes that a WAIT with this `reply` covers.
    fn judge_wait<'a>(&self, reply: &[u8], parsed: Outcome<'a>) -> Result<Outcome<'a>, BenchError> {
        if matches!(parsed, Outcome::Failed(_)) {
            return Ok(parsed);
        }
        let digits = reply.trim_ascii_end().strip_prefix(b":").unwrap_or_default();
        match std::str::from_utf8(digits).unwrap_or_default().parse::<u32>() {
            Ok(count) if count >= self.replicas.into() => Ok(Outcome::Stored),
            Ok(_) => Ok(Outcome::Failed("too-few-replicas".into())),
            Err(_) => Err(BenchError::Protocol("a reply to WAIT that is not a count".into())),
        }
    }
}

impl Driver for RespWaitDriver {
    type State = WaitState;

    fn nodes(&self) -> Vec<String> {
        self.resp.nodes()
    }

    fn connect(&self, number: usize, node: usize, timeout: Duration) -> Result<Stream, BenchError> {
        self.resp.connect(number, node, timeout)
    }

    fn encode(
        &mut self,
        out: &mut Output<WaitState>,
        id: u64,
        key: &[u8],
        request: WireRequest<'_>,
    ) {
        write_command(&mut out.bytes, key, request, None);
        if matches!(request, WireRequest::Get) {
            out.state.sent.push_back(SentCommand::Read(id));
        } else {
            out.state.sent.push_back(SentCommand::Write(id));
            out.state.needs_wait = true;
        }
    }

    fn finish_batch(&mut self, out: &mut Output<WaitState>) -> Result<(), BenchError> {
        if out.state.needs_wait {
            out.state.needs_wait = false;
            out.state.sent.push_back(SentCommand::Wait);
            out.bytes.extend_from_slice(&self.wait_command);
        }
        Ok(())
    }

    fn parse<'a>(
        &mut self,
        state: &'a mut WaitState,
        input: &'a [u8],
    ) -> Result<ParsedReply<'a>, BenchError> {
        let (consumed, outcome) = match parse_reply(input)? {
            ParsedReply::Reply { consumed, outcome, .. } => (consumed, outcome),
            other => return Ok(other),
        };
        match state.sent.pop_front() {
            None => Err(BenchError::Protocol("a reply while no command is in flight".into())),
            Some(SentCommand::Write(id)) if outcome == Outcome::Stored => {
                state.unconfirmed.push_back(id);
                Ok(ParsedReply::Skip(consumed))
            }
            Some(SentCommand::Read(id) | SentCommand::Write(id)) => {
                Ok(ParsedReply::Reply { consumed, id: Some(id), outcome })
            }
            Some(SentCommand::Wait) => {
                let outcome = self.judge_wait(&input[..consumed], outcome)?;
                let Some(id) = state.unconfirmed.pop_front() else {
                    return Ok(ParsedReply::Skip(consumed));
                };
                // The reply stays in the input until each of its writes is complete.
                state.sent.push_front(SentCommand::Wait);
                Ok(ParsedReply::Reply { consumed: 0, id: Some(id), outcome })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a write, a read and a delete with the ids 0 to 2.
    fn send_batch() -> (RespWaitDriver, Output<WaitState>) {
        let mut driver = RespWaitDriver::new("unused", 2, Duration::from_secs(1));
        let mut out = Output::default();
        driver.encode(&mut out, 0, b"k", WireRequest::Put { value: b"v", context: &[] });
        driver.encode(&mut out, 1, b"k", WireRequest::Get);
        driver.encode(&mut out, 2, b"k", WireRequest::Delete);
        driver.finish_batch(&mut out).unwrap();
        (driver, out)
    }

    /// Lists the requests of `send_batch` that `input` completes.
    fn complete_batch(input: &str) -> Result<String, BenchError> {
        let (mut driver, mut out) = send_batch();
        let mut input = input.as_bytes();
        let mut completed = Vec::new();
        loop {
            match driver.parse(&mut out.state, input)? {
                ParsedReply::Reply { consumed, id, outcome } => {
                    completed.push(format!("{} {outcome:?}", id.unwrap()));
                    input = &input[consumed..];
                }
                ParsedReply::Skip(consumed) => input = &input[consumed..],
                ParsedReply::Incomplete(_) => return Ok(completed.join(", ")),
            }
        }
    }

    #[test]
    fn only_a_batch_with_writes_ends_in_one_wait() {
        let (mut driver, mut out) = send_batch();
        assert!(out.bytes.ends_with(b"k\r\n*3\r\n$4\r\nWAIT\r\n$1\r\n2\r\n$3\r\n500\r\n"));
        out.bytes.clear();
        driver.encode(&mut out, 3, b"k", WireRequest::Get);
        driver.finish_batch(&mut out).unwrap();
        assert_eq!(out.bytes, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
    }

    #[test]
    fn writes_complete_with_the_reply_to_wait() {
        assert_eq!(complete_batch("+OK\r\n$-1\r\n:1\r\n:2\r").unwrap(), "1 Missing");
        let completed = complete_batch("+OK\r\n$-1\r\n:1\r\n:2\r\n").unwrap();
        assert_eq!(completed, "1 Missing, 0 Stored, 2 Stored");
    }

    #[test]
    fn failed_write_or_wait_fails_the_request() {
        let completed = complete_batch("-OOM\r\n$-1\r\n:1\r\n:1\r\n").unwrap();
        assert_eq!(completed, r#"0 Failed("OOM"), 1 Missing, 2 Failed("too-few-replicas")"#);
        let completed = complete_batch("+OK\r\n$-1\r\n:1\r\n-ERR unknown\r\n").unwrap();
        assert_eq!(completed, r#"1 Missing, 0 Failed("ERR"), 2 Failed("ERR")"#);
    }

    #[test]
    fn malformed_or_surplus_reply_is_an_error() {
        assert!(complete_batch("+OK\r\n$-1\r\n:1\r\n+OK\r\n").is_err());
        assert!(complete_batch("+OK\r\n$-1\r\n:1\r\n:2\r\n:2\r\n").is_err());
    }
}
