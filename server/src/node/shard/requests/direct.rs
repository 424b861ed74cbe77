//! Decides an ordered write on this core, as a [direct round](coronet_ring::consensus::Decider).
//!
//! The only replica stores the result at once. Otherwise the control core gets the proposal in a batch, and
//! runs the rest of the round. In any doubt, the write goes to a proposer instead.

use std::cell::OnceCell;
use std::pin::pin;
use std::rc::Rc;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{CachedRead, SharedBytes};
use coronet_probe::{Bug, Promotion, seeded};
use coronet_ring::consensus::{Decider, DirectEffect, find_head_to_confirm};
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::leaves::Contribution;
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::operation::{Operation, Verdict, Write};
use coronet_ring::rpc::register::{Content, Register};
use coronet_ring::rpc::step::{ShortStep, StoreRole};
use coronet_ring::rpc::{CoordinationError, Durability};
use coronet_ring::{Actor, Dot, ObjectRef, key_hash};
use futures_util::future::{join, select};

use crate::node::differences::find_difference;
use crate::node::message::{
    Arena, ClientReply, ConsensusRequest, DirectRound, DirectStep, Inquiry, MAX_DIRECT_BYTES,
    MAX_RECORD_BYTES, ReplyAddress, ReplyDetail,
};
use crate::node::shard::context::{Context, READ_FAILOVER_DELAY};
use crate::node::shard::engine_key::{StoredEntry, build_engine_key};
use crate::node::shard::store::{
    BatchOptions, Logging, LoneVerdict, ObjectWrite, OpenKeyspace, RegisterId, RegisterUpdate,
    Store, is_worn, measure_merge,
};
use crate::node::{CoreMessage, NodeEnv, to_micros, to_nanos};

/// Why a write is not decided now.
enum Obstacle {
    /// Register or copy are not in memory, or not durable yet.
    Disk,
    /// A large copy gets a task of its own, so that other requests are served between two of them.
    Size,
    NeedsProposer,
}

/// A write as this core has decided it.
struct Decided {
    verdict: Verdict,
    effect: DirectEffect,
    /// With the ballot of a write.
    register: Register,
    is_alone: bool,
    replaced: Replaced,
}

/// What a write needs of the copy that it replaces.
#[derive(Default)]
struct Replaced {
    /// For other replicas.
    difference: Option<Vec<u8>>,
    /// The others are for the only replica.
    stored_sum: Contribution,
    has_stored_value: bool,
    client_bytes: usize,
}

pub(super) struct DirectRounds<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    actor: OnceCell<Actor>,
}

impl<E: NodeEnv> DirectRounds<E> {
    pub(super) fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        DirectRounds {
            context: Rc::clone(context),
            store: Rc::clone(store),
            actor: OnceCell::new(),
        }
    }

    pub(super) fn start(
        self: &Rc<Self>,
        request: ConsensusRequest,
        keyspace: &Rc<OpenKeyspace<E>>,
    ) {
        match self.decide(&request, keyspace, (self.context.env().now(), MAX_RECORD_BYTES)) {
            Ok(decided) => self.start_round(request, keyspace, decided),
            Err(Obstacle::NeedsProposer) => self.start_proposer(request),
            Err(Obstacle::Disk | Obstacle::Size) => {
                let (rounds, keyspace) = (Rc::clone(self), Rc::clone(keyspace));
                self.context.env().spawn(TaskClass::Foreground, async move {
                    rounds.decide_after_read(request, &keyspace).await
                });
            }
        }
    }

    /// Takes over a round that the control core has given up. `proposal` is set if a replica may hold it.
    pub(super) fn resume(&self, round: &DirectRound, proposal: Option<&[u8]>) {
        let (request, now) = (round.request.clone(), self.context.env().now());
        if request.operation.write.is_some()
            && let Some(keyspace) = self.store.keyspaces().get(request.keyspace)
        {
            let id = RegisterId::of_leaf(&keyspace, request.leaf);
            self.store.competition().end_round(id, round.ballot);
            self.store.competition().record_collision(id, now);
        }
        let Some(proposal) = proposal.filter(|_| !seeded(Bug::DirectAttemptForgotten)) else {
            return self.start_proposer(request);
        };
        let write = ConsensusRequest { has_lost_attempt: true, ..request };
        let (Some(&actor), Ok(proposal)) = (self.actor.get(), ObjectRef::skim(proposal)) else {
            return self.start_proposer(write);
        };
        let for_core = || self.context.new_reply(ReplyAddress::of_core(self.context.me(), now), 0);
        let reply = write.client.as_ref().map_or_else(for_core, |client| client.reply.clone());
        let client = ClientReply::without_values(reply);
        let read = ConsensusRequest {
            client: None,
            key: write.key.clone(),
            deadline: to_micros(now).midpoint(write.deadline),
            operation: Operation { n: write.operation.n, ..Operation::default() },
            forwarded_as: None,
            has_lost_attempt: false,
            ..write
        };
        // Without a new dot, as after a restore, no object has this counter.
        let dot = Dot::new(actor, proposal.highest(actor).max(round.ballot));
        let detail =
            ReplyDetail::Inquiry(Box::new(Inquiry { write, verdict: round.verdict.clone(), dot }));
        self.start_proposer(ConsensusRequest {
            client: Some(Box::new(ClientReply { detail, ..client })),
            ..read
        });
    }

    /// Returns the outcome of the write if the inquiry has found it applied. Otherwise a proposer gets it.
    pub(super) fn end_inquiry(
        &self,
        inquiry: &Inquiry,
        outcome: RequestOutcome,
    ) -> Option<RequestOutcome> {
        let Inquiry { write, verdict, dot } = inquiry;
        let mut is_buried = false;
        if let RequestOutcome::Decided { verdict: read, acks } = outcome
            && let Ok(current) =
                read.found.as_deref().map_or(Ok(ObjectRef::default()), ObjectRef::decode)
        {
            if current.highest(dot.actor) == dot.counter {
                return Some(RequestOutcome::Decided { verdict: Box::new(verdict.clone()), acks });
            }
            // A later round of the actor hides what became of this one.
            is_buried = current.highest(dot.actor) < dot.counter;
        }
        self.start_proposer(ConsensusRequest { has_lost_attempt: !is_buried, ..write.clone() });
        None
    }

    pub(super) fn start_proposer(&self, request: ConsensusRequest) {
        let highest_ballot = self.store.registers().highest_ballot();
        self.context.send_consensus_request(ConsensusRequest { highest_ballot, ..request });
    }

    async fn decide_after_read(
        self: Rc<Self>,
        request: ConsensusRequest,
        keyspace: &OpenKeyspace<E>,
    ) {
        let (env, id) = (self.context.env(), RegisterId::of_leaf(keyspace, request.leaf));
        let engine_key = build_engine_key(request.leaf.partition, &request.key);
        let load = async {
            // After a failure, the decision finds the copy missing.
            let Some(write) = &request.operation.write else {
                return drop(keyspace.tree.load_value(&engine_key).await);
            };
            match write.ignores_values() {
                true => self.store.load_for_round(keyspace, id, &engine_key).await,
                false => {
                    let value = keyspace.tree.load_value(&engine_key);
                    let _ = join(self.store.registers().load(id), value).await;
                }
            }
            if !self.store.registers().is_durable(id) {
                // After a failure the leaf is still not durable.
                let _ = self.store.engine().sync_wal().await;
            }
        };
        let timeout = READ_FAILOVER_DELAY.min(to_nanos(request.deadline).since(env.now()) / 4);
        select(pin!(load), pin!(env.sleep(timeout))).await;
        let is_current =
            self.store.keyspaces().get(keyspace.id).is_some_and(|it| std::ptr::eq(&*it, keyspace));
        match is_current.then(|| {
            keyspace
                .tree
                .repeat_reads(|| self.decide(&request, keyspace, (env.now(), MAX_DIRECT_BYTES)))
        }) {
            Some(Ok(decided)) => self.start_round(request, keyspace, decided),
            Some(Err(_)) | None => self.start_proposer(request),
        }
    }

    /// Returns whether this node has the only copy.
    fn admit_write(
        &self,
        request: &ConsensusRequest,
        keyspace: &OpenKeyspace<E>,
        now: Nanos,
    ) -> Option<bool> {
        let (store, sets) = (&*self.store, self.context.replica_sets());
        let set = sets.get(request.leaf, keyspace.replication());
        let is_eligible = request
            .client
            .as_ref()
            .map_or(set.replicas.len() > 1, |it| self.context.has_fast_path(&it.reply))
            && request.operation.can_be_direct(&set)
            && request.operation.estimate_bytes() <= MAX_RECORD_BYTES
            && now < to_nanos(request.deadline)
            && sets.contains_me(&set)
            && sets.find_exclusion().is_none()
            && !(sets.view().is_overloaded || self.context.is_draining())
            && !store.is_incomplete(request.leaf.partition, keyspace)
            && store.registers().has_tree()
            && store.competition().has_room(0)
            && store.engine().check_writable().is_ok()
            && !Promotion::is_forced(|| self.context.env().random());
        is_eligible.then_some(set.replicas.len() == 1)
    }

    fn decide(
        &self,
        request: &ConsensusRequest,
        keyspace: &OpenKeyspace<E>,
        (now, max_bytes): (Nanos, usize),
    ) -> Result<Decided, Obstacle> {
        let is_alone = self.admit_write(request, keyspace, now).ok_or(Obstacle::NeedsProposer)?;
        let Some(write) = &request.operation.write else {
            return self.look(request, keyspace);
        };
        let (store, id) = (&*self.store, RegisterId::of_leaf(keyspace, request.leaf));
        let (registers, competition) = (store.registers(), store.competition());
        let engine_key = &build_engine_key(request.leaf.partition, &request.key);
        if competition.find_round(id).is_some() || store.doubts().is_open(keyspace.id, &request.key)
        {
            competition.record_collision(id, now);
            return Err(Obstacle::NeedsProposer);
        }
        if competition.is_contended(id, now)
            || competition.is_prepared(id, now)
            || (is_alone && store.is_key_locked(keyspace.id, engine_key))
        {
            return Err(Obstacle::NeedsProposer);
        }
        let ballot = registers.highest_ballot() + 1;
        registers
            .raise_ceiling(request.leaf.partition, ballot)
            .map_err(|_| Obstacle::NeedsProposer)?;
        // The only replica replies after a sync anyway.
        if !is_alone && !registers.is_durable(id) {
            return Err(Obstacle::Disk);
        }
        let mut register = registers.find_latest(id).ok_or(Obstacle::Disk)?;
        if register.content != Content::Committed {
            return Err(Obstacle::NeedsProposer);
        }
        let decider = Decider {
            actor: *self.actor.get_or_init(|| Actor(self.context.env().random())),
            ballot,
            clock: store.dots().read_token_clock(),
            stable_point: store.garbage().stable_point(),
            runner: self.context.interpreter(),
            is_alone,
        };
        let read = keyspace.tree.get_latest_cached(engine_key, |copy| {
            let bytes = copy.map_or(0, <[u8]>::len);
            if bytes > MAX_RECORD_BYTES {
                self.admit_large_copy(write, id, (bytes, now))?;
            }
            (bytes <= max_bytes).then_some(()).ok_or(Obstacle::Size)?;
            let decision = decider.decide(write, (key_hash(&request.key), copy), &mut register);
            let (verdict, effect) = decision.ok_or(Obstacle::NeedsProposer)?;
            let replaced = match &effect {
                DirectEffect::Write { object, .. } if is_alone => self.replace_only_copy(
                    keyspace,
                    StoredEntry { key: engine_key, stored: copy },
                    object,
                ),
                DirectEffect::Write { object, .. } => {
                    let difference = copy.and_then(|copy| find_difference(copy, object));
                    Replaced { difference, ..Replaced::default() }
                }
                DirectEffect::Read { .. } => Replaced::default(),
            };
            Ok((verdict, effect, replaced))
        });
        let (verdict, effect, replaced) = match read {
            Ok(CachedRead::Done(decided)) => decided?,
            Ok(CachedRead::NeedsIo(_)) => return Err(Obstacle::Disk),
            Err(_) => return Err(Obstacle::NeedsProposer),
        };
        // Only a proposer bounds the large values that wait for their clients.
        if verdict.found.as_ref().is_some_and(|found| found.len() > MAX_RECORD_BYTES) {
            return Err(Obstacle::NeedsProposer);
        }
        if let DirectEffect::Write { object, .. } = &effect {
            let sent_bytes = replaced.difference.as_ref().unwrap_or(object).len();
            let is_promised = (is_alone || sent_bytes <= MAX_RECORD_BYTES)
                && !is_worn(object)
                && registers.promise(keyspace.id, request.leaf, ballot).is_ok_and(|it| it < ballot);
            is_promised.then_some(()).ok_or(Obstacle::NeedsProposer)?;
            registers.observe_ballot(ballot + request.operation.count_dots() - 1);
            register.key.clone_from(&request.key);
        }
        Ok(Decided { verdict, effect, register, is_alone, replaced })
    }

    /// A read that another node has forwarded. Like one of this node's clients, it needs no register.
    fn look(
        &self,
        request: &ConsensusRequest,
        keyspace: &OpenKeyspace<E>,
    ) -> Result<Decided, Obstacle> {
        let ConsensusRequest { key, leaf, operation, .. } = request;
        if self.store.doubts().find(keyspace.id, key).is_some() && !seeded(Bug::RequestPassesDoubt)
        {
            return Err(Obstacle::NeedsProposer);
        }
        let hash = keyspace.id.bind_hash(key_hash(key));
        let tested_at = self.store.engine().wall_micros() / 1000;
        let read = keyspace.tree.get_cached(&build_engine_key(leaf.partition, key), |copy| {
            let excerpt = self.context.cut_excerpt(hash, copy, &operation.selection);
            // Only a proposer bounds the large values that wait for their clients.
            let found = excerpt.as_deref().or(copy);
            found.is_none_or(|found| found.len() <= MAX_RECORD_BYTES).then_some(())?;
            Some(Decided {
                effect: DirectEffect::Read { head: find_head_to_confirm(copy, tested_at)? },
                verdict: Verdict { written: None, found: found.map(<[u8]>::to_vec), tested_at },
                register: Register::default(),
                is_alone: false,
                replaced: Replaced::default(),
            })
        });
        match read {
            Ok(CachedRead::Done(Some(decided))) => Ok(decided),
            Ok(CachedRead::NeedsIo(_)) => Err(Obstacle::Disk),
            Ok(CachedRead::Done(None)) | Err(_) => Err(Obstacle::NeedsProposer),
        }
    }

    /// A proposer applies the writes that wait for one key together, at the cost of one copy.
    fn admit_large_copy(
        &self,
        write: &Write,
        id: RegisterId,
        (bytes, now): (usize, Nanos),
    ) -> Result<(), Obstacle> {
        let (registers, competition) = (self.store.registers(), self.store.competition());
        let is_hot = !registers.is_durable(id);
        if is_hot {
            competition.record_collision(id, now);
        }
        let is_admitted = !is_hot
            && !write.returns_whole_value()
            && bytes <= MAX_DIRECT_BYTES
            && competition.has_room(bytes);
        is_admitted.then_some(()).ok_or(Obstacle::NeedsProposer)
    }

    fn replace_only_copy(
        &self,
        keyspace: &OpenKeyspace<E>,
        entry: StoredEntry<'_>,
        object: &[u8],
    ) -> Replaced {
        let StoredEntry { key, stored } = entry;
        let [old, new] = [stored, Some(object)].map(|it| ObjectRef::skim(it?).ok());
        let (store, new) = (&*self.store, new.unwrap_or_default());
        store.dots().compare_own_dots(keyspace, key, old.as_ref(), &new);
        let client_bytes = measure_merge(key, old.as_ref(), &new);
        let ObjectWrite { stored_sum, has_stored_value, .. } =
            ObjectWrite::replace_decoded(store.engine(), key, object, old.as_ref());
        Replaced { difference: None, stored_sum, has_stored_value, client_bytes }
    }

    fn start_round(
        self: &Rc<Self>,
        request: ConsensusRequest,
        keyspace: &OpenKeyspace<E>,
        decided: Decided,
    ) {
        if decided.is_alone {
            return self.store_alone(request, keyspace, decided);
        }
        let Decided { verdict, effect, mut register, replaced, .. } = decided;
        let (topology, cycle) =
            (self.context.replica_sets().version(), self.store.garbage().horizon().cycle);
        let to_round = move |request, ballot, step, whole| DirectRound {
            request,
            verdict,
            topology,
            cycle,
            ballot,
            step,
            whole,
        };
        let (control, id) =
            (self.context.find_proposer(&request), RegisterId::of_leaf(keyspace, request.leaf));
        let (object, premise, base, is_extension) = match effect {
            DirectEffect::Read { head } => {
                return self.context.send_round(control, |_| {
                    to_round(request, 0, DirectStep::Confirm { head }, None)
                });
            }
            DirectEffect::Write { object, premise, base, is_extension } => {
                (object, premise, base, is_extension)
            }
        };
        if is_extension
            && self.store.registers().write_note(id, &request.key, register.ballot).is_err()
        {
            return self.start_proposer(request);
        }
        self.store.competition().start_round(id, register.ballot, to_nanos(request.deadline));
        let (object, whole) = match replaced.difference {
            Some(difference) => (difference, Some(object)),
            None => (object, None),
        };
        register.content = Content::Held { object, cycle };
        let build = move |arena: &mut Arena| {
            let proposal = arena.push_with(|into| {
                if whole.is_some() {
                    ShortStep::write_start(into);
                }
                premise.write_step(&register, into);
            });
            to_round(request, register.ballot, DirectStep::Propose { proposal, base }, whole)
        };
        if !is_extension {
            return self.context.send_round(control, build);
        }
        let rounds = Rc::clone(self);
        self.context.env().spawn(TaskClass::Foreground, async move {
            match rounds.store.engine().sync_wal().await {
                Ok(()) => rounds.context.send_round(control, build),
                Err(_) => rounds.resume(&build(&mut Arena::default()), None),
            }
        });
    }

    fn store_alone(
        self: &Rc<Self>,
        request: ConsensusRequest,
        keyspace: &OpenKeyspace<E>,
        decided: Decided,
    ) {
        let Decided { verdict, effect, register, replaced, .. } = decided;
        let id = RegisterId::of_leaf(keyspace, request.leaf);
        let DirectEffect::Write { mut object, .. } = effect else {
            let Some(client) = request.client else { return };
            return self.reply_when_durable(id, LoneVerdict { client, verdict: Box::new(verdict) });
        };
        let (store, register) = (&*self.store, register.encode());
        let key = &build_engine_key(request.leaf.partition, &request.key);
        let Replaced { stored_sum, has_stored_value, client_bytes, .. } = replaced;
        let owner = (object.len() > MAX_RECORD_BYTES).then(|| {
            object.shrink_to_fit();
            SharedBytes::new(std::mem::take(&mut object))
        });
        let object = owner.as_deref().unwrap_or(&object);
        let write = ObjectWrite::new(store.engine(), key, object, None);
        let write = ObjectWrite { stored_sum, has_stored_value, owner: owner.as_ref(), ..write };
        let update = RegisterUpdate::new(id, register.decode(), StoreRole::Vote);
        let options = BatchOptions {
            logging: Logging::Logged,
            hint_for: None,
            durability: Durability::Durable,
            register: Some(&update),
        };
        // The proposer waits for a busy engine, and says why a write is refused.
        let Ok(written) = store.write_object(keyspace, write, options) else {
            return self.start_proposer(request);
        };
        store.dots().observe_timestamp(ObjectRef::skim(object).unwrap_or_default().latest_hlc());
        keyspace.client_data.record_bytes(client_bytes);
        if let Some(client) = request.client {
            store.queue_verdict(
                written,
                to_nanos(request.deadline),
                LoneVerdict { client, verdict: Box::new(verdict) },
            );
        }
    }

    /// The verdict may depend on writes that wait for their sync.
    fn reply_when_durable(self: &Rc<Self>, id: RegisterId, verdict: LoneVerdict) {
        if self.store.registers().is_durable(id) {
            return self.send_outcome(verdict.into_outcome(true));
        }
        let rounds = Rc::clone(self);
        self.context.env().spawn(TaskClass::Foreground, async move {
            let is_durable = rounds.store.engine().sync_wal().await.is_ok();
            rounds.send_outcome(verdict.into_outcome(is_durable));
        });
    }

    /// Also to this core, whose connection may be in use.
    pub(super) fn send_outcome(&self, (reply_to, outcome): (Box<ClientReply>, RequestOutcome)) {
        self.context
            .env()
            .send(reply_to.address().core, CoreMessage::Outcome { reply_to, outcome });
    }
}

impl LoneVerdict {
    pub(super) fn into_outcome(self, is_durable: bool) -> (Box<ClientReply>, RequestOutcome) {
        let acks = AckSummary { acknowledgments: 1, racks: 1, ..AckSummary::default() };
        let outcome = match is_durable {
            true => RequestOutcome::Decided { verdict: self.verdict, acks },
            false => RequestOutcome::Failed(CoordinationError::InDoubt {
                acknowledgments: 0,
                required: 1,
            }),
        };
        (self.client, outcome)
    }
}
