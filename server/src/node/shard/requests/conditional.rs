//! Passes requests to a proposer: conditional writes, linearizable reads, deletions without a
//! context, Redis commands, and the requests for the keys of a linearizable keyspace. The reads of the
//! last two try [without one](super::read) first.

use std::rc::Rc;

use crate::node::request::Order;
use coronet_front_end::KeyOrder;
use coronet_net::codec::Request;
use coronet_net::{ErrorCode, Quorum};
use coronet_ring::KeyspaceId;
use coronet_ring::rpc::operation::{Operation, Write};

use super::agreed::Agreement;
use super::proposal::Proposal;
use super::read::Reads;
use super::router::{RoutedRequest, Router};
use crate::node::message::{ConsensusRequest, ReplyTo};
use crate::node::shard::context::{Context, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{NodeEnv, PendingReply, to_micros};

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

    /// `None` if the Redis commands of the keyspace must succeed without a majority.
    pub(super) fn find_key_order(&self, id: KeyspaceId) -> Option<KeyOrder> {
        let keyspace = self.store.keyspaces().get(id)?;
        let is_ordered = self.context.is_alone()
            || keyspace.is_linearizable(&self.context)
            || keyspace.can_order_redis(&self.context, Quorum::DEFAULT);
        let replicas = self.context.count_replicas(keyspace.replication());
        let required = keyspace.quorum_defaults().to_write_quorum().count_required(replicas);
        let above_majority = required.filter(|count| *count > replicas / 2 + 1);
        let w =
            above_majority.and_then(|count| count.try_into().ok()).map_or(Quorum::MAJORITY, Quorum);
        is_ordered.then_some(KeyOrder { w })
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
        let write =
            Proposal { store: &self.store, routed, reply, is_agreed: false }.build_write()?;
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

    /// Runs a DELETE that [is ordered](super::agreed::can_order_deletion). The other half of its time
    /// is for a plain one, in case the round finds no majority.
    pub(super) fn execute_deletion(
        &self,
        routed: &RoutedRequest<'_, E>,
        reply: &mut PendingReply,
    ) -> Result<ReplyState, RequestError> {
        reply.to.route.order = Order::Implied;
        let write =
            Proposal { store: &self.store, routed, reply, is_agreed: false }.build_write()?;
        let mut request = build_request(routed, reply, write);
        request.deadline = request.deadline.midpoint(to_micros(routed.request.now));
        if let Some(ReplyTo::Client(client)) = &mut request.client {
            client.prefix = routed.request.frame.to_vec();
        }
        self.router.start_proposer(request);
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
        let write =
            Proposal { store: &self.store, routed, reply, is_agreed: true }.build_write()?;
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
