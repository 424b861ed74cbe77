//! Takes the steps of conditional operations, and hands their registers over to new replicas.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_probe::{Bug, seeded};
use coronet_ring::consensus::{Ballot, HandoverRequest, Promise, Register, Step};
use coronet_ring::coordinate::message::{Durability, ReplicaError};
use coronet_ring::rpc::Reply;
use coronet_ring::upgrade::ClusterVersion;
use coronet_ring::{Cycle, Subpartition};

use super::header::CallHeader;
use super::write::{WriteOptions, update_replica};
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{OpenKeyspace, RegisterId, Store};
use crate::node::{ControlId, NodeEnv, transit};

/// This replica in one request.
pub(super) struct Acceptor<E: NodeEnv> {
    store: Rc<Store<E>>,
    keyspace: Rc<OpenKeyspace<E>>,
    leaf: Subpartition,
    rpc_id: u64,
    topology: u64,
    cycle: Cycle,
}

impl<E: NodeEnv> Acceptor<E> {
    pub(super) fn new(
        store: &Rc<Store<E>>,
        keyspace: Rc<OpenKeyspace<E>>,
        request: &CallHeader,
    ) -> Self {
        let CallHeader { rpc_id, topology, cycle, .. } = *request;
        let leaf = request.subpartition();
        Acceptor { store: Rc::clone(store), keyspace, leaf, rpc_id, topology, cycle }
    }

    pub(super) fn take_step(self, step: Step) {
        let store = Rc::clone(&self.store);
        if let Err(error) = self.check_vote().and(self.check_key(step.key())) {
            return self.respond(Err(error));
        }
        if !store.registers().has_tree() {
            return store.context().env().spawn(TaskClass::Foreground, async move {
                match self.store.registers().create_tree().await {
                    Ok(()) => self.take_step(step),
                    Err(error) => self.respond(Err(error)),
                }
            });
        }
        let id = RegisterId::new(&self.keyspace, self.leaf.partition, step.key());
        let ballot = step.ballot();
        match (step, self.promise(ballot)) {
            (_, Err(error)) => self.respond(Err(error)),
            (Step::Prepare { key, .. }, Ok(before)) if before < ballot => {
                store.context().env().spawn(TaskClass::Foreground, async move {
                    self.respond(self.read_promise(id, &key).await);
                });
            }
            (Step::Store { register, object }, Ok(before)) if can_store(ballot, before) => {
                self.store_register(id, register, object);
            }
            _ => self.respond(Ok(Reply::Outbid(store.registers().highest_ballot()))),
        }
    }

    fn respond(&self, result: Result<Reply, ReplicaError>) {
        self.store.context().send_reply(self.rpc_id, result.unwrap_or_else(Reply::Refused));
    }

    fn promise(&self, ballot: Ballot) -> Result<Ballot, ReplicaError> {
        self.store.registers().promise(self.keyspace.id, self.leaf, ballot)
    }

    fn check_key(&self, key: &[u8]) -> Result<(), ReplicaError> {
        let partition = self.store.context().partition_map().partition_of(key);
        let is_valid = !key.is_empty() && Subpartition::of_key(partition, key) == self.leaf;
        if is_valid { Ok(()) } else { Err(ReplicaError::Invalid) }
    }

    /// A replica votes only with all its promises, and for a proposer that knows all replicas.
    fn check_vote(&self) -> Result<(), ReplicaError> {
        let sets = self.store.context().replica_sets();
        if sets.topology().is_none_or(|known| self.topology < known.placed_since())
            || sets.cluster_version() == ClusterVersion::FIRST
            || !sets.is_write_target(sets.me(), self.leaf, self.keyspace.replication())
        {
            return Err(ReplicaError::NotReplica);
        }
        if sets.find_exclusion().is_some()
            || self.store.is_incomplete(self.leaf.partition, &self.keyspace)
        {
            return Err(ReplicaError::Incomplete);
        }
        self.store.check_cycle(self.cycle)
    }

    fn to_engine_key(&self, key: &[u8]) -> Vec<u8> {
        let mut engine_key = Vec::with_capacity(key.len() + 2);
        write_engine_key(self.leaf.partition, key, &mut engine_key);
        engine_key
    }

    /// Reads the register first, so that the copy has what the register calls committed.
    async fn read_promise(&self, id: RegisterId, key: &[u8]) -> Result<Reply, ReplicaError> {
        let store = &self.store;
        let mut promise = Promise::default();
        promise.register = store.registers().read(id).await?;
        store.engine().sync_wal().await.map_err(|error| to_replica_error(&error))?;
        let layout = store.context().config().control_layout();
        let control = layout.address_of(ControlId::of_rpc(self.rpc_id));
        let proposal = promise.register.find_proposal().map(|(object, _)| object);
        if !transit::has_room(store.context().env(), proposal, || control) {
            return Err(ReplicaError::Busy);
        }
        let copy =
            store.read_for_core(&self.keyspace.tree, &self.to_engine_key(key), control).await;
        promise.copy = copy.map_err(|error| to_replica_error(&error))?;
        self.check_vote()?;
        promise.highest = store.registers().highest_ballot();
        let clock = store.dots().read_token_clock();
        promise.wall_micros = clock.wall_micros;
        promise.is_time_unsteady = clock.is_unsteady;
        promise.stable_point = store.garbage().stable_point();
        Ok(Reply::Promise(promise))
    }

    fn store_register(self, id: RegisterId, register: Register, object: Option<Vec<u8>>) {
        let Some(object) = object else {
            return match self.store.registers().write(id, &register) {
                Ok(written) => self.store.queue_response(written, self.rpc_id),
                Err(error) => self.respond(Err(error)),
            };
        };
        let engine_key = self.to_engine_key(&register.key);
        let ballot = register.ballot;
        let options = WriteOptions {
            rpc_id: self.rpc_id,
            cycle: self.cycle,
            keyspace: Rc::clone(&self.keyspace),
            durability: Durability::Durable,
            hint_for: None,
            is_reported: false,
            register: Some(Box::new((id, register))),
        };
        update_replica(&Rc::clone(&self.store), engine_key, options, move |writer, key, stored| {
            // The lock of the key may have taken a while.
            self.check_vote()?;
            if !can_store(ballot, self.promise(ballot)?) {
                return Err(ReplicaError::Outdated);
            }
            writer.merge_object(key, stored, object)
        });
    }

    pub(super) fn hand_over(self, request: HandoverRequest) {
        Rc::clone(&self.store).context().env().spawn(TaskClass::Background, async move {
            let registers = self.store.registers();
            let partition = self.leaf.partition;
            self.respond(match request {
                HandoverRequest::List(leaf) => {
                    registers.list(&self.keyspace, partition, leaf).await.map(Reply::Registers)
                }
                HandoverRequest::Adopt(page) => {
                    let adopted = registers.adopt(&self.keyspace, partition, page).await;
                    adopted.map(|()| Reply::Stored)
                }
            });
        });
    }
}

fn can_store(ballot: Ballot, promised: Ballot) -> bool {
    ballot >= promised || seeded(Bug::ConditionCheckedBeforeWrite)
}
