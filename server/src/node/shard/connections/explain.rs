//! Explains requests with the flag EXPLAIN, on the core that holds their connection.
//!
//! The control core sends the steps of a coordinator here, ahead of its outcome.

use std::rc::Rc;

use coronet_net::codec::{GetReply, PutReply, Request};
use coronet_net::report::{ExplainedReplica, Explanation, Step};
use coronet_net::{
    FrameWriter, Op, QuorumMode, ReplyFlags, ReplyFrame, ReplyHeader, RequestFlags, RequestHeader,
    Status,
};
use coronet_ring::quorum::QuorumSize;
use coronet_ring::{CausalContext, NodeId, PartitionId, Replication, key_hash};

use super::connection::Connection;
use crate::node::monitor::explain::{describe_clock, new_step};
use crate::node::shard::context::Context;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{Keyspaces, OpenKeyspace};
use crate::node::{NodeEnv, ReplyAddress, to_micros};

/// Bounds the steps of one explanation, because a listing has two per replica and partition.
const MAX_STEPS: usize = 64;
/// Keys of a MULTI_GET whose replicas and steps are listed.
pub(in crate::node::shard) const MAX_EXPLAINED_KEYS: usize = 8;

#[derive(Debug)]
pub(super) struct PendingExplanation {
    request_id: u64,
    /// Hash of key and keyspace, if the request has one key.
    hash: Option<u64>,
    explanation: Explanation,
}

pub(super) struct Explainer<E: NodeEnv> {
    context: Rc<Context<E>>,
    keyspaces: Rc<Keyspaces<E>>,
}

impl<E: NodeEnv> Explainer<E> {
    pub(super) fn new(context: &Rc<Context<E>>, keyspaces: &Rc<Keyspaces<E>>) -> Self {
        Explainer { context: Rc::clone(context), keyspaces: Rc::clone(keyspaces) }
    }

    #[cold]
    pub(super) fn start_explanation(&self, conn: &mut Connection, request: &DecodedRequest<'_>) {
        let header = request.header;
        let mut explanation = Explanation {
            node: self.context.config().node_id.to_string(),
            op: header.op.name().to_owned(),
            epoch: self.context.replica_sets().epoch().0,
            ..Explanation::default()
        };
        if let Some(keyspace) = self.keyspaces.get(header.keyspace)
            && header.op.has_keyspace()
        {
            explanation.quorum = self.describe_quorum(conn, header, &keyspace);
            let keys: Vec<_> = match &request.body {
                Request::MultiGet(keys) => keys.iter().take(MAX_EXPLAINED_KEYS).collect(),
                body => body.key().into_iter().collect(),
            };
            let replicas =
                keys.iter().flat_map(|key| self.describe_replicas(key, keyspace.replication()));
            explanation.replicas = replicas.collect();
        }
        let key = request.body.key();
        if let Some(owner) = key.map(|key| self.context.partition_map().core_of_key(key))
            && owner != self.context.me()
        {
            let detail = format!("from {} to {owner}, which owns the key", self.context.me());
            let elapsed = request.now.since(conn.input.arrived());
            explanation.steps.push(new_step(
                elapsed,
                "forward",
                self.context.config().node_id,
                detail,
            ));
        }
        let hash = key.map(|key| header.keyspace.bind_hash(key_hash(key)));
        let request_id = header.request_id;
        conn.explanations.push(PendingExplanation { request_id, hash, explanation });
    }

    fn describe_quorum(
        &self,
        conn: &Connection,
        header: &RequestHeader,
        keyspace: &OpenKeyspace<E>,
    ) -> String {
        let n = self.context.count_replicas(keyspace.replication());
        if keyspace.is_linearizable(&self.context) {
            return format!("a strict majority of N = {n}, in a linearizable keyspace");
        }
        let defaults = keyspace.quorum_defaults();
        let options = self.context.build_put_options(header, defaults, self.context.env().now());
        let (name, quorum) = match header.op.is_write() {
            true => ("W", options.quorum),
            false => ("R", self.context.resolve_read_quorum(header, defaults)),
        };
        let mode = if options.mode == QuorumMode::Strict { "strict" } else { "sloppy" };
        match quorum.count_required(n) {
            _ if header.flags.contains(RequestFlags::LINEARIZABLE)
                || keyspace.needs_round(&self.context, header, conn.is_redis()) =>
            {
                format!("a strict majority of N = {n}")
            }
            Some(_) if quorum == QuorumSize::AVAILABLE => {
                format!("{name} = available of N = {n}, {mode}")
            }
            Some(count) => format!("{name} = {count} of N = {n}, {mode}"),
            None => format!("{name} is out of range for N = {n}"),
        }
    }

    fn describe_replicas(&self, key: &[u8], replication: Replication) -> Vec<ExplainedReplica> {
        let leaf = self.context.partition_map().locate_key(key);
        let set = self.context.replicas(leaf, replication);
        let describe = |node, role| self.describe_replica(leaf.partition, node, role);
        let unreachable = set.replicas.iter().filter(|peer| !peer.alive).count();
        let fallbacks = set.fallbacks.iter().filter(|peer| peer.alive).take(unreachable);
        let replicas = set.replicas.iter().map(|peer| describe(peer.node, "replica"));
        replicas
            .chain(
                set.moving.iter().map(|to| describe(to.peer.node, "replica during the transfer")),
            )
            .chain(fallbacks.map(|peer| describe(peer.node, "fallback replica")))
            .collect()
    }

    fn describe_replica(
        &self,
        partition: PartitionId,
        node: NodeId,
        role: &str,
    ) -> ExplainedReplica {
        let sets = self.context.replica_sets();
        let view = sets.view();
        let placed = view.topology.as_ref().and_then(|known| known.table().node(node));
        let reason = match view.members.iter().find(|member| member.node == node) {
            _ if node == self.context.config().node_id => format!("{role}, this node"),
            Some(member) if member.is_reachable => {
                format!("{role}, reachable, latency class {}", member.latency_class)
            }
            _ => format!("{role}, unreachable"),
        };
        let rack = placed.map(|placed| placed.rack.clone()).unwrap_or_default();
        ExplainedReplica {
            partition: partition.0,
            node: node.to_string(),
            rack,
            is_serving: role == "replica",
            reason,
        }
    }

    /// Inserts the explanation ahead of the reply at `start` of the output.
    #[cold]
    pub(super) fn finish_explanation(
        &self,
        conn: &mut Connection,
        to: &ReplyAddress,
        start: usize,
        state: ReplyState,
    ) {
        let at = conn.explanations.iter().position(|known| known.request_id == to.request_id);
        let Some(at) = at else { return };
        let PendingExplanation { hash, mut explanation, .. } = conn.explanations.swap_remove(at);
        let Some((reply, _)) = ReplyFrame::split_own(&conn.output[start..]) else { return };
        let now = self.context.env().now();
        if let Some(context) = hash.and_then(|hash| self.decode_reply_context(&reply, hash)) {
            explanation.clock = describe_clock(&context);
            if explanation.steps.iter().all(|step| step.event == "forward") {
                let detail = describe_local(&reply.header, state).to_owned();
                let step =
                    new_step(now.since(to.arrived), "local", self.context.config().node_id, detail);
                explanation.steps.push(step);
            }
        }
        // The keys of a MULTI_GET report from several cores.
        let listed = explanation.steps.len().min(MAX_STEPS);
        explanation.steps[..listed].sort_by_key(|step| step.micros);
        explanation.result = describe_result(&reply.header);
        explanation.micros = to_micros(now).saturating_sub(to_micros(to.arrived));
        let flags = ReplyFlags::MORE | ReplyFlags::EXPLANATION;
        let header = ReplyHeader { flags, status: Status::Ok, ..reply.header };
        let mut reply = conn.output.split_off(start);
        let mut frame = FrameWriter::reply(&mut conn.output, &header);
        explanation.write(frame.body());
        frame.finish();
        conn.output.append(&mut reply);
    }

    fn decode_reply_context(&self, reply: &ReplyFrame<'_>, hash: u64) -> Option<CausalContext> {
        let decode =
            |bytes| CausalContext::decode(bytes, hash, self.context.config().context_secret).ok();
        match (reply.header.status, Op::from_u8(reply.header.op)?) {
            (Status::Error(_), _) => None,
            (_, Op::Get) => decode(GetReply::decode(reply.body).ok()?.context()),
            _ => decode(PutReply::decode(reply.body).ok()?.context),
        }
    }
}

/// Describes a request for one key that needed no coordinator.
fn describe_local(header: &ReplyHeader, state: ReplyState) -> &'static str {
    match state {
        _ if header.op != Op::Get.to_u8() => "applied and committed; there is no other replica",
        _ if header.flags.contains(ReplyFlags::FORWARDED) => "read; one copy is enough",
        ReplyState::Written => "read from memory; one copy is enough",
        ReplyState::Pending => "read from disk; one copy is enough",
    }
}

fn describe_result(header: &ReplyHeader) -> String {
    let mut text = match header.status {
        Status::Ok => "ok".to_owned(),
        Status::NotFound => "no value".to_owned(),
        Status::Error(code) => code.to_string(),
    };
    if header.acks > 0 {
        text.push_str(&format!(", acks {}", header.acks));
    }
    if header.flags.contains(ReplyFlags::SLOPPY) {
        text.push_str(", sloppy");
    }
    if header.flags.contains(ReplyFlags::REPAIRED) {
        text.push_str(", repaired");
    }
    if header.flags.contains(ReplyFlags::HEDGED) {
        text.push_str(", hedged");
    }
    text
}

pub(super) fn add_steps(conn: &mut Connection, to: &ReplyAddress, new_steps: Vec<Step>) {
    let mut all = conn.explanations.iter_mut();
    let Some(pending) = all.find(|known| known.request_id == to.request_id) else { return };
    let steps = &mut pending.explanation.steps;
    steps.extend(new_steps);
    steps.truncate(MAX_STEPS + 1);
    if let Some(last) = steps.get_mut(MAX_STEPS) {
        last.event = "omitted".to_owned();
        last.detail = format!("only the first {MAX_STEPS} steps are listed");
    }
}
