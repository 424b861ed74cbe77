//! LIST: live keys with a prefix, in pages.
//!
//! Keys are ordered by partition. If this node has the only copies, a core lists the partitions it
//! owns; the cursor of its last page points to the next core's first partition, where the client
//! continues. Otherwise the control core merges the listings of R replicas. The server stores no
//! state between requests.

use std::ops::Range;
use std::rc::Rc;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{Millis, Scan, ScanRange};
use coronet_net::codec::{Cursor, ListBody, ListEntry, ListPageWriter};
use coronet_net::{ErrorCode, FrameWriter, ReplyFlags, RequestHeader, Status};
use coronet_ring::coordinate::list::ListRequest;
use coronet_ring::coordinate::outcome::ListPosition;
use coronet_ring::quorum::QuorumSize;
use coronet_ring::{
    Conflicts, CoreId, Hlc, KeyspaceId, ObjectRef, PartitionId, Subpartition, select_visible,
};

use super::router::{HashedKey, Router};
use crate::node::counters::count;
use crate::node::message::Operation;
use crate::node::message::{ClientReply, ReplyDetail};
use crate::node::shard::connections::Connections;
use crate::node::shard::context::{Context, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::prefix_scan::{build_prefix_range, find_next_partition};
use crate::node::shard::store::{
    ENTRIES_PER_YIELD, EngineReader, OpenKeyspace, TreeReader, build_listing_options,
};
use crate::node::{NodeEnv, PendingReply, to_nanos};

/// A page ends once it reaches 256 KiB, so it exceeds the limit by at most one entry.
const MAX_PAGE_BYTES: usize = 256 << 10;

struct Listing<E: NodeEnv> {
    reply: PendingReply,
    keyspace: KeyspaceId,
    tree: TreeReader<E>,
    conflicts: Conflicts,
    prefix: Vec<u8>,
    page_limit: u32,
    /// Pages that may still be sent.
    credit: u16,
    /// After this time the current page is the last one, even if it is empty: skipping deleted keys
    /// takes time, too.
    end_at: Nanos,
    /// Partitions of this core.
    partitions: Range<u16>,
    /// The version of the topology in which this node has the only copies.
    topology: u64,
    /// Body of the current page.
    page: Vec<u8>,
    last_partition: PartitionId,
    /// Empty until the listing has read a key of `last_partition`.
    last_key: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PageEnd {
    Full,
    /// This core has no more keys.
    CoreDone,
}

pub(super) struct Lists<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: EngineReader<E>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
}

impl<E: NodeEnv> Lists<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        engine: &EngineReader<E>,
        connections: &Rc<Connections<E>>,
        router: &Rc<Router<E>>,
    ) -> Self {
        Lists {
            context: Rc::clone(context),
            engine: engine.clone(),
            connections: Rc::clone(connections),
            router: Rc::clone(router),
        }
    }

    /// For a client whose requests are ordered, a listing sees all writes that were acknowledged before it.
    fn resolve_quorum(
        &self,
        header: &RequestHeader,
        keyspace: &OpenKeyspace<E>,
        is_ordered: bool,
    ) -> QuorumSize {
        let quorum = self.context.resolve_read_quorum(header, keyspace.quorum_defaults());
        let replicas = self.context.count_replicas(keyspace.replication());
        let is_small = quorum.count_required(replicas).is_some_and(|it| it <= replicas / 2);
        if is_small && is_ordered { QuorumSize::Quorum } else { quorum }
    }

    pub(super) fn execute_list(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: &OpenKeyspace<E>,
        list: &ListBody<'_>,
        reply: &mut PendingReply,
    ) -> Result<ReplyState, RequestError> {
        let partitions = self.context.partition_map().partitions();
        let start = if list.cursor.is_empty() {
            Cursor { partition: PartitionId(0), last_key: &[] }
        } else {
            Cursor::decode(list.cursor, keyspace.id, list.prefix, partitions)
                .map_err(|error| RequestError::new(ErrorCode::BadCursor, error.to_string()))?
        };
        reply.partition = start.partition;
        reply.owner = self.context.partition_map().core_of(start.partition);
        self.context
            .require_replicas(Subpartition::whole(start.partition), keyspace.replication())?;
        if !self.has_only_copies(keyspace, reply.owner) {
            count(&self.context.counters().lists);
            let operation = Operation::List(ListRequest {
                prefix: list.prefix.to_vec(),
                from: ListPosition {
                    partition: u32::from(start.partition.0),
                    after: (!start.last_key.is_empty()).then(|| start.last_key.to_vec()),
                },
                limit: list.page_limit,
                quorum: self.resolve_quorum(
                    request.header,
                    keyspace,
                    keyspace.needs_round(&self.context, request.header, reply.to.route.is_redis()),
                ),
                conflicts: resolve_conflict_policy(request.header, keyspace.conflicts),
                wall_millis: self.engine.wall_micros() / 1000,
                deadline: compute_deadline(request.header, reply.to.arrived),
            });
            reply.partition = PartitionId::NONE;
            reply.owner = CoreId::ANY;
            let detail =
                ReplyDetail::Listing { keyspace: keyspace.id, prefix: list.prefix.to_vec() };
            let client = ClientReply { detail, ..ClientReply::without_values(reply.clone()) };
            self.router.start_coordinator(client, keyspace, HashedKey::none(0), operation);
            return Ok(ReplyState::Pending);
        }
        if reply.owner != self.context.me() {
            return self.router.forward_request(request, reply);
        }
        count(&self.context.counters().lists);
        let arrived = reply.to.arrived;
        let timeout = to_nanos(compute_deadline(request.header, arrived)).since(arrived);
        let listing = Listing {
            end_at: arrived.after(timeout / 2),
            reply: reply.clone(),
            keyspace: keyspace.id,
            tree: keyspace.tree.clone(),
            conflicts: resolve_conflict_policy(request.header, keyspace.conflicts),
            prefix: list.prefix.to_vec(),
            page_limit: list.page_limit,
            // Only the core of the connection knows whether its output has room for more pages.
            credit: if reply.is_forwarded { 1 } else { list.credit },
            partitions: self.context.own_partitions(),
            topology: self.context.replica_sets().version(),
            page: Vec::new(),
            last_partition: start.partition,
            last_key: start.last_key.to_vec(),
        };
        let lists = Rc::clone(self);
        self.context
            .env()
            .spawn(TaskClass::Foreground, async move { lists.run_listing(listing).await });
        Ok(ReplyState::Pending)
    }

    /// Whether the partitions of a core have no replica on another node.
    fn has_only_copies(&self, keyspace: &OpenKeyspace<E>, core: CoreId) -> bool {
        let sets = self.context.replica_sets();
        let partitions = self.context.partition_map().range_of(core).map(PartitionId);
        partitions.flat_map(|partition| sets.split_partition(partition)).all(|subpartition| {
            let replicas = sets.get(subpartition, keyspace.replication());
            sets.contains_me(&replicas) && replicas.replicas.len() == 1
        })
    }

    async fn run_listing(&self, mut listing: Listing<E>) {
        let mut scan =
            match listing.tree.scan(build_listing_options(listing.build_remaining_range())).await {
                Ok(scan) => scan,
                Err(error) => return self.connections.send_error(&listing.reply, &error.into()),
            };
        if let Err(error) = self.send_pages(&mut listing, &mut scan).await {
            self.connections.send_error(&listing.reply, &error);
        }
    }

    /// Sends pages until the credit is used up, this core has no more keys or the connection
    /// closes.
    async fn send_pages(
        &self,
        listing: &mut Listing<E>,
        scan: &mut Scan<E>,
    ) -> Result<(), RequestError> {
        loop {
            if listing.reply.is_expired(self.context.env().now()) {
                count(&self.context.counters().deadline_exceeded);
                return Err(RequestError::deadline_exceeded());
            }
            let end = self.fill_page(listing, scan).await?;
            listing.credit -= 1;
            if end == PageEnd::CoreDone || listing.credit == 0 {
                self.send_last_page(listing, end);
                return Ok(());
            }
            if !self.send_page(listing) || !self.connections.wait_for_room(&listing.reply).await {
                return Ok(()); // the connection has closed
            }
        }
    }

    async fn fill_page(
        &self,
        listing: &mut Listing<E>,
        scan: &mut Scan<E>,
    ) -> Result<PageEnd, RequestError> {
        listing.page.clear();
        let mut page = ListPageWriter::new(&mut listing.page);
        let mut entries_read = 0_u32;
        let end = loop {
            if page.count() >= listing.page_limit || page.len() >= MAX_PAGE_BYTES {
                break PageEnd::Full;
            }
            entries_read = entries_read.wrapping_add(1);
            if entries_read.is_multiple_of(ENTRIES_PER_YIELD) {
                self.context.env().coop().await;
            }
            let omitted_bytes = scan.omitted_bytes() as u64;
            let now = self.context.env().now();
            let wall_millis = self.engine.wall_micros_at(now) / 1000;
            let has_ended = scan.has_expired(Millis(wall_millis));
            let Some((engine_key, stored)) = scan.entry() else {
                let next = find_next_partition(scan, listing.last_partition.0);
                if listing.prefix.is_empty() || next >= listing.partitions.end {
                    break PageEnd::CoreDone;
                }
                listing.last_partition = PartitionId(next);
                listing.last_key.clear();
                let may_have_moved = self.context.replica_sets().version() != listing.topology;
                if may_have_moved || self.context.env().now() >= listing.end_at {
                    listing.credit = 1;
                    break PageEnd::Full;
                }
                let range = build_prefix_range(next, &listing.prefix, &[]);
                *scan = listing.tree.scan(build_listing_options(range)).await?;
                continue;
            };
            let Some((partition, key)) = engine_key.split_first_chunk::<2>() else {
                scan.advance().await?;
                continue;
            };
            let partition = u16::from_be_bytes(*partition);
            let object = ObjectRef::decode(stored)
                .map_err(|error| RequestError::from_damaged_object(&error))?;
            if !has_ended
                && let Some(entry) = to_list_entry(key, &object, listing.conflicts, wall_millis)
            {
                page.push(ListEntry { bytes: entry.bytes + omitted_bytes, ..entry });
            }
            listing.last_partition = PartitionId(partition);
            key.clone_into(&mut listing.last_key);
            scan.advance().await?;
            if now >= listing.end_at {
                listing.credit = 1;
                break PageEnd::Full;
            }
        };
        let (partition, last_key) = match end {
            PageEnd::Full => (listing.last_partition, listing.last_key.as_slice()),
            PageEnd::CoreDone => (PartitionId(listing.partitions.end), &[][..]),
        };
        let partitions = self.context.partition_map().partitions();
        page.finish(|into| {
            if u32::from(partition.0) < partitions {
                Cursor { partition, last_key }.encode(
                    listing.keyspace,
                    &listing.prefix,
                    partitions,
                    into,
                );
            }
        });
        Ok(end)
    }

    /// Sends a page that is not the last one; `false` if the connection has closed.
    fn send_page(&self, listing: &Listing<E>) -> bool {
        let id = listing.reply.conn();
        let Some(mut conn) = self.connections.table().get(id) else { return false };
        let mut header = listing.reply.build_header(Status::Ok);
        header.flags = header.flags | ReplyFlags::MORE;
        let mut frame = FrameWriter::reply(&mut conn.output, &header);
        frame.body().extend_from_slice(&listing.page);
        frame.finish();
        self.connections.table().mark_dirty(&mut conn, id);
        self.context.env().output_ready();
        true
    }

    /// Sends the last page of this core. Its header names the partition and core that continue.
    fn send_last_page(&self, listing: &Listing<E>, end: PageEnd) {
        let next = match end {
            PageEnd::Full => listing.last_partition,
            PageEnd::CoreDone => PartitionId(listing.partitions.end),
        };
        let mut header = listing.reply.build_timed_header(Status::Ok, self.context.env().now());
        let has_next = u32::from(next.0) < self.context.partition_map().partitions();
        header.partition = if has_next { next } else { PartitionId::NONE };
        header.owner =
            if has_next { self.context.partition_map().core_of(next) } else { CoreId::ANY };
        self.connections.send_reply(&listing.reply, |out| {
            let mut frame = FrameWriter::reply(out, &header);
            frame.body().extend_from_slice(&listing.page);
            frame.finish();
        });
    }
}

impl<E: NodeEnv> Listing<E> {
    /// The keys after `last_key` in its partition. Without a prefix, one scan covers all partitions
    /// of this core.
    fn build_remaining_range(&self) -> ScanRange {
        let mut range = build_prefix_range(self.last_partition.0, &self.prefix, &self.last_key);
        if self.prefix.is_empty() {
            range.end = Some(self.partitions.end.to_be_bytes().to_vec());
        }
        range
    }
}

/// `None` if a read of the key would find no value.
fn to_list_entry<'a>(
    key: &'a [u8],
    object: &ObjectRef<'_>,
    conflicts: Conflicts,
    now: u64,
) -> Option<ListEntry<'a>> {
    let mut entry = ListEntry { key, siblings: 0, bytes: 0, hlc: Hlc::default() };
    for sibling in select_visible(object, conflicts, now) {
        entry.siblings = entry.siblings.saturating_add(1);
        entry.bytes += sibling.value.len() as u64;
        entry.hlc = entry.hlc.max(sibling.hlc);
    }
    (entry.siblings > 0).then_some(entry)
}
