//! Turns the verdict of a proposer into a reply.

use crate::node::request::Order;
use coronet_net::codec::{ConditionalReply, GetReplyWriter, PutReply};
use coronet_net::{FrameWriter, Op, ReplyHeader};
use coronet_ring::rpc::CoordinationError;
use coronet_ring::rpc::operation::Verdict;

use super::outcome::write_put_reply;
use super::read::write_reply;
use crate::node::PendingReply;
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::ObjectView;

/// Writes nothing and returns `None` if object or context cannot be encoded.
pub(super) fn write_verdict(
    reply: &PendingReply,
    header: &ReplyHeader,
    view: ObjectView,
    verdict: &[u8],
    out: &mut Vec<u8>,
) -> Option<()> {
    let Verdict { written, found, tested_at, .. } = Verdict::decode(verdict)?;
    let found = found.as_deref();
    let view = ObjectView { now: tested_at, ..view };
    if reply.to.op == Op::Get.to_u8() {
        return write_reply(reply, header, view, found, out).ok().map(drop);
    }
    if let Some(written) = written.as_ref().filter(|it| !it.script_reply.is_empty()) {
        let mut frame = FrameWriter::reply(out, header);
        frame.body().extend_from_slice(&written.script_reply);
        frame.finish();
        return Some(());
    }
    let mut context = Vec::new();
    if let Some(written) = &written {
        match written.result {
            Some(result) => context.extend(result.to_le_bytes()),
            None => {
                written.context.encode(view.hash, view.context_secret, &mut context).ok()?;
            }
        }
    }
    if reply.to.route.order == Order::Implied {
        write_put_reply(header, written?.hlc, &context, out);
        return Some(());
    }
    let mut frame = FrameWriter::reply(out, header);
    let written = written.map(|written| PutReply { hlc: written.hlc, context: &context });
    ConditionalReply::write_start(frame.body(), written);
    view.write_get_reply(found, GetReplyWriter::new(frame.body())).ok()?;
    frame.finish();
    Some(())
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
