//! Takes the steps of conditional operations, and hands their registers over to new replicas.

use std::rc::Rc;

use crate::node::overload::transit;
use coronet_lsm::CachedRead;
use coronet_lsm::env::TaskClass;
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::replacement::{Replacement, cut_head};
use coronet_ring::causality::token_clock::TokenClock;
use coronet_ring::rpc::operation::LoneRound;
use coronet_ring::rpc::register::{Ballot, Content, Register};
use coronet_ring::rpc::step::{HandoverRequest, Promise, Step};
use coronet_ring::rpc::{Durability, ReplicaError, Reply};
use coronet_ring::{Cycle, Subpartition};

use super::header::CallHeader;
use super::write::{CopyWriter, RegisterWrite, WriteOptions, replace_replica, update_replica};
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{OpenKeyspace, RegisterId, Store};
use crate::node::{ControlId, ControlMessage, CoreId, NodeEnv};

/// A smaller copy is sent faster than its head is cut. Most values in simulations are short.
const MIN_CUT_BYTES: usize = if cfg!(debug_assertions) { 0 } else { 512 };

/// What a promise shows of this replica's copy.
enum Shown {
    Whole(Option<Vec<u8>>),
    Head(Vec<u8>),
}

/// This replica in one request.
pub(super) struct Acceptor<E: NodeEnv> {
    store: Rc<Store<E>>,
    keyspace: Rc<OpenKeyspace<E>>,
    leaf: Subpartition,
    rpc_id: u64,
    topology: u64,
    cycle: Cycle,
    /// The listings of registers before this request.
    listings: u64,
}

impl<E: NodeEnv> Acceptor<E> {
    pub(super) fn new(
        store: &Rc<Store<E>>,
        keyspace: Rc<OpenKeyspace<E>>,
        request: &CallHeader,
    ) -> Self {
        let CallHeader { rpc_id, topology, cycle, .. } = *request;
        let leaf = request.subpartition();
        let listings = store.registers().count_listings();
        Acceptor { store: Rc::clone(store), keyspace, leaf, rpc_id, topology, cycle, listings }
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
            (Step::Prepare { key, wants_head, .. }, Ok(before)) if before < ballot => {
                if let Some(promise) = self.find_promise(id, &key, wants_head) {
                    return self.respond(Ok(promise));
                }
                store.context().env().spawn(TaskClass::Foreground, async move {
                    self.respond(self.read_promise(id, &key, wants_head).await);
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

    fn find_proposer(&self) -> CoreId {
        self.store.context().config().control_layout().address_of(ControlId::of_rpc(self.rpc_id))
    }

    /// [`Self::read_promise`], if that would wait for no read, no sync and no room.
    fn find_promise(&self, id: RegisterId, key: &[u8], wants_head: bool) -> Option<Reply> {
        let store = &self.store;
        let has_room = |object: Option<&[u8]>| {
            transit::has_room(store.context().env(), object, || self.find_proposer())
        };
        let register = store.registers().find_durable(id)?;
        has_room(register.find_proposal().map(|(object, _)| object)).then_some(())?;
        let show = |stored: Option<&[u8]>| {
            let whole = || has_room(stored).then(|| Shown::Whole(stored.map(<[u8]>::to_vec)));
            try_cut_head(stored, wants_head).or_else(whole)
        };
        let (tree, key) = (&self.keyspace.tree, self.to_engine_key(key));
        // The leaf is durable, so both find the same. But the first caches no row for a write to remove.
        let read = if wants_head {
            tree.get_latest_cached(&key, show)
        } else {
            tree.get_cached(&key, show)
        };
        let Ok(CachedRead::Done(Some(copy))) = read else { return None };
        Some(self.build_promise(register, copy, store.dots().read_token_clock()))
    }

    /// Reads the register first, so that the copy has what the register calls committed. Reads the
    /// clock before the copy, so that a plain write that it issues and the copy lacks is later.
    async fn read_promise(
        &self,
        id: RegisterId,
        key: &[u8],
        wants_head: bool,
    ) -> Result<Reply, ReplicaError> {
        let store = &self.store;
        let register = store.registers().read(id).await?;
        let clock = store.dots().read_token_clock();
        store.engine().sync_wal().await.map_err(|error| to_replica_error(&error))?;
        let control = self.find_proposer();
        let proposal = register.find_proposal().map(|(object, _)| object);
        if !transit::has_room(store.context().env(), proposal, || control) {
            return Err(ReplicaError::Busy);
        }
        let copy = self.read_copy(&self.to_engine_key(key), wants_head).await;
        let copy = copy.map_err(|error| to_replica_error(&error))?;
        self.check_vote()?;
        Ok(self.build_promise(register, copy, clock))
    }

    async fn read_copy(&self, key: &[u8], wants_head: bool) -> coronet_lsm::Result<Shown> {
        let tree = &self.keyspace.tree;
        if wants_head && let Some(head) = tree.find_head(key).await? {
            return Ok(Shown::Head(head));
        }
        let copy = self.store.read_for_core(tree, key, self.find_proposer()).await?;
        Ok(try_cut_head(copy.as_deref(), wants_head).unwrap_or(Shown::Whole(copy)))
    }

    fn build_promise(&self, register: Register, copy: Shown, clock: TokenClock) -> Reply {
        let mut promise = Promise { register, ..Promise::default() };
        (promise.copy, promise.is_head) = match copy {
            Shown::Whole(copy) => (copy, false),
            Shown::Head(head) => (Some(head), true),
        };
        promise.highest = self.store.registers().highest_ballot();
        promise.wall_micros = clock.wall_micros;
        promise.is_time_unsteady = clock.is_unsteady;
        promise.stable_point = self.store.garbage().stable_point();
        Reply::Promise(promise)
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
        let commit = RegisterWrite { entry: (id, register.clone()), is_answered: true };
        let options = self.build_options(commit);
        let has_heads = self.keyspace.tree.can_have_heads();
        let replacement = has_heads.then(|| Replacement::of_merge(&object)).flatten();
        let store = Rc::clone(&self.store);
        replace_replica(&store, engine_key, options, replacement, move |writer, key, stored| {
            self.confirm_ballot(ballot)?;
            // The commit may rest on the accept of a replica that has lost its disk since, and
            // whose rebuild has found no trace of the round here.
            if self.store.registers().count_listings() != self.listings {
                return Err(ReplicaError::Outdated);
            }
            if stored != Some(&object) {
                return writer.merge_object(key, stored, object);
            }
            // The sync of the register covers the copy, and needs no room on a full disk.
            self.store.queue_response(self.store.registers().write(id, &register)?, self.rpc_id);
            Ok(object)
        });
    }

    fn build_options(&self, commit: RegisterWrite) -> WriteOptions<E> {
        WriteOptions {
            rpc_id: self.rpc_id,
            cycle: self.cycle,
            keyspace: Rc::clone(&self.keyspace),
            durability: Durability::Durable,
            hint_for: None,
            is_reported: false,
            register: Some(Box::new(commit)),
        }
    }

    /// The lock of the key may have taken a while.
    fn confirm_ballot(&self, ballot: Ballot) -> Result<(), ReplicaError> {
        self.check_vote()?;
        if can_store(ballot, self.promise(ballot)?) { Ok(()) } else { Err(ReplicaError::Outdated) }
    }

    /// Takes all steps of a round as the only replica.
    pub(super) fn decide_alone(self, key: Vec<u8>, round: LoneRound) {
        let store = Rc::clone(&self.store);
        store.context().env().spawn(TaskClass::Foreground, async move {
            let id = RegisterId::new(&self.keyspace, self.leaf.partition, &key);
            let mut register = match self.prepare_alone(id, &key, round.ballot).await {
                Ok(Some(register)) => register,
                Ok(None) => {
                    let highest = self.store.registers().highest_ballot();
                    return self.respond(Ok(Reply::Outbid(highest)));
                }
                Err(error) => return self.respond(Err(error)),
            };
            let engine_key = self.to_engine_key(&key);
            (register.ballot, register.key) = (round.ballot, key);
            let commit = RegisterWrite { entry: (id, register.clone()), is_answered: false };
            let options = self.build_options(commit);
            update_replica(
                &Rc::clone(&self.store),
                engine_key,
                options,
                move |writer, key, stored| {
                    self.commit_alone(&round, (id, register), writer, (key, stored))
                },
            );
        });
    }

    /// `None` if the ballot is too low, or an earlier round has left work in the register.
    async fn prepare_alone(
        &self,
        id: RegisterId,
        key: &[u8],
        ballot: Ballot,
    ) -> Result<Option<Register>, ReplicaError> {
        self.check_vote().and(self.check_key(key))?;
        if !self.store.registers().has_tree() {
            self.store.registers().create_tree().await?;
        }
        if self.promise(ballot)? >= ballot {
            return Ok(None);
        }
        let register = self.store.registers().read(id).await?;
        Ok(Some(register).filter(|it| it.content == Content::Committed))
    }

    /// Runs under the lock of the key, and returns its object. The verdicts may depend on writes
    /// that are not durable yet, so they follow a sync.
    fn commit_alone(
        self,
        round: &LoneRound,
        (id, mut register): (RegisterId, Register),
        writer: &CopyWriter<'_, E>,
        (key, stored): (&[u8], Option<&[u8]>),
    ) -> Result<Vec<u8>, ReplicaError> {
        self.confirm_ballot(round.ballot)?;
        let store = Rc::clone(&self.store);
        if !transit::has_room(store.context().env(), stored, || self.find_proposer()) {
            return Err(ReplicaError::Busy);
        }
        let (clock, stable_point) =
            (store.dots().read_token_clock(), store.garbage().stable_point());
        let before = register.clone();
        let decisions = round.decide(
            stored,
            clock,
            stable_point,
            Some(store.context().interpreter()),
            &mut register,
        );
        let decisions = decisions.map_err(|_| ReplicaError::Corrupt)?;
        let object = match decisions.object {
            Some(object) => writer.merge_object(key, stored, object)?,
            None => {
                if register != before {
                    drop(store.registers().write(id, &register)?);
                }
                stored.unwrap_or_default().to_vec()
            }
        };
        let stored_bytes = u32::try_from(stored.map_or(0, <[u8]>::len)).unwrap_or(u32::MAX);
        let reply = Ok(Reply::Results { results: decisions.results, stored_bytes });
        store.context().env().spawn(TaskClass::Foreground, async move {
            let lost = ControlMessage::ResponseLost { rpc_id: self.rpc_id };
            match self.store.engine().sync_wal().await {
                Ok(()) => self.respond(reply),
                Err(_) => self.store.context().send_to_control(lost),
            }
        });
        Ok(object)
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

fn try_cut_head(copy: Option<&[u8]>, wants_head: bool) -> Option<Shown> {
    cut_head(copy.filter(|copy| wants_head && copy.len() > MIN_CUT_BYTES)?).map(Shown::Head)
}

fn can_store(ballot: Ballot, promised: Ballot) -> bool {
    ballot >= promised || seeded(Bug::ConditionCheckedBeforeWrite)
}
