//! WATCH: passes the request to a coordinator, and encodes its page.

use std::collections::BTreeSet;
use std::rc::Rc;

use coronet_net::ErrorCode;
use coronet_net::codec::{ChangeFormat, ChangedKey, GetReplyWriter, WatchBody, WatchPage};
use coronet_ring::coordinate::feed::FeedRequest;
use coronet_ring::coordinate::outcome::FeedPage;
use coronet_ring::feed::position::{FeedCluster, FeedPosition, TopologySummary};
use coronet_ring::rpc::feed_log::LogEntry;
use coronet_ring::{Micros, ObjectError, ObjectRef, Subpartition, Topology, key_hash};

use super::read::Reads;
use super::router::{HashedKey, Router};
use crate::node::message::{ClientReply, Operation};
use crate::node::shard::context::{Context, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::ObjectView;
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
    reads: Rc<Reads<E>>,
}

impl<E: NodeEnv> Watches<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        router: &Rc<Router<E>>,
        reads: &Rc<Reads<E>>,
    ) -> Self {
        Watches {
            context: Rc::clone(context),
            store: Rc::clone(store),
            router: Rc::clone(router),
            reads: Rc::clone(reads),
        }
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
        let key = HashedKey::none(binding);
        let mut client = request.build_client_reply(keyspace, binding, reply);
        client.change_format = watch.format;
        self.router.start_coordinator(client.into(), keyspace, key, operation);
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

    pub(super) fn write_watch_page(
        &self,
        body: &mut Vec<u8>,
        page: &FeedPage,
        client: &ClientReply,
    ) -> Result<(), ObjectError> {
        let head = WatchPage {
            is_caught_up: page.is_caught_up,
            conflicts: client.conflicts,
            missing_nodes: u16::try_from(page.missing_nodes).unwrap_or(u16::MAX),
            position: &page.position.encode(client.hash),
            changes: Vec::new(),
        };
        head.write(body);
        for entry in &page.changes {
            let object = match client.change_format {
                ChangeFormat::Object => &entry.object,
                ChangeFormat::GetReply => &self.encode_get_reply(entry, client)?,
            };
            ChangedKey { key: &entry.key, object }.write(body);
        }
        Ok(())
    }

    /// See [`ChangeFormat::GetReply`].
    fn encode_get_reply(
        &self,
        entry: &LogEntry,
        client: &ClientReply,
    ) -> Result<Vec<u8>, ObjectError> {
        let hlc = ObjectRef::decode(&entry.object)?.latest_hlc();
        let hash = client.keyspace.bind_hash(key_hash(&entry.key));
        let view = self.reads.build_object_view(
            &client.reply,
            hash,
            client.conflicts,
            self.context.env().now(),
        );
        let view = ObjectView { now: hlc.micros() / 1000, ..view };
        let mut encoded = hlc.0.to_le_bytes().to_vec();
        view.write_get_reply(Some(&entry.object), GetReplyWriter::new(&mut encoded))?;
        Ok(encoded)
    }
}
