//! Conditional writes and linearizable reads: passes them to a proposer, and encodes its verdict.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_net::codec::{ConditionalReply, GetReplyWriter, PutBody, PutReply, Request};
use coronet_net::{ErrorCode, FrameWriter, Op, ReplyHeader, RequestFlags};
use coronet_ring::CausalContext;
use coronet_ring::consensus::{
    Action, Condition, ConditionalWrite, Operation, PlainRules, Verdict, Write,
};
use coronet_ring::coordinate::quorum::CoordinationError;
use coronet_ring::upgrade::ClusterVersion;

use super::agreed::Agreement;
use super::outcome::write_put_reply;
use super::parsed_write::find_repetition;
use super::read::write_reply;
use super::router::{RoutedRequest, Router};
use crate::node::counters::count;
use crate::node::message::ConsensusRequest;
use crate::node::object_view::{ObjectView, resolve_conflict_policy};
use crate::node::shard::connections::Connections;
use crate::node::shard::context::{Context, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{NodeEnv, PendingReply};

/// A new cluster raises its version within this time. Until then requests wait for that.
const FIRST_RAISE_TIME: Duration = Duration::from_secs(8);
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Conditionals<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
}

impl<E: NodeEnv> Conditionals<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
        router: &Rc<Router<E>>,
    ) -> Self {
        Conditionals {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            router: Rc::clone(router),
        }
    }

    #[inline(never)]
    pub(super) fn execute(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &mut PendingReply,
    ) -> Result<ReplyState, RequestError> {
        let (Request::Get { key } | Request::Put(PutBody { key, .. })) = request.body else {
            let text = "only GET and PUT can have the flag LINEARIZABLE";
            return Err(RequestError::new(ErrorCode::InvalidArgument, text));
        };
        let Some(key) = self.router.route_key(keyspace, key, reply) else {
            return self.router.forward_request(request, reply);
        };
        self.context.require_replicas(key.leaf, keyspace.replication())?;
        if request.header.consistency.racks > 1 {
            let text = "a conditional request waits for a majority on any racks: omit the racks";
            return Err(RequestError::new(ErrorCode::InvalidArgument, text));
        }
        let routed = RoutedRequest { request, keyspace, key };
        let mut write = None;
        if let Request::Put(put) = &request.body {
            write = Some(self.parse_write(&routed, put)?);
            count(&self.context.counters().puts);
        } else {
            count(&self.context.counters().gets);
        }
        let request = build_request(&routed, reply, write);
        if self.context.cluster_version() > ClusterVersion::FIRST {
            self.router.start_proposer(request);
        } else {
            let waiting = Rc::clone(self).wait_for_version(request, reply.clone());
            self.context.env().spawn(TaskClass::Foreground, waiting);
        }
        Ok(ReplyState::Pending)
    }

    /// Runs a MUTATE that needs [agreement](super::agreed).
    pub(super) fn execute_mutation(
        &self,
        routed: &RoutedRequest<'_, E>,
        reply: &mut PendingReply,
        agreement: Agreement,
    ) -> Result<ReplyState, RequestError> {
        let Request::Mutate(put) = routed.request.body else {
            let text = "the request is not a mutation: report this as a bug";
            return Err(RequestError::new(ErrorCode::Internal, text));
        };
        let value = &ConditionalWrite::new(Condition::Always, Action::Mutate(put.value)).encode();
        let mut write = self.parse_write(routed, &PutBody { value, ..put })?;
        let if_unchanged = routed.request.header.flags.contains(RequestFlags::IF_UNCHANGED);
        write.plain_rules = Some(PlainRules { if_unchanged });
        count(&self.context.counters().mutations);
        reply.to.tag.is_linearizable = true;
        let mut request = build_request(routed, reply, Some(write));
        if let (Some(client), Agreement::BeforeSpread) = (&mut request.client, agreement) {
            client.prefix = routed.request.frame.to_vec();
        }
        self.router.start_proposer(request);
        Ok(ReplyState::Pending)
    }

    async fn wait_for_version(self: Rc<Self>, request: ConsensusRequest, reply: PendingReply) {
        let env = self.context.env();
        let error = loop {
            if self.context.cluster_version() > ClusterVersion::FIRST {
                return self.router.start_proposer(request);
            } else if !self.context.config().is_new_node
                || env.now().since(self.context.placed_at()) >= FIRST_RAISE_TIME
            {
                let text = "conditional writes and linearizable reads need cluster version 2: \
                            run `coronet cluster upgrade` while all nodes are up";
                break RequestError::new(ErrorCode::Unsupported, text);
            } else if reply.is_expired(env.now()) || self.context.is_draining() {
                break RequestError::deadline_exceeded();
            }
            env.sleep(VERSION_POLL_INTERVAL).await;
        };
        self.connections.send_error(&reply, &error);
    }

    fn parse_write(
        &self,
        routed: &RoutedRequest<'_, E>,
        put: &PutBody<'_>,
    ) -> Result<Write, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let now = self.store.engine().wall_micros();
        let mut write = Write::default();
        let needs_context = |it: ConditionalWrite<'_>| it.condition == Condition::Unchanged;
        if !put.context.is_empty() || ConditionalWrite::decode(put.value).is_some_and(needs_context)
        {
            let secret = self.context.config().context_secret;
            write.context = CausalContext::decode(put.context, key.hash, secret)
                .map_err(|error| RequestError::new(ErrorCode::BadContext, error.to_string()))?;
        }
        let random = || u128::from(self.context.env().random());
        write.body = put.value.to_vec();
        // The proposer needs a token to try another leader.
        write.token =
            request.token.map_or_else(|| (random() << 64 | random()).to_le_bytes(), |it| *it);
        write.repetition = request.token.and(find_repetition(request.header));
        write.first_attempt = request.header.first_attempt.unwrap_or(now);
        write.expiry = request.header.resolve_expiry(|| now);
        write.ttl = keyspace.settings.ttl;
        write.conflicts = resolve_conflict_policy(request.header, keyspace.conflicts);
        write.max_value_bytes = self.context.limits().max_value_bytes;
        write.can_have_imports = self.context.can_have_imports();
        write.surroundings = self.store.dots().describe_surroundings(keyspace.id, now);
        Ok(write)
    }
}

fn build_request<E: NodeEnv>(
    routed: &RoutedRequest<'_, E>,
    reply: &PendingReply,
    write: Option<Write>,
) -> ConsensusRequest {
    let RoutedRequest { request, keyspace, key } = *routed;
    let mut operation = Operation::default();
    operation.n = keyspace.n;
    operation.write = write;
    ConsensusRequest {
        client: Some(request.build_client_reply(keyspace, key.hash, reply)),
        keyspace: keyspace.id,
        leaf: key.leaf,
        key: key.key.to_vec(),
        deadline: compute_deadline(request.header, reply.to.arrived),
        operation,
    }
}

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
        return write_reply(reply, header, view, found, out).ok();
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
    if reply.to.op == Op::Mutate.to_u8() {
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

/// The advice for plain requests does not apply.
pub(super) fn describe_failure(error: &CoordinationError) -> RequestError {
    let text = match error {
        CoordinationError::Unavailable { alive, required } => format!(
            "{alive} replicas can take part, a conditional request needs {required}: retry when \
             more are back"
        ),
        CoordinationError::InDoubt { .. } => "no majority has confirmed the conditional write: \
            read the key, or repeat the write if it has a token"
            .to_owned(),
        _ => return error.into(),
    };
    RequestError { text: text.into(), ..error.into() }
}
