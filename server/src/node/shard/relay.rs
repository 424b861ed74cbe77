//! The replica side of the requests of a relay (`coronet_ring::region`).

use std::ops::Range;
use std::rc::Rc;

use coronet_lsm::SyncMode;
use coronet_lsm::env::TaskClass;
use coronet_ring::coordinate::message::{
    Durability, ReplicaError, ReplicaRequest, ReplicaResponse,
};
use coronet_ring::region::message::{KeyPage, RelayRequest};
use coronet_ring::{MergeOutcome, PartitionId, merge};

use super::ShardInner;
use super::garbage::list_core_candidates;
use super::keyspaces::OpenKeyspace;
use super::replica::WriteOptions;
use super::reply::to_replica_error;
use crate::node::{NodeEnv, ShardRequest};

pub(super) fn execute_request<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    request: ShardRequest,
    keyspace: Rc<OpenKeyspace<E>>,
    engine_key: Vec<u8>,
) {
    let ShardRequest { rpc_id, partition, cycle, .. } = request;
    let ReplicaRequest::Relay(request) = request.request else { return };
    match request {
        RelayRequest::Import { object, regions_version, hint_for } => {
            let durability = Durability::Durable;
            let options =
                WriteOptions { rpc_id, cycle, keyspace, durability, hint_for, is_reported: false };
            let owner = Rc::clone(shard);
            shard.update_replica(engine_key, options, move |shard, options, key, stored| {
                check_regions_version(shard, regions_version)?;
                match stored.filter(|stored| hint_for.is_none() && is_covered(&object, stored)) {
                    Some(stored) => {
                        confirm_copy(&owner, rpc_id, partition);
                        Ok(stored.to_vec())
                    }
                    None => shard.merge_object(options, key, stored, &object),
                }
            });
        }
        RelayRequest::ListJournal { cursor } => {
            send_page(shard, rpc_id, read_journal(shard, &cursor));
        }
        RelayRequest::ListCandidates { cycles, cursor } => {
            send_candidates(shard, rpc_id, cycles, cursor);
        }
    }
}

/// An object that was read before a clearance may hold a value whose tombstone is gone.
fn check_regions_version<E: NodeEnv>(
    shard: &ShardInner<E>,
    version: u64,
) -> Result<(), ReplicaError> {
    let sets = shard.replica_sets.borrow();
    let is_current = sets.topology().is_some_and(|known| known.regions().version <= version);
    if is_current { Ok(()) } else { Err(ReplicaError::Outdated) }
}

fn is_covered(object: &[u8], stored: &[u8]) -> bool {
    merge(Some(stored), object, &mut Vec::new()) == Ok(MergeOutcome::Unchanged)
}

/// Responds once the stored copy is durable. Writing it again would record a new candidate, and the
/// regions would export the same tombstone to each other forever.
fn confirm_copy<E: NodeEnv>(shard: &Rc<ShardInner<E>>, rpc_id: u64, partition: PartitionId) {
    let env = &shard.env;
    let shard = Rc::clone(shard);
    env.spawn(TaskClass::Background, async move {
        match shard.garbage.commit(partition, SyncMode::Durable).await {
            Ok(()) => shard.send_response(rpc_id, ReplicaResponse::Stored),
            Err(error) => shard.refuse_rpc(rpc_id, to_replica_error(&error)),
        }
    });
}

fn read_journal<E: NodeEnv>(shard: &ShardInner<E>, cursor: &[u8]) -> Result<KeyPage, ReplicaError> {
    let mut page = shard.journal.read_page(&shard.env, &shard.engine, cursor)?;
    for keyspace in shard.keyspaces.all() {
        if keyspace.settings.ttl.is_some() || shard.expiring.contains(keyspace.id) {
            page.expiring.push(keyspace.id);
        }
    }
    Ok(page)
}

fn send_candidates<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    rpc_id: u64,
    cycles: Range<u64>,
    cursor: Vec<u8>,
) {
    let env = &shard.env;
    let shard = Rc::clone(shard);
    env.spawn(TaskClass::Background, async move {
        let page = list_core_candidates(&shard, cycles, cursor).await;
        send_page(&shard, rpc_id, page.map_err(|error| to_replica_error(&error)));
    });
}

fn send_page<E: NodeEnv>(shard: &ShardInner<E>, rpc_id: u64, page: Result<KeyPage, ReplicaError>) {
    match page {
        Ok(page) => shard.send_response(rpc_id, ReplicaResponse::KeyPage(Box::new(page))),
        Err(error) => shard.refuse_rpc(rpc_id, error),
    }
}
