//! Answers the coordinator of a listing: summaries of the keys with a prefix, deleted ones included.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::Millis;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::object::ObjectRef;
use coronet_ring::causality::resolve::summarize;
use coronet_ring::coordinate::lookahead::ChunkRoom;
use coronet_ring::rpc::listing::{Chunk, ChunkLimit, KeySummary, PartitionKeys};
use coronet_ring::rpc::{CallKind, ReplicaError, Reply};
use coronet_ring::{Expiry, PartitionId};

use super::fence::fence_request;
use super::header::CallHeader;
use crate::node::NodeEnv;
use crate::node::shard::engine_key::to_user_key;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::prefix_scan::{build_prefix_range, find_next_partition};
use crate::node::shard::store::{ENTRIES_PER_YIELD, OpenKeyspace, Store, build_listing_options};

/// A fifth of the time after which the coordinator turns to other replicas.
const MAX_LOOKAHEAD_TIME: Duration = Duration::from_millis(100);

pub(super) struct KeyListing<E: NodeEnv> {
    store: Rc<Store<E>>,
    keyspace: Rc<OpenKeyspace<E>>,
    /// Its partition is the one that the listing has reached.
    request: CallHeader,
    prefix: Vec<u8>,
    room: ChunkRoom,
    /// Exclusive end of the partitions that the last scan has shown to be empty.
    empty_until: u16,
    /// The partitions that had doubts when the listing began. It has waited only for those of its first.
    doubted: BTreeSet<PartitionId>,
}

impl<E: NodeEnv> KeyListing<E> {
    /// The request was admitted for its own partition.
    pub fn new(
        store: &Rc<Store<E>>,
        keyspace: Rc<OpenKeyspace<E>>,
        request: CallHeader,
        prefix: Vec<u8>,
        limit: ChunkLimit,
    ) -> Self {
        KeyListing {
            store: Rc::clone(store),
            doubted: BTreeSet::from_iter(store.doubts().list_partitions(keyspace.id)),
            keyspace,
            request,
            prefix,
            room: ChunkRoom::new(limit),
            empty_until: 0,
        }
    }

    pub fn start(mut self, after: Option<Vec<u8>>) {
        self.store.context().env().clone().spawn(TaskClass::Foreground, async move {
            let chunk = self.read_chunk(&after.unwrap_or_default()).await;
            let reply = chunk.map_or_else(Reply::Refused, Reply::Keys);
            self.store.context().send_reply(self.request.rpc_id, reply);
        });
    }

    async fn read_chunk(&mut self, after: &[u8]) -> Result<Chunk, ReplicaError> {
        let end_at = self.compute_end_time();
        let topology = self.store.context().replica_sets().version();
        let mut chunk = Chunk { requested: self.scan_partition(after).await?, ahead: Vec::new() };
        for partition in self.request.partition.0 + 1..self.store.context().own_partitions().end {
            if u32::from(partition).is_multiple_of(ENTRIES_PER_YIELD) {
                self.store.context().env().coop().await;
            }
            // With another topology, a partition that was empty may have been filled.
            if !self.room.can_add_partition()
                || self.store.context().replica_sets().version() != topology
            {
                break;
            }
            self.request.partition = PartitionId(partition);
            if !self.can_list_partition() {
                continue;
            }
            if partition < self.empty_until {
                chunk.add_partition(self.request.partition, PartitionKeys::EMPTY);
                continue;
            }
            if self.store.context().env().now() >= end_at {
                break;
            }
            // The coordinator gets the error if it requests this partition.
            let Ok(keys) = self.scan_partition(&[]).await else { break };
            chunk.add_partition(self.request.partition, keys);
        }
        Ok(chunk)
    }

    /// Leaves the coordinator 3/4 of its remaining time.
    fn compute_end_time(&self) -> Nanos {
        let now = self.store.context().env().now();
        let left = self.request.deadline.map_or(Duration::MAX, |deadline| deadline.since(now));
        now.after(MAX_LOOKAHEAD_TIME.min(left / 4))
    }

    /// Whether this node serves the partition, and would admit a request for it.
    fn can_list_partition(&self) -> bool {
        let partition = self.request.partition;
        let replication = self.keyspace.replication();
        let sets = self.store.context().replica_sets();
        let is_admitted = !self.store.is_incomplete(partition, &self.keyspace)
            && !self.doubted.contains(&partition)
            && fence_request(&sets, &self.request, CallKind::List, None, replication).is_ok();
        (is_admitted || seeded(Bug::LookaheadNotAdmitted))
            && sets
                .split_partition(partition)
                .any(|it| self.store.context().is_replica(it, replication))
    }

    async fn scan_partition(&mut self, after: &[u8]) -> Result<PartitionKeys, ReplicaError> {
        let partition = self.request.partition.0;
        // A rebuild may complete a later partition after this scan has seen it empty.
        let is_rebuilding = self.store.incomplete().len() > 0;
        let range = build_prefix_range(partition, &self.prefix, after);
        let scan = self.keyspace.tree.scan(build_listing_options(range)).await;
        let mut scan = scan.map_err(|error| to_replica_error(&error))?;
        let mut entries = Vec::new();
        let now = Millis(self.store.engine().wall_micros() / 1000);
        while let Some((engine_key, stored)) = scan.entry() {
            if !self.room.can_add_key() {
                return Ok(PartitionKeys { entries, is_complete: false });
            }
            let mut object = ObjectRef::decode(stored).map_err(|_| ReplicaError::Corrupt)?;
            // Under FIFO, the entry of an object without an expiry has one.
            if object.expiry() == Expiry::NEVER && scan.has_expired(now) {
                object = ObjectRef::default();
            }
            let object =
                summarize(&object, scan.omitted_bytes()).map_err(|_| ReplicaError::Corrupt)?;
            let entry = KeySummary { key: to_user_key(engine_key).to_vec(), object };
            self.room.count_entry(&entry);
            entries.push(entry);
            if entries.len().is_multiple_of(ENTRIES_PER_YIELD as usize) {
                self.store.context().env().coop().await;
            }
            scan.advance().await.map_err(|error| to_replica_error(&error))?;
        }
        if !is_rebuilding {
            self.empty_until = find_next_partition(&scan, partition);
        }
        Ok(PartitionKeys { entries, is_complete: true })
    }
}
