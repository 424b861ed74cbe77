//! Takes the steps of conditional operations, and hands their registers over to new replicas.

mod expand;
mod hold;

use std::cell::Cell;
use std::rc::Rc;

use crate::node::overload::transit;
use coronet_lsm::env::TaskClass;
use coronet_lsm::{CachedRead, SharedBytes};
use coronet_probe::{Bug, Mark, Promotion, mark, seeded};
use coronet_ring::causality::object::hash_head;
use coronet_ring::causality::replacement::{Base, Replacement, cut_head};
use coronet_ring::causality::token_clock::TokenClock;
use coronet_ring::consensus::ABSENCE_MARGIN;
use coronet_ring::rpc::operation::LoneRound;
use coronet_ring::rpc::register::{Ballot, Content, EncodedRegister, Register, RegisterRef};
use coronet_ring::rpc::step::{
    EncodedStep, Extent, HandoverRequest, Promise, Step, StoreRole, Wish,
};
use coronet_ring::rpc::{Durability, ReplicaError, Reply};
use coronet_ring::{Cycle, KeyspaceId, Subpartition};

use super::write::{
    CopyWriter, IncomingCopy, RegisterWrite, WriteOptions, replace_replica, update_replica,
};
use crate::node::message::MAX_DIRECT_BYTES;
use crate::node::shard::engine_key::{build_engine_key, to_user_key};
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{
    OpenKeyspace, RegisterId, RegisterUpdate, Store, UncommittedWrite,
};
use crate::node::{ControlId, ControlMessage, CoreId, NodeEnv};

/// A smaller copy is sent faster than its head is cut. Most values in simulations are short.
const MIN_CUT_BYTES: usize = if cfg!(debug_assertions) { 0 } else { 512 };

/// What a promise shows of this replica's copy.
type Shown = (Option<Vec<u8>>, Extent);

#[derive(Clone, Copy)]
pub(super) struct StepHeader {
    pub rpc_id: u64,
    pub keyspace: KeyspaceId,
    pub leaf: Subpartition,
    pub topology: u64,
    pub cycle: Cycle,
}

/// This replica in one request.
pub(super) struct Acceptor<E: NodeEnv> {
    store: Rc<Store<E>>,
    keyspace: Rc<OpenKeyspace<E>>,
    leaf: Subpartition,
    rpc_id: u64,
    topology: u64,
    cycle: Cycle,
    /// The object of a short step. The register of a proposal has only the difference.
    expanded: Cell<Option<SharedBytes>>,
}

impl<E: NodeEnv> Acceptor<E> {
    pub(super) fn new(
        store: &Rc<Store<E>>,
        keyspace: Rc<OpenKeyspace<E>>,
        request: StepHeader,
    ) -> Self {
        let StepHeader { rpc_id, leaf, topology, cycle, .. } = request;
        Acceptor {
            store: Rc::clone(store),
            keyspace,
            leaf,
            rpc_id,
            topology,
            cycle,
            expanded: Cell::new(None),
        }
    }

    pub(super) fn take_step(self, step: Step<'_>) {
        let store = &*self.store;
        if let Err(error) = self.check_vote().and(self.check_key(step.key())) {
            return self.respond(Err(error));
        }
        if !store.registers().has_tree() {
            let step = EncodedStep::from(step);
            return self.spawn(async move |acceptor| {
                match acceptor.store.registers().create_tree().await {
                    Ok(()) => acceptor.take_step(step.decode()),
                    Err(error) => acceptor.respond(Err(error)),
                }
            });
        }
        let id = RegisterId::of_leaf(&self.keyspace, self.leaf);
        let ballot = step.ballot();
        match step {
            Step::Short(short) => return self.take_short_step(id, short),
            Step::Propose { register, premise } => return self.hold(id, register, premise),
            Step::Store { register, object, base, role: role @ StoreRole::Choice } => {
                return self.store_step((id, register, role), object, base);
            }
            // The direct round of this core would end in doubt.
            _ if store.competition().find_round(id).is_some_and(|own| own < ballot) => {
                return self.respond(Err(ReplicaError::Busy));
            }
            Step::Store { register, object, base, role: role @ StoreRole::Release } => {
                return self.store_step((id, register, role), object, base);
            }
            Step::Prepare { .. } | Step::Store { .. } => {}
        }
        match (step, self.promise(ballot)) {
            (_, Err(error)) => self.respond(Err(error)),
            (Step::Prepare { key, wish, .. }, Ok(before)) if before < ballot => {
                store.competition().record_prepare(id, store.context().env().now());
                if wish.needs_note
                    && let Err(error) = store.registers().write_note(id, key, ballot)
                {
                    return self.respond(Err(error));
                }
                let key = build_engine_key(self.leaf.partition, key);
                if let Some(promise) = self.find_promise(id, &key, wish) {
                    return store.context().send_promise(self.rpc_id, promise);
                }
                self.spawn(async move |acceptor| {
                    match acceptor.read_promise(id, &key, wish).await {
                        Ok(promise) => {
                            acceptor.store.context().send_promise(acceptor.rpc_id, promise)
                        }
                        Err(error) => acceptor.respond(Err(error)),
                    }
                });
            }
            (Step::Store { register, object, base, role }, Ok(before))
                if can_store(ballot, before) =>
            {
                self.store_step((id, register, role), object, base);
            }
            _ => self.respond(Ok(Reply::Outbid(store.registers().highest_ballot()))),
        }
    }

    fn spawn(self, task: impl AsyncFnOnce(Self) + 'static) {
        let store = Rc::clone(&self.store);
        store.context().env().spawn(TaskClass::Foreground, async move { task(self).await });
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

    fn find_proposer(&self) -> CoreId {
        self.store.context().config().control_layout().address_of(ControlId::of_rpc(self.rpc_id))
    }

    /// [`Self::read_promise`], if that would wait for no read, no sync and no room.
    fn find_promise(&self, id: RegisterId, key: &[u8], wish: Wish) -> Option<Promise> {
        let store = &self.store;
        let has_room = |object: Option<&[u8]>| {
            transit::has_room(store.context().env(), object, || self.find_proposer())
        };
        let register = store.registers().find_durable(id)?;
        has_room(register.find_proposal().map(|(object, _)| object)).then_some(())?;
        let show = |stored: Option<&[u8]>| {
            let whole = || has_room(stored).then(|| (stored.map(<[u8]>::to_vec), Extent::Whole));
            try_shorten(stored, wish).or_else(whole)
        };
        let tree = &self.keyspace.tree;
        // The leaf is durable, so both find the same. But the first caches no row for a write to remove.
        let read = if wish.wants_head {
            tree.get_latest_cached(key, show)
        } else {
            tree.get_cached(key, show)
        };
        let copy = match read.ok()? {
            CachedRead::Done(copy) => copy?,
            CachedRead::NeedsIo(_) => {
                wish.known.filter(|known| self.keyspace.confirm_head(key, *known))?;
                mark(Mark::ColdPromiseConfirms);
                (None, Extent::Same)
            }
        };
        Some(self.build_promise(
            register,
            (key, copy),
            store.dots().read_token_clock(),
            self.has_doubt(key),
        ))
    }

    /// Reads the register first, so that the copy has what the register calls committed. Reads the
    /// clock before the copy, so that a plain write that it issues and the copy lacks is later.
    async fn read_promise(
        &self,
        id: RegisterId,
        key: &[u8],
        wish: Wish,
    ) -> Result<Promise, ReplicaError> {
        let store = &self.store;
        let register = store.registers().read(id).await?;
        let (clock, had_doubt) = (store.dots().read_token_clock(), self.has_doubt(key));
        if !store.registers().is_durable(id) {
            store.engine().sync_wal().await.map_err(|error| to_replica_error(&error))?;
        }
        let control = self.find_proposer();
        let proposal = register.find_proposal().map(|(object, _)| object);
        if !transit::has_room(store.context().env(), proposal, || control) {
            return Err(ReplicaError::Busy);
        }
        let copy = self.read_copy(key, wish).await.map_err(|error| to_replica_error(&error))?;
        self.check_vote()?;
        Ok(self.build_promise(register, (key, copy), clock, had_doubt))
    }

    fn has_doubt(&self, engine_key: &[u8]) -> bool {
        self.store.doubts().is_open(self.keyspace.id, to_user_key(engine_key))
    }

    async fn read_copy(&self, key: &[u8], wish: Wish) -> coronet_lsm::Result<Shown> {
        let tree = &self.keyspace.tree;
        if wish.wants_head
            && let Some(head) = tree.find_head(key).await?
        {
            return Ok((Some(head), Extent::Head { hash: None }));
        }
        let copy = self.store.read_for_core(tree, key, self.find_proposer()).await?;
        Ok(try_shorten(copy.as_deref(), wish).unwrap_or((copy, Extent::Whole)))
    }

    fn build_promise(
        &self,
        register: Register,
        (engine_key, (copy, extent)): (&[u8], Shown),
        clock: TokenClock,
        has_doubt: bool,
    ) -> Promise {
        let since = clock.wall_micros.saturating_sub(ABSENCE_MARGIN) / 1000;
        let confirm = || self.store.confirm_absence(&self.keyspace, engine_key, since);
        let is_missing = copy.is_none() && extent == Extent::Whole;
        let has_doubt = has_doubt || (is_missing && !self.keyspace.tree.repeat_reads(confirm));
        Promise {
            register,
            copy,
            extent,
            highest: self.store.registers().highest_ballot(),
            wall_micros: clock.wall_micros,
            stable_point: self.store.garbage().stable_point(),
            is_time_unsteady: clock.is_unsteady,
            has_doubt,
        }
    }

    fn store_step(
        self,
        (id, register, role): (RegisterId, RegisterRef<'_>, StoreRole),
        object: Option<&[u8]>,
        base: Option<Base>,
    ) {
        let (store, keyspace, ballot) = (&*self.store, &*self.keyspace, register.ballot);
        if role == StoreRole::Choice
            && let Err(error) = self.confirm_vote(id, ballot, role)
        {
            store.competition().end_round(id, ballot);
            return self.respond(Err(error));
        }
        let update = store.registers().plan_update(id, register, role);
        let Some(object) = object else {
            return match self.write_register(&update) {
                Ok(written) => store.queue_response(written, self.rpc_id),
                Err(error) => self.respond(Err(error)),
            };
        };
        let engine_key = &build_engine_key(self.leaf.partition, register.key);
        let owner = self.expanded.take();
        let incoming = IncomingCopy {
            keyspace,
            engine_key,
            object,
            owner: owner.as_ref(),
            base,
            durability: Durability::Durable,
            register: Some(&update),
        };
        if object.len() <= MAX_DIRECT_BYTES
            && Promotion::has_fast_path()
            && let Some(written) = incoming.store_in_place(store)
        {
            self.end_own_round(id, ballot, role);
            return store.queue_response(written, self.rpc_id);
        }
        let replacement =
            keyspace.tree.can_have_heads().then(|| Replacement::of_merge(object)).flatten();
        let (object, register) = (object.to_vec(), EncodedRegister::from(register));
        let options = self.build_options(RegisterWrite {
            id,
            register: register.clone(),
            role,
            is_answered: true,
        });
        let store = Rc::clone(&self.store);
        replace_replica(
            &store,
            engine_key.to_vec(),
            options,
            replacement,
            move |writer, key, stored| {
                let confirmed =
                    self.check_vote().and_then(|()| self.confirm_vote(id, ballot, role));
                self.end_own_round(id, ballot, role);
                confirmed?;
                if stored != Some(&object) {
                    return writer.merge_object(key, stored, object);
                }
                // The sync of the register covers the copy, and needs no room on a full disk.
                let registers = self.store.registers();
                let written =
                    registers.write(&registers.plan_update(id, register.decode(), role))?;
                self.store.queue_response(written, self.rpc_id);
                Ok(object)
            },
        );
    }

    fn write_register(
        &self,
        update: &RegisterUpdate<'_>,
    ) -> Result<UncommittedWrite, ReplicaError> {
        match self.expanded.take() {
            Some(object) => {
                self.store.registers().write_short(update, SharedBytes::unwrap_or_clone(object))
            }
            None => self.store.registers().write(update),
        }
    }

    fn end_own_round(&self, id: RegisterId, ballot: Ballot, role: StoreRole) {
        if role == StoreRole::Choice {
            self.store.competition().end_round(id, ballot);
        }
    }

    /// The lock of the key may have taken a while.
    fn confirm_vote(
        &self,
        id: RegisterId,
        ballot: Ballot,
        role: StoreRole,
    ) -> Result<(), ReplicaError> {
        let is_valid = match role {
            StoreRole::Release => return Ok(()),
            StoreRole::Choice => self.store.competition().find_round(id) == Some(ballot),
            StoreRole::Vote => true,
        };
        (is_valid && can_store(ballot, self.promise(ballot)?))
            .then_some(())
            .ok_or(ReplicaError::Outdated)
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
            let engine_key = build_engine_key(self.leaf.partition, &key).to_vec();
            (register.ballot, register.key) = (round.ballot, key);
            let commit = RegisterWrite {
                id,
                register: register.encode(),
                role: StoreRole::Vote,
                is_answered: false,
            };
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
        self.check_vote()?;
        self.confirm_vote(id, round.ballot, StoreRole::Vote)?;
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
                    drop(store.registers().write(&RegisterUpdate::new(
                        id,
                        register.encode().decode(),
                        StoreRole::Vote,
                    ))?);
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

/// `None` if the proposer needs the whole copy.
fn try_shorten(copy: Option<&[u8]>, wish: Wish) -> Option<Shown> {
    let copy = copy?;
    let is_known = |known| known == hash_head(Some(copy)) || seeded(Bug::PromiseConfirmsAnyCopy);
    if wish.known.is_some_and(is_known) {
        return Some((None, Extent::Same));
    }
    let head = (wish.wants_head && copy.len() > MIN_CUT_BYTES).then(|| cut_head(copy))??;
    Some((Some(head), Extent::Head { hash: Some(hash_head(Some(copy))) }))
}

fn can_store(ballot: Ballot, promised: Ballot) -> bool {
    ballot >= promised || seeded(Bug::ConditionCheckedBeforeWrite)
}
