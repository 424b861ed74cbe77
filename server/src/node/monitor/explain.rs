//! Describes the steps of an explained request, for data cores and the control core.

use std::time::Duration;

use coronet_net::report::{Step, shorten_id};
use coronet_ring::rpc::operation::Verdict;
use coronet_ring::rpc::step::Extent;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{CausalContext, Dot, NodeId, ObjectRef};
use coronet_text::format_count;

/// `elapsed` counts from the arrival of the request.
pub(in crate::node) fn new_step(
    elapsed: Duration,
    event: &str,
    node: NodeId,
    detail: String,
) -> Step {
    let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    Step { micros, event: event.to_owned(), node: node.to_string(), detail }
}

/// The entries of the version vector, then single dots with a `+`; 8 digits of each actor.
pub(in crate::node) fn describe_clock(context: &CausalContext) -> Vec<String> {
    let describe = |dot: &Dot| format!("{:08x}:{}", dot.actor.0 >> 32, dot.counter);
    let dots = context.dots().iter().map(|dot| format!("+{}", describe(dot)));
    context.vector().entries().iter().map(describe).chain(dots).collect()
}

pub(in crate::node) fn describe_object(object: Option<&[u8]>) -> String {
    match object.map(ObjectRef::decode) {
        None => "no copy".to_owned(),
        Some(Err(error)) => format!("damaged copy: {error}"),
        Some(Ok(object)) => {
            let clock = describe_clock(&object.context()).join(" ");
            format!("values {}, clock [{clock}]", object.values().count())
        }
    }
}

pub(in crate::node) fn describe_request(request: &Call) -> String {
    let action = request.kind().action();
    match (request, request.find_hint_target()) {
        (Call::Step(step), _) => {
            format!("{} with ballot {}", step.decode().name(), step.decode().ballot())
        }
        (_, Some(node)) => {
            format!("{action} as the fallback for {}", shorten_id(&node.to_string()))
        }
        (_, None) => action.to_owned(),
    }
}

pub(in crate::node) fn describe_response(response: &Reply) -> String {
    match response {
        Reply::Report(object) => format!("has more: {}", describe_object(Some(object))),
        Reply::Applied { write, .. } => {
            format!("applied: {}", describe_object(Some(&write.object)))
        }
        Reply::NeedsCopies => "needs the copies of the other replicas".to_owned(),
        Reply::Stored => "stored".to_owned(),
        Reply::Copy(object) => describe_object(object.as_deref()),
        Reply::Digest(digest) => format!("digest {digest:016x}"),
        Reply::Excerpt { head, excerpt } => {
            format!("an excerpt of {} bytes, digest {head:016x}", excerpt.len())
        }
        Reply::Keys(chunk) => format_count(chunk.count_keys(), "key"),
        Reply::FeedChunk(chunk) => format_count(chunk.entries.len(), "change"),
        Reply::Promise(promise) if promise.extent == Extent::Same => {
            "promised: the same copy".to_owned()
        }
        Reply::Promise(promise) => {
            format!("promised: {}", describe_object(promise.copy.as_deref()))
        }
        Reply::Outbid(ballot) => format!("outbid by ballot {ballot}"),
        Reply::Verdict { verdict, .. } => match Verdict::decode(verdict).unwrap_or_default() {
            Verdict { written: Some(_), .. } => "the leader has written".to_owned(),
            Verdict { found, .. } => {
                format!("the leader has found: {}", describe_object(found.as_deref()))
            }
        },
        Reply::Results { results, .. } => match results.first() {
            Some(Ok(verdict)) if verdict.written.is_some() => "has written".to_owned(),
            Some(Ok(verdict)) => {
                format!("has found: {}", describe_object(verdict.found.as_deref()))
            }
            Some(Err(error)) => format!("refused: {error}"),
            None => "unexpected response".to_owned(),
        },
        Reply::Waiting => "the leader is at work on earlier requests".to_owned(),
        Reply::InDoubt => "the leader is in doubt".to_owned(),
        Reply::Refused(error) => format!("refused: {error}"),
        _ => "unexpected response".to_owned(),
    }
}

/// Prefixes a step with the position of its key in a MULTI_GET.
pub(in crate::node) fn prefix_key_index(index: u16, detail: &str) -> String {
    format!("key {index}: {detail}")
}
