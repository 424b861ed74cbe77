//! Passes requests to a proposer: conditional writes, linearizable reads, and the requests for the
//! keys of a linearizable keyspace, whose reads try [without one](super::read) first.

use std::rc::Rc;

use crate::node::request::Order;
use coronet_net::codec::Request;
use coronet_net::front_end::KeyOrder;
use coronet_net::{ErrorCode, Quorum};
use coronet_probe::{Bug, seeded};
use coronet_ring::quorum::QuorumMode;
use coronet_ring::rpc::operation::{Operation, Write};
use coronet_ring::{KeyspaceId, Topology};

use super::agreed::Agreement;
use super::proposal::Proposal;
use super::read::Reads;
use super::router::{RoutedRequest, Router};
use crate::node::message::{ConsensusRequest, ReplyTo};
use crate::node::shard::context::{Context, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{NodeEnv, PendingReply};

pub(super) struct Conditionals<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    router: Rc<Router<E>>,
    reads: Rc<Reads<E>>,
}

impl<E: NodeEnv> Conditionals<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        router: &Rc<Router<E>>,
        reads: &Rc<Reads<E>>,
    ) -> Self {
        Conditionals {
            context: Rc::clone(context),
            store: Rc::clone(store),
            router: Rc::clone(router),
            reads: Rc::clone(reads),
        }
    }

    /// Which Redis commands of a keyspace have one order with its conditional writes.
    pub(super) fn find_key_order(&self, id: KeyspaceId) -> Option<KeyOrder> {
        let keyspace = self.store.keyspaces().get(id)?;
        let defaults = keyspace.quorum_defaults(true);
        let replicas = self.context.count_replicas(keyspace.replication());
        let required = defaults.to_write_quorum().count_required(replicas).unwrap_or(1);
        let is_above_majority = required > replicas / 2 + 1;
        let count = Quorum(u8::try_from(required).ok()?);
        let w = if is_above_majority { count } else { Quorum::MAJORITY };
        if keyspace.is_linearizable(&self.context) {
            return Some(KeyOrder { w, is_total: true });
        }
        let sets = self.context.replica_sets();
        let is_strict =
            self.context.resolve_mode(defaults) == QuorumMode::Strict && !defaults.has_available();
        let needs_majority = (is_strict || sets.member_count() == 1) && required > replicas / 2;
        let is_moving = sets.topology().and_then(Topology::other_table).is_some();
        let is_ordered =
            needs_majority && sets.topology().is_some() && !seeded(Bug::DeletionPassesConditions);
        is_ordered.then_some(KeyOrder { w, is_total: replicas == 1 && !is_moving })
    }

    #[inline(never)]
    pub(super) fn execute(
        &self,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &mut PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        let is_plain = !reply.to.route.is_linearizable();
        let is_valid = is_plain || matches!(request.body, Request::Get { .. } | Request::Put(_));
        let Some(key) = request.body.key().filter(|_| is_valid) else {
            let text = "only GET and PUT can have the flag LINEARIZABLE";
            return Err(RequestError::new(ErrorCode::InvalidArgument, text));
        };
        let Some(key) = self.router.route_key(keyspace, key, reply) else {
            return self.router.forward_request(request, reply);
        };
        self.context.require_replicas(key.leaf, keyspace.replication())?;
        if request.header.consistency.racks > 1 && !is_plain {
            let text = "a conditional request waits for a majority on any racks: omit the racks";
            return Err(RequestError::new(ErrorCode::InvalidArgument, text));
        }
        reply.to.route.order = if is_plain { Order::Implied } else { Order::Requested };
        let routed = &RoutedRequest { request, keyspace, key };
        // With the flag, a read also buries the proposals that it does not return.
        if is_plain && matches!(request.body, Request::Get { .. }) {
            return self.reads.execute_get(routed, reply, out);
        }
        let write = Proposal { store: &self.store, routed, reply }.build_write()?;
        let is_script = write.as_ref().is_some_and(Write::is_script);
        // Only that front end checks the setting and the rights.
        if is_script && !reply.to.route.is_redis() {
            return Err(RequestError::new(
                ErrorCode::InvalidArgument,
                "only Redis clients can send scripts",
            ));
        }
        self.router.start_proposer(build_request(routed, reply, write));
        Ok(ReplyState::Pending)
    }

    /// Runs a MUTATE that needs [agreement](super::agreed).
    pub(super) fn execute_mutation(
        &self,
        routed: &RoutedRequest<'_, E>,
        reply: &mut PendingReply,
        agreement: Agreement,
    ) -> Result<ReplyState, RequestError> {
        reply.to.route.order = Order::Implied;
        let write = Proposal { store: &self.store, routed, reply }.build_write()?;
        let mut request = build_request(routed, reply, write);
        if let (Some(ReplyTo::Client(client)), Agreement::BeforeSpread) =
            (&mut request.client, agreement)
        {
            client.prefix = routed.request.frame.to_vec();
        }
        self.router.start_proposer(request);
        Ok(ReplyState::Pending)
    }
}

fn build_request<E: NodeEnv>(
    routed: &RoutedRequest<'_, E>,
    reply: &PendingReply,
    write: Option<Write>,
) -> ConsensusRequest {
    let RoutedRequest { request, keyspace, key } = *routed;
    let operation = Operation { n: keyspace.n, write, ..Operation::default() };
    ConsensusRequest {
        client: Some(request.build_client_reply(keyspace, key.hash, reply).into()),
        keyspace: keyspace.id,
        leaf: key.leaf,
        key: key.key.to_vec(),
        deadline: compute_deadline(request.header, reply.to.arrived),
        operation,
    }
}
