//! Checks of single responses: enough nodes of the right kind, and causal contexts bound to their
//! key.

use coronet_net::codec::{PutBody, Request};
use coronet_net::{Op, Quorum, QuorumMode, RequestHeader, Status};
use coronet_ring::KeyspaceId;
use coronet_sim::SimEnv;

use super::history::History;
use super::requests::{self, GetRequest, RESPONSE_TIMEOUT, with_timeout};
use crate::Client;

pub(super) fn resolve_quorum(quorum: Quorum, replicas: u8) -> u8 {
    match quorum {
        Quorum::DEFAULT | Quorum::MAJORITY => replicas / 2 + 1,
        Quorum::AVAILABLE => 1,
        Quorum::ALL => replicas,
        Quorum(count) => count,
    }
}

/// The quorum that a request demanded, and the nodes that its reply counted.
pub(super) struct QuorumReply {
    /// "read" or "write".
    pub operation: &'static str,
    pub quorum: Quorum,
    pub mode: Option<QuorumMode>,
    pub nodes: u8,
    /// Whether `nodes` includes fallback replicas.
    pub is_sloppy: bool,
}

/// Checks that enough nodes responded, and that fallback replicas did so only in sloppy mode.
pub(super) fn check_quorum(history: &mut History, key: &[u8], reply: &QuorumReply) {
    let QuorumReply { operation, quorum, mode, nodes, is_sloppy } = *reply;
    let required = resolve_quorum(quorum, history.min_replicas());
    let is_unconfirmed = quorum == Quorum::AVAILABLE && operation == "read" && is_sloppy;
    if nodes < required && !is_unconfirmed {
        let text =
            format!("quorum: {nodes} nodes responded to a {operation} that needs {required}");
        history.report_violation(key, &text);
    }
    if history.is_strict_mode(mode) && is_sloppy {
        history.report_violation(
            key,
            &format!("quorum: fallback replicas counted toward a strict {operation}"),
        );
    }
}

/// Writes a key with the causal context of another one; reports if the node accepts it. Both are in
/// the default keyspace.
pub(super) async fn check_context_binding(
    env: &SimEnv,
    client: &Client,
    from: &[u8],
    to: &[u8],
) -> Option<String> {
    let read = GetRequest::new_strict(KeyspaceId::DEFAULT, from, Quorum::ALL);
    let found = requests::get(env, client, &read).await.ok()?;
    let context = Some(&found.context).filter(|context| !context.is_empty())?;
    let request = Request::Put(PutBody { key: to, context, value: b"foreign" });
    let header = RequestHeader { w: Quorum(1), ..RequestHeader::new(Op::Put, 0) };
    let reply = with_timeout(env, RESPONSE_TIMEOUT, client.call(&request, &header, None)).await??;
    (reply.header.status == Status::Ok)
        .then(|| "context: a node accepted the context of another key".to_owned())
}
