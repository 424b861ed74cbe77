//! Turns the verdict of a proposer into the result that its client has asked for.

use coronet_net::Op;
use coronet_ring::rpc::CoordinationError;
use coronet_ring::rpc::operation::{Verdict, Written};

use crate::node::message::{ClientReply, PendingReply};
use crate::node::request::Order;
use crate::node::shard::completion::{FoundObject, Success};
use crate::node::shard::error::RequestError;

/// `secret`: that of contexts.
pub(super) fn interpret_verdict(
    client: &ClientReply,
    verdict: Box<Verdict>,
    secret: u64,
) -> Result<Success, RequestError> {
    let to = client.address();
    if to.op == Op::Get.to_u8() || to.op == Op::MultiGet.to_u8() {
        let found = FoundObject { object: verdict.found, tested_at: Some(verdict.tested_at) };
        return Ok(match client.selection() {
            [] => Success::Read(found),
            _ => Success::Confirmed(found),
        });
    }
    if to.route.order == Order::Requested {
        return Ok(Success::Decided(verdict));
    }
    let written = verdict.written.ok_or_else(RequestError::damaged_verdict)?;
    let result = encode_result(&written, client.hash, secret);
    Ok(Success::Written {
        hlc: written.hlc,
        result: result.ok_or_else(RequestError::damaged_verdict)?,
    })
}

/// The number that a mutation returns, or else the next context. `None` if that is too large.
pub(super) fn encode_result(written: &Written, hash: u64, secret: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match written.result {
        Some(number) => bytes.extend(number.to_le_bytes()),
        None => _ = written.context.encode(hash, secret, &mut bytes).ok()?,
    }
    Some(bytes)
}

/// The advice for plain requests does not apply: no smaller quorum would do.
pub(super) fn describe_failure(reply: &PendingReply, error: &CoordinationError) -> RequestError {
    let is_conditional = reply.to.route.order != Order::Implied && !reply.to.route.is_redis();
    let text = match error {
        CoordinationError::Unavailable { alive, required } => {
            let what = if is_conditional { "a conditional request" } else { "the request" };
            format!(
                "{alive} replicas can take part, {what} needs {required}: retry when more are back"
            )
        }
        CoordinationError::InDoubt { .. } if is_conditional => "no majority has confirmed the \
            conditional write: read the key, or repeat the write if it has a token"
            .to_owned(),
        _ => return error.into(),
    };
    RequestError { text: text.into(), ..error.into() }
}
