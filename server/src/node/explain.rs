//! Describes the steps of an explained request, for data cores and the control core.

use std::time::Duration;

use coronet_net::report::{Step, shorten_id};
use coronet_net::text::format_count;
use coronet_ring::consensus;
use coronet_ring::coordinate::message::{ReplicaRequest, ReplicaResponse};
use coronet_ring::coordinate::preface::is_report;
use coronet_ring::{CausalContext, Dot, NodeId, ObjectRef};

/// `elapsed` counts from the arrival of the request.
pub(super) fn new_step(elapsed: Duration, event: &str, node: NodeId, detail: String) -> Step {
    let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    Step { micros, event: event.to_owned(), node: node.to_string(), detail }
}

/// The entries of the version vector, then single dots with a `+`; 8 digits of each actor.
pub(super) fn describe_clock(context: &CausalContext) -> Vec<String> {
    let describe = |dot: &Dot| format!("{:08x}:{}", dot.actor.0 >> 32, dot.counter);
    let dots = context.dots().iter().map(|dot| format!("+{}", describe(dot)));
    context.vector().entries().iter().map(describe).chain(dots).collect()
}

pub(super) fn describe_object(object: Option<&[u8]>) -> String {
    match object.map(ObjectRef::decode) {
        None => "no copy".to_owned(),
        Some(Err(error)) => format!("damaged copy: {error}"),
        Some(Ok(object)) => {
            let clock = describe_clock(&object.context()).join(" ");
            format!("values {}, clock [{clock}]", object.values().count())
        }
    }
}

pub(super) fn describe_request(request: &ReplicaRequest) -> String {
    if let Some(step) = consensus::Step::from_request(request) {
        return format!("{} with ballot {}", step.name(), step.ballot());
    }
    if consensus::Forward::decode_request(request).is_some() {
        return "run the rounds as the leader".to_owned();
    }
    let (action, hint_for) = match request {
        ReplicaRequest::Apply { hint_for, .. } => ("apply the write", *hint_for),
        ReplicaRequest::Merge { hint_for, .. } => ("merge the object", *hint_for),
        ReplicaRequest::MergeDelta { hint_for, .. } => ("merge the delta", *hint_for),
        ReplicaRequest::Read { .. } => ("read", None),
        ReplicaRequest::ReadFeed(_) => ("read a feed log", None),
        _ => ("list a partition", None),
    };
    match hint_for {
        Some(node) => format!("{action} as the fallback for {}", shorten_id(&node.to_string())),
        None => action.to_owned(),
    }
}

pub(super) fn describe_response(response: &ReplicaResponse) -> String {
    match response {
        ReplicaResponse::Applied { object, .. } if is_report(response) => {
            format!("has more: {}", describe_object(Some(object)))
        }
        ReplicaResponse::Applied { object, .. } => {
            format!("applied: {}", describe_object(Some(object)))
        }
        ReplicaResponse::Stored => "stored".to_owned(),
        ReplicaResponse::Copy(object) => describe_object(object.as_deref()),
        ReplicaResponse::Digest(digest) => format!("digest {digest:016x}"),
        ReplicaResponse::Keys { entries, .. } => {
            format_count(entries.iter().filter(|entry| !entry.key.is_empty()).count(), "key")
        }
        ReplicaResponse::FeedChunk(chunk) => format_count(chunk.entries.len(), "change"),
        ReplicaResponse::Refused(error) => format!("refused: {error}"),
        _ => "unexpected response".to_owned(),
    }
}

/// Prefixes a step with the position of its key in a MULTI_GET.
pub(super) fn prefix_key_index(index: u16, detail: &str) -> String {
    format!("key {index}: {detail}")
}
