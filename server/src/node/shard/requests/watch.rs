//! WATCH: passes the request to a coordinator.

use std::collections::BTreeSet;
use std::rc::Rc;

use coronet_net::ErrorCode;
use coronet_net::codec::WatchBody;
use coronet_ring::coordinate::feed::FeedRequest;
use coronet_ring::feed::position::{FeedCluster, FeedPosition, TopologySummary};
use coronet_ring::{Micros, Subpartition, Topology, key_hash};

use super::router::{HashedKey, Router};
use crate::node::message::{ClientReply, Operation, ReplyDetail};
use crate::node::shard::context::{Context, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{NodeEnv, PendingReply, to_micros};

/// Bounds the keys and objects of a page, unless it has a single change.
const MAX_WATCH_PAGE_BYTES: usize = 512 << 10;
/// A position from before more drops of its keyspace is refused as that of another keyspace.
const MAX_RECOGNIZED_GENERATIONS: usize = 16;

pub(super) struct Watches<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    router: Rc<Router<E>>,
}

impl<E: NodeEnv> Watches<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        router: &Rc<Router<E>>,
    ) -> Self {
        Watches { context: Rc::clone(context), store: Rc::clone(store), router: Rc::clone(router) }
    }

    pub(super) fn execute_watch(
        &self,
        request: &DecodedRequest<'_>,
        keyspace: &OpenKeyspace<E>,
        watch: &WatchBody<'_>,
        reply: &PendingReply,
    ) -> Result<ReplyState, RequestError> {
        let cluster = self.describe_cluster(keyspace)?;
        if keyspace.settings.feed_bytes.is_none() {
            let text = format!("run `coronet keyspace set {} --feed 1GiB`", keyspace.name);
            return Err(RequestError::new(ErrorCode::NoFeed, text));
        }
        let origin = self.context.replica_sets().topology().map_or(0, Topology::origin);
        let binding = keyspace.id.bind_hash(key_hash(watch.prefix))
            ^ origin
            ^ self.context.config().context_secret;
        let position = match watch.position {
            [] => FeedPosition::new(watch.origin),
            bytes => self.decode_position(bytes, binding, keyspace.generation)?,
        };
        let binding = binding ^ keyspace.generation;
        let arrived = to_micros(reply.to.arrived);
        let timeout = compute_deadline(request.header, reply.to.arrived).saturating_sub(arrived);
        let wait = Micros::from(watch.wait_ms.min(WatchBody::MAX_WAIT_MS)) * 1000;
        let operation = Operation::Watch(Box::new(FeedRequest {
            prefix: watch.prefix.to_vec(),
            position,
            cluster,
            max_bytes: MAX_WATCH_PAGE_BYTES.min(self.context.wire_limits().max_frame as usize),
            // The last poll gets 1/4 of the time, and another 1/4 is left for sending the page to
            // the client.
            wait_until: arrived + wait.min(timeout / 2),
            deadline: arrived + timeout / 4 * 3,
        }));
        let client = ClientReply {
            reply: reply.clone(),
            hash: binding,
            conflicts: resolve_conflict_policy(request.header, keyspace.conflicts),
            detail: ReplyDetail::Watch { keyspace: keyspace.id, format: watch.format },
        };
        self.router.start_coordinator(client, keyspace, HashedKey::none(binding), operation);
        Ok(ReplyState::Pending)
    }

    /// `binding` is that of generation 0.
    fn decode_position(
        &self,
        bytes: &[u8],
        binding: u64,
        generation: u64,
    ) -> Result<FeedPosition, RequestError> {
        let partitions = self.context.partition_map().partitions();
        let decode =
            |generation: u64| FeedPosition::decode(bytes, binding ^ generation, partitions);
        decode(generation).map_err(|_| {
            if (0..generation).rev().take(MAX_RECOGNIZED_GENERATIONS).any(|old| decode(old).is_ok())
            {
                let text =
                    "the keyspace was dropped since: start a new watch, then read the keys again";
                return RequestError::new(ErrorCode::PositionTooOld, text);
            }
            RequestError::new(
                ErrorCode::BadCursor,
                FeedPosition::describe_refusal(bytes, binding ^ generation),
            )
        })
    }

    fn describe_cluster(&self, keyspace: &OpenKeyspace<E>) -> Result<FeedCluster, RequestError> {
        let replicas = self
            .context
            .require_replicas(Subpartition::default(), keyspace.replication())?
            .replicas
            .len();
        let sets = self.context.replica_sets();
        let tables = sets.topology().map(|known| [Some(known.table()), known.other_table()]);
        let nodes = tables.into_iter().flatten().flatten().flat_map(|table| table.nodes());
        let nodes: BTreeSet<_> = nodes.map(|placed| placed.id).collect();
        Ok(FeedCluster {
            topology: sets.topology().map(TopologySummary::of).unwrap_or_default(),
            unreachable: nodes.iter().copied().filter(|node| !sets.is_reachable(*node)).collect(),
            nodes,
            replicas: replicas as u8, // at most 16
            horizon: self.store.garbage().horizon(),
            can_have_imports: self.context.can_have_imports(),
        })
    }
}
