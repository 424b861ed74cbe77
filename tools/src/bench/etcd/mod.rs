//! The KV service of etcd (Range, Put, DeleteRange, Txn) over gRPC without TLS.
//!
//! Each request is one unary call on an HTTP/2 stream of its own, so replies arrive in any order.
//! `protobuf` encodes the messages, `http2` tracks streams and flow control, `frame` and `hpack`
//! are its wire formats. Reads are linearizable, the default of etcd. A conditional write is
//! a Txn that puts the value if the version of the key is above 0.
//!
//! Limits: only the HTTP/2 that a gRPC server sends is supported. Padding, priorities,
//! CONTINUATION, server push and compressed messages abort the run.
//!
//! Invariant: a request succeeds only with trailers that have the status 0.

mod frame;
mod hpack;
mod http2;
mod protobuf;

use std::io::Write;
use std::time::Duration;

use self::http2::{CallEnd, Http2State, Progress};
use self::protobuf::Method;
use super::driver::{BenchError, Driver, Outcome, Output, ParsedReply, WireRequest, dial};
use super::stream::Stream;

/// Spreads the connections evenly over the members.
#[derive(Clone)]
pub struct EtcdDriver {
    members: Vec<String>,
    is_conditional: bool,
}

impl EtcdDriver {
    /// `addrs` is a comma-separated list.
    pub fn new(addrs: &str) -> EtcdDriver {
        EtcdDriver { members: addrs.split(',').map(str::to_owned).collect(), is_conditional: false }
    }
}

fn build_error(what: &str) -> BenchError {
    BenchError::Protocol(what.to_owned())
}

/// Names the gRPC status codes that etcd returns under load or for a wrong setup.
fn describe_status(status: u8) -> Outcome<'static> {
    Outcome::Failed(match status {
        3 => "invalid-argument".into(),
        4 => "deadline-exceeded".into(),
        8 => "resource-exhausted".into(),
        14 => "unavailable".into(),
        other => format!("grpc-status-{other}").into(),
    })
}

impl Driver for EtcdDriver {
    type State = Http2State;

    fn nodes(&self) -> Vec<String> {
        self.members.clone()
    }

    fn preferred_node(&self, number: usize) -> usize {
        number % self.members.len()
    }

    fn connect(&self, _: usize, node: usize, timeout: Duration) -> Result<Stream, BenchError> {
        let addr = &self.members[node];
        let mut stream = dial(addr, timeout)?;
        let failed = |e| BenchError::io(format!("starting HTTP/2 with {addr} (check --etcd)"), e);
        stream.write_all(&http2::build_preface()).map_err(failed)?;
        // The server's SETTINGS stay in the socket for `parse`. The length of that frame begins
        // with a zero byte, unlike a reply in a text protocol.
        let mut first = [0xFF];
        stream.socket.peek(&mut first).map_err(failed)?;
        if first != [0] {
            return Err(BenchError::Refused(format!(
                "{addr} does not speak HTTP/2 without TLS: check that --etcd names a client port"
            )));
        }
        Ok(stream)
    }

    fn set_conditional(&mut self, is_conditional: bool) {
        self.is_conditional = is_conditional;
    }

    fn encode(
        &mut self,
        out: &mut Output<Http2State>,
        id: u64,
        key: &[u8],
        request: WireRequest<'_>,
    ) {
        let (method, value) = match request {
            WireRequest::Get => (Method::Range, &[][..]),
            WireRequest::Put { value, .. } if self.is_conditional => (Method::Txn, value),
            WireRequest::Put { value, .. } => (Method::Put, value),
            WireRequest::Delete => (Method::DeleteRange, &[][..]),
            _ => unreachable!("`RunArgs::check_support` refuses other requests"),
        };
        out.state.start_call(
            &mut out.bytes,
            id,
            method,
            protobuf::encode_request(method, key, value),
        );
    }

    fn finish_batch(&mut self, out: &mut Output<Http2State>) -> Result<(), BenchError> {
        out.state.write_pending(&mut out.bytes)
    }

    fn parse<'a>(
        &mut self,
        state: &'a mut Http2State,
        input: &'a [u8],
    ) -> Result<ParsedReply<'a>, BenchError> {
        let consumed = frame::measure_frame(input)?;
        let Some(frame) = input.get(..consumed).and_then(frame::Frame::parse) else {
            return Ok(ParsedReply::Incomplete(consumed));
        };
        let Progress::Ended { call, end } = state.receive_frame(&frame)? else {
            return Ok(ParsedReply::Skip(consumed));
        };
        let outcome = match end {
            CallEnd::Status(0) => protobuf::decode_response(call.method, &call.response)?,
            CallEnd::Status(status) => describe_status(status),
            CallEnd::NoStatus => Outcome::Failed("no-grpc-status".into()),
            CallEnd::Reset => Outcome::Failed("stream-reset".into()),
        };
        Ok(ParsedReply::Reply { consumed, id: Some(call.id), outcome })
    }
}

#[cfg(test)]
mod tests;
