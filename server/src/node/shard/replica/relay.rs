//! The replica side of the requests of a relay (`coronet_ring::region`).

use std::ops::Range;
use std::rc::Rc;

use coronet_lsm::SyncMode;
use coronet_lsm::env::TaskClass;
use coronet_ring::region::message::{KeyPage, RelayRequest, WrittenKey};
use coronet_ring::rpc::{Durability, ReplicaError, Reply};
use coronet_ring::{MergeOutcome, PartitionId, merge};

use super::header::CallHeader;
use super::write::{WriteOptions, update_replica};
use crate::node::NodeEnv;
use crate::node::shard::context::Context;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{Candidate, OpenKeyspace, Store, build_cycle_range};

/// A page ends once it has 64 KiB, about 1,500 short keys.
const MAX_PAGE_BYTES: usize = 64 << 10;

pub(super) struct RelayRequests<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
}

impl<E: NodeEnv> RelayRequests<E> {
    pub(super) fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        RelayRequests { context: Rc::clone(context), store: Rc::clone(store) }
    }

    pub(super) fn execute_request(
        self: &Rc<Self>,
        header: &CallHeader,
        request: RelayRequest,
        keyspace: Rc<OpenKeyspace<E>>,
        engine_key: Vec<u8>,
    ) {
        let CallHeader { rpc_id, partition, cycle, .. } = *header;
        match request {
            RelayRequest::Import { object, regions_version, hint_for } => {
                let durability = Durability::Durable;
                let options = WriteOptions {
                    register: None,
                    rpc_id,
                    cycle,
                    keyspace,
                    durability,
                    hint_for,
                    is_reported: false,
                };
                let relay = Rc::clone(self);
                update_replica(&self.store, engine_key, options, move |writer, key, stored| {
                    relay.check_regions_version(regions_version)?;
                    match stored.filter(|stored| hint_for.is_none() && is_covered(&object, stored))
                    {
                        Some(stored) => {
                            relay.confirm_copy(rpc_id, partition);
                            Ok(stored.to_vec())
                        }
                        None => writer.merge_object(key, stored, object),
                    }
                });
            }
            RelayRequest::ListJournal { cursor } => {
                self.send_page(rpc_id, self.store.read_journal(&cursor));
            }
            RelayRequest::ListCandidates { cycles, cursor } => {
                self.send_candidates(rpc_id, cycles, cursor);
            }
        }
    }

    /// An object that was read before a clearance may hold a value whose tombstone is gone.
    fn check_regions_version(&self, version: u64) -> Result<(), ReplicaError> {
        let sets = self.context.replica_sets();
        let is_current = sets.topology().is_some_and(|known| known.regions().version <= version);
        if is_current { Ok(()) } else { Err(ReplicaError::Outdated) }
    }

    /// Responds once the stored copy is durable. Writing it again would record a new candidate, and
    /// the regions would export the same tombstone to each other forever.
    fn confirm_copy(self: &Rc<Self>, rpc_id: u64, partition: PartitionId) {
        let relay = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            match relay.store.garbage().commit(partition, SyncMode::Durable).await {
                Ok(()) => relay.context.send_reply(rpc_id, Reply::Stored),
                Err(error) => relay.context.refuse_rpc(rpc_id, to_replica_error(&error)),
            }
        });
    }

    pub(super) fn send_candidates(
        self: &Rc<Self>,
        rpc_id: u64,
        cycles: Range<u64>,
        cursor: Vec<u8>,
    ) {
        let relay = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            let page = relay.list_core_candidates(cycles, cursor).await;
            relay.send_page(rpc_id, page.map_err(|error| to_replica_error(&error)));
        });
    }

    fn send_page(&self, rpc_id: u64, page: Result<KeyPage, ReplicaError>) {
        match page {
            Ok(page) => self.context.send_reply(rpc_id, Reply::KeyPage(Box::new(page))),
            Err(error) => self.context.refuse_rpc(rpc_id, error),
        }
    }

    /// `cursor` is the lowest index key to list. The cursor of the last page points to the next
    /// core.
    async fn list_core_candidates(
        &self,
        cycles: Range<u64>,
        cursor: Vec<u8>,
    ) -> coronet_lsm::Result<KeyPage> {
        let partitions = self.context.partition_map().range_of(self.context.me());
        let mut page = KeyPage::default();
        for partition in partitions.clone().map(PartitionId) {
            let mut range = build_cycle_range(partition, cycles.clone());
            range.start = range.start.max(cursor.clone());
            while range.end.as_ref().is_some_and(|end| range.start < *end)
                && let Some(candidates) = self.store.garbage().read_page(&mut range).await?
            {
                page.entries.extend(candidates.into_iter().map(to_written_key));
                if page.bytes() >= MAX_PAGE_BYTES {
                    return Ok(KeyPage { cursor: range.start, has_more: true, ..page });
                }
            }
            self.context.env().coop().await;
        }
        page.cursor = partitions.end.to_be_bytes().to_vec();
        page.has_more = u32::from(partitions.end) < self.context.partition_map().partitions();
        Ok(page)
    }
}

fn is_covered(object: &[u8], stored: &[u8]) -> bool {
    merge(Some(stored), object, &mut Vec::new()) == Ok(MergeOutcome::Unchanged)
}

fn to_written_key(candidate: Candidate) -> WrittenKey {
    WrittenKey { keyspace: candidate.keyspace, key: candidate.key, digest: 0, bytes: 0 }
}
