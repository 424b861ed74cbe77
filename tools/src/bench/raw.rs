//! Fixed-size frames without content: the baseline for the cost of moving the same number of bytes.

use std::time::Duration;

use super::driver::{BenchError, Driver, Outcome, Output, ParsedReply, WireRequest, dial};
use super::stream::Stream;

/// Drives a responder that returns `reply_bytes` for each request.
#[derive(Clone)]
pub struct RawDriver {
    addr: String,
    request: Vec<u8>,
    reply_bytes: usize,
    /// The value is the tail of the reply.
    value_bytes: usize,
}

impl RawDriver {
    pub fn new(
        addr: &str,
        request_bytes: usize,
        reply_bytes: usize,
        value_bytes: usize,
    ) -> Result<Self, BenchError> {
        if request_bytes == 0 {
            return Err(BenchError::Refused("--raw-request is 0: use at least 1 byte".to_owned()));
        }
        if reply_bytes < value_bytes.max(1) {
            return Err(BenchError::Refused(format!(
                "replies of {reply_bytes} bytes cannot hold values of {value_bytes} bytes: raise \
                 --raw-reply to at least that size"
            )));
        }
        let request = vec![0x5A; request_bytes];
        Ok(RawDriver { addr: addr.to_owned(), request, reply_bytes, value_bytes })
    }
}

impl Driver for RawDriver {
    type State = ();

    fn nodes(&self) -> Vec<String> {
        vec![self.addr.clone()]
    }

    fn connect(&self, _: usize, _: usize, timeout: Duration) -> Result<Stream, BenchError> {
        dial(&self.addr, timeout)
    }

    fn encode(&mut self, out: &mut Output, _id: u64, _key: &[u8], _request: WireRequest<'_>) {
        out.bytes.extend_from_slice(&self.request);
    }

    fn parse<'a>(&mut self, _: &'a mut (), input: &'a [u8]) -> Result<ParsedReply<'a>, BenchError> {
        match input.get(..self.reply_bytes) {
            None => Ok(ParsedReply::Incomplete(self.reply_bytes)),
            Some(reply) => {
                let outcome = Outcome::Value(&reply[self.reply_bytes - self.value_bytes..]);
                Ok(ParsedReply::Reply { consumed: self.reply_bytes, id: None, outcome })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_split_by_size() {
        let mut driver = RawDriver::new("unused", 10, 8, 3).unwrap();
        let mut out = Output::default();
        driver.encode(&mut out, 0, b"any", WireRequest::Get);
        assert_eq!(out.bytes.len(), 10);
        assert_eq!(driver.parse(&mut (), b"1234567").unwrap(), ParsedReply::Incomplete(8));
        let whole = ParsedReply::Reply { consumed: 8, id: None, outcome: Outcome::Value(b"678") };
        assert_eq!(driver.parse(&mut (), b"12345678more").unwrap(), whole);
        assert!(RawDriver::new("unused", 10, 2, 3).is_err());
    }
}
