//! One round with one ballot: prepare, accept, commit.

use coronet_probe::{Bug, seeded};

use super::absence::find_extended_expiry;
use super::action::Stamp;
use super::ballots::{Ballots, MAX_NARROW_BYTES};
use super::survey::Survey;
use super::task::Task;
use super::votes::{Vote, Votes};
use crate::causality::replacement::Base;
use crate::causality::token_clock::{ClockId, TokenClock};
use crate::coordinate::Effect;
use crate::quorum::{AckSummary, ReplicaSet};
use crate::rpc::operation::Results;
use crate::rpc::register::{Content, Register};
use crate::rpc::step::{EncodedStep, Extent, Promise, StoreRole, Wish};
use crate::rpc::{Call, ReplicaError, Reply};
use crate::{Cycle, Dot, Micros, NodeId, ObjectError};

/// How long a majority waits for the other promises, if these can save a step.
const STRAGGLER_DELAY: Micros = 10_000;
/// A second prepare adds to the load of a busy replica. So a narrow one gets 4 times the mean time of
/// a promise, within these bounds.
const PROMISES_PER_NARROW_PREPARE: u64 = 4;
const MIN_NARROW_PREPARE_TIME: Micros = 50_000;
const MAX_NARROW_PREPARE_TIME: Micros = 400_000;
/// A narrow accept gets that delay, and 4 times the duration of the prepare, which grows with load.
const PREPARES_PER_ACCEPT: u64 = 4;
/// A disk counts as full for this long after its replica has refused a step.
const FULL_DISK_TIME: Micros = 60_000_000;

/// What the caller of a proposer knows at each input.
#[derive(Debug)]
pub struct World<'a> {
    pub me: NodeId,
    pub replicas: &'a ReplicaSet,
    /// The version of the topology that names these replicas.
    pub topology: u64,
    pub cycle: Cycle,
    pub now: Micros,
    pub random: u64,
    pub ballots: &'a mut Ballots,
}

pub(super) enum Progress {
    Waiting,
    /// Start a round for this key of the leaf, or else for that of the task.
    Next(Option<Vec<u8>>),
    /// Start the round of the extension.
    Reserved,
    /// The clocks disagree on whether the value to extend has expired.
    Later,
    Failed,
    Decided(Results),
}

enum Stage {
    /// Begins a narrow prepare, or one that expects a large copy. The other replicas then only confirm
    /// the copy of the proposer's own.
    OwnPrepare {
        until: Micros,
        wants_head: bool,
        is_narrow: bool,
    },
    /// Only a majority is asked. Unless it promises by then and is settled, a new round asks all.
    NarrowPrepare {
        until: Micros,
    },
    Prepare {
        stragglers_until: Option<Micros>,
    },
    /// A majority has promised, and the write needs more.
    WidePrepare,
    /// Only the majority that has promised first gets the object, until it fails or is late.
    NarrowAccept {
        until: Micros,
    },
    /// The majority needs a replica whose disk was full. Those accept first, so that their refusal
    /// leaves no proposal behind.
    WaryAccept,
    Accept {
        was_stored: bool,
    },
    Commit {
        object: Option<Vec<u8>>,
        role: StoreRole,
    },
}

pub(super) struct Round {
    stage: Stage,
    started_at: Micros,
    /// Once a replica has refused the ballot, a new round is faster than to wait for a silent one.
    outbid_until: Option<Micros>,
    votes: Votes,
    cycle: Cycle,
    /// What the replicas are to store.
    register: Register,
    base: Option<Base>,
    /// Of the new object from the copy of a majority. The steps then are short.
    difference: Option<Vec<u8>>,
    /// The replicas have stored a note before their promises.
    is_noted: bool,
    /// Ends the doubts of the replicas, once a majority has committed.
    release: Option<Call>,
    /// The replicas that have an earlier round's write, if this round sends it to no others.
    holders: Option<AckSummary>,
    /// Holds once a majority has committed.
    result: Progress,
}

impl Round {
    /// For the key of the task, unless another one is given.
    pub(super) fn start(
        key: Option<Vec<u8>>,
        task: &mut Task,
        world: &mut World<'_>,
        effects: &mut Vec<Effect>,
    ) -> Self {
        let wants_head = key.is_none() && task.can_use_heads();
        let needs_note = key.is_none() && task.needs_note;
        let key = key.unwrap_or_else(|| task.key.clone());
        let register =
            Register { ballot: world.ballots.take_next(task), key, ..Register::default() };
        let mut votes = Votes::new(world.replicas);
        let prepare = build_prepare(&register, Wish { wants_head, known: None, needs_note });
        let is_first = !std::mem::replace(&mut task.has_prepared, true);
        let is_narrow = is_first && task.can_prepare_narrowly();
        let spares_copies = world.ballots.wants_to_spare_copies(world.now)
            && world.replicas.replicas.iter().any(|it| it.node == world.me && it.alive);
        let stage = if (is_narrow || spares_copies) && world.replicas.moving.is_empty() {
            votes.ask_only(world.me, prepare, effects);
            let time = (PROMISES_PER_NARROW_PREPARE * world.ballots.promise_time)
                .clamp(MIN_NARROW_PREPARE_TIME, MAX_NARROW_PREPARE_TIME);
            Stage::OwnPrepare { until: world.now + time, wants_head, is_narrow }
        } else {
            votes.ask_all(&prepare, effects);
            Stage::Prepare { stragglers_until: None }
        };
        Round {
            stage,
            started_at: world.now,
            outbid_until: None,
            votes,
            cycle: world.cycle,
            register,
            base: None,
            difference: None,
            is_noted: needs_note,
            release: None,
            holders: None,
            result: Progress::Waiting,
        }
    }

    pub(super) fn votes(&self) -> &Votes {
        &self.votes
    }

    /// The acknowledgments of a decided round.
    pub(super) fn summarize(&self) -> AckSummary {
        self.holders.unwrap_or_else(|| self.votes.summarize())
    }

    pub(super) fn next_tick(&self) -> Option<Micros> {
        match self.stage {
            _ if self.outbid_until.is_some() => self.outbid_until,
            Stage::Prepare { stragglers_until } => stragglers_until,
            Stage::OwnPrepare { until, .. }
            | Stage::NarrowPrepare { until }
            | Stage::NarrowAccept { until } => Some(until),
            Stage::WidePrepare
            | Stage::WaryAccept
            | Stage::Accept { .. }
            | Stage::Commit { .. } => None,
        }
    }

    /// How long the round that has outbid this one may still run. A new prepare within that time would
    /// outbid it in turn. A prepare that is refused shows no rival: its ballot may only be behind.
    pub(super) fn estimate_rival_time(&self, now: Micros) -> Micros {
        let is_outbid = self.votes.iter().any(|vote| *vote == Vote::Outbid);
        if is_outbid && !self.is_preparing() { now - self.started_at } else { 0 }
    }

    fn is_preparing(&self) -> bool {
        use Stage::{NarrowPrepare, OwnPrepare, Prepare, WidePrepare};
        matches!(
            self.stage,
            OwnPrepare { .. } | NarrowPrepare { .. } | Prepare { .. } | WidePrepare
        )
    }

    pub(super) fn is_preparing_widely(&self) -> bool {
        matches!(self.stage, Stage::WidePrepare)
    }

    /// The object that the round has asked the replicas to merge.
    pub(super) fn find_committed(&self) -> Option<&[u8]> {
        if let Stage::Commit { object, .. } = &self.stage { object.as_deref() } else { None }
    }

    /// Repeats the step with its whole object, for a replica that could not expand it. Returns false
    /// if no short step awaits that replica.
    pub(super) fn send_whole(&self, to: NodeId, effects: &mut Vec<Effect>) -> bool {
        if self.difference.is_none() || self.is_preparing() || !self.votes.is_pending(to) {
            return false;
        }
        let request = match &self.stage {
            Stage::Commit { object, role } => self.build_commit(object.as_deref(), *role),
            _ => build_accept(&self.register),
        };
        effects.push(Effect::Send { to, request: Call::Step(request) });
        true
    }

    /// Without a response, the node will send none.
    pub(super) fn record(&mut self, from: NodeId, response: Option<Reply>, world: &mut World<'_>) {
        let ballots = &mut *world.ballots;
        let is_preparing = self.is_preparing();
        let (vote, highest) = match response {
            Some(Reply::Promise(_)) if !is_preparing => (Vote::Lost, 0),
            // A later round has passed while the replica was reading.
            Some(Reply::Promise(it)) if it.register.ballot >= self.register.ballot => {
                (Vote::Outbid, it.register.ballot.max(it.highest))
            }
            Some(Reply::Promise(it)) => {
                ballots.clock.get_or_insert(ClockId::new(it.wall_micros, ballots.actor));
                let highest = it.highest;
                (self.complete_promise(it, world.me).map_or(Vote::Lost, Vote::Promised), highest)
            }
            Some(Reply::Stored) if !is_preparing => (Vote::Stored, 0),
            Some(Reply::Outbid(highest)) => (Vote::Outbid, highest),
            Some(Reply::Refused(error)) => (Vote::Refused(error), 0),
            _ => (Vote::Lost, 0),
        };
        ballots.observe(highest);
        if vote == Vote::Refused(ReplicaError::DiskFull) && !seeded(Bug::FullDiskBlocksLeaf) {
            ballots.full_until.insert(from, world.now + FULL_DISK_TIME);
        }
        if vote.is_granted() && from != world.me {
            ballots.record_progress(world.now);
            if let Some(promise) = vote.promise() {
                ballots.record_copy(promise.copy.as_ref().map_or(0, Vec::len), world.now);
                ballots.promise_time =
                    (15 * ballots.promise_time + (world.now - self.started_at)) / 16;
            }
        }
        self.votes.record(from, vote);
    }

    /// Gives a promise that confirms the own copy that copy.
    fn complete_promise(&self, promise: Promise, me: NodeId) -> Option<Promise> {
        if promise.extent != Extent::Same {
            return Some(promise);
        }
        let own = self.votes.find_promise(me)?;
        Some(Promise { copy: own.copy.clone(), extent: own.extent, ..promise })
    }

    pub(super) fn advance(
        &mut self,
        task: &mut Task,
        world: &World<'_>,
        effects: &mut Vec<Effect>,
    ) -> Progress {
        if let Stage::OwnPrepare { until, wants_head, is_narrow } = self.stage {
            if world.now < until && self.votes.has_pending() {
                return Progress::Waiting;
            } else if world.now >= until && is_narrow {
                return Progress::Next(None);
            }
            let known = self.votes.find_promise(world.me).and_then(Promise::find_hash);
            let wish = Wish { wants_head, known, needs_note: self.is_noted };
            let prepare = build_prepare(&self.register, wish);
            if is_narrow {
                self.votes.ask_fastest(&prepare, effects);
                self.stage = Stage::NarrowPrepare { until };
            } else {
                self.votes.ask_rest(&prepare, effects);
                self.stage = Stage::Prepare { stragglers_until: None };
            }
        }
        if let Stage::NarrowPrepare { until } = self.stage {
            let is_outbid = self.votes.iter().any(|vote| *vote == Vote::Outbid)
                && !self.votes.iter().any(|vote| matches!(vote, Vote::Refused(_)));
            if is_outbid || Survey::new(&self.votes).is_some_and(|it| it.is_settled()) {
                self.stage = Stage::Prepare { stragglers_until: None };
            } else if self.votes.has_pending() && world.now < until {
                return Progress::Waiting;
            } else {
                return Progress::Next(None);
            }
        }
        if matches!(self.stage, Stage::WaryAccept) {
            if self.votes.iter().any(Vote::is_granted) {
                self.stage = Stage::Accept { was_stored: true };
                self.votes.ask_all(&self.shorten_accept(), effects);
            }
            if self.votes.has_pending() {
                return Progress::Waiting;
            }
        }
        if let Stage::NarrowAccept { until } = self.stage
            && !self.votes.has_majority(Vote::is_granted)
        {
            if world.now >= until || !self.votes.has_pending() {
                let was_stored = self.votes.can_have_stored();
                self.stage = Stage::Accept { was_stored };
                self.votes.ask_all(&self.shorten_accept(), effects);
            }
            return Progress::Waiting;
        }
        let is_outbid = self.votes.iter().any(|vote| *vote == Vote::Outbid)
            && !self.votes.has_majority(Vote::is_granted);
        self.outbid_until =
            is_outbid.then(|| self.outbid_until.unwrap_or(world.now + STRAGGLER_DELAY));
        if !self.votes.has_majority(Vote::is_hopeful)
            || self.outbid_until.is_some_and(|until| world.now >= until)
        {
            let is_first_store = self.is_alone()
                || matches!(self.stage, Stage::WaryAccept | Stage::Accept { was_stored: false });
            // The last refusal tells "not applied" from "in doubt".
            let can_be_unstored =
                self.votes.has_pending() && !self.votes.iter().any(Vote::is_granted);
            if is_first_store
                && can_be_unstored
                && self.votes.has_full_disk()
                && !is_outbid
                && !seeded(Bug::LastRefusalNotAwaited)
            {
                return Progress::Waiting;
            }
            if is_first_store && !self.votes.can_have_stored() {
                task.proposed.retain(|proposal| proposal.ballot != self.register.ballot);
            }
            return Progress::Failed;
        }
        match self.stage {
            _ if !self.votes.has_majority(Vote::is_granted) => {
                if self.is_preparing() {
                    self.stage = Stage::Prepare { stragglers_until: None };
                }
                Progress::Waiting
            }
            Stage::OwnPrepare { .. }
            | Stage::NarrowPrepare { .. }
            | Stage::Prepare { .. }
            | Stage::WidePrepare => self.propose(task, world, effects).unwrap_or(Progress::Failed),
            Stage::NarrowAccept { .. } | Stage::WaryAccept | Stage::Accept { .. } => {
                match self.take_proposal() {
                    Some(object) => self.commit(Some(object), StoreRole::Release, effects),
                    None => Progress::Failed,
                }
            }
            Stage::Commit { .. } => {
                // A further round would take the responses for those to its prepare.
                if let (Some(release), Progress::Decided(_)) = (&self.release, &self.result) {
                    self.votes.tell_all(release, effects);
                }
                std::mem::replace(&mut self.result, Progress::Waiting)
            }
        }
    }

    /// Leaves the register as the commit stores it.
    fn take_proposal(&mut self) -> Option<Vec<u8>> {
        match std::mem::take(&mut self.register.content) {
            Content::Proposed { object, .. } => Some(object),
            _ => None,
        }
    }

    fn is_alone(&self) -> bool {
        self.votes.iter().len() == 1
    }

    fn propose(
        &mut self,
        task: &mut Task,
        world: &World<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<Progress, ObjectError> {
        let terms = task.terms();
        // A write to more than a majority replaces what any of those replicas has.
        let is_short =
            !terms.is_linearizable && self.votes.summarize().acknowledgments < terms.min_acks;
        if (is_short || task.has_met_full_disk) && self.votes.has_pending() {
            if is_short {
                self.stage = Stage::WidePrepare;
            }
            return Ok(Progress::Waiting);
        }
        if self.is_preparing_widely() {
            self.stage = Stage::Prepare { stragglers_until: None };
        }
        // Any majority will do. One that agrees has nothing to finish, which would need room.
        if task.has_met_full_disk {
            self.votes.retain_alike(|it, model| {
                it.register.ballot == model.register.ballot
                    && it.register.content == Content::Committed
            });
            self.votes.retain_alike(|it, model| it.copy == model.copy);
        }
        let Some(survey) = Survey::new(&self.votes) else { return Ok(Progress::Waiting) };
        let is_own = self.register.key == task.key && !task.is_settling;
        if is_own
            && task.has_only_looks()
            && let Some(copy) = survey.find_agreed_copy()
        {
            let stamp = self.build_stamp(&survey, world);
            return Ok(Progress::Decided(task.decide(copy, stamp, &mut self.register)?.results));
        }
        let is_settled = survey.is_settled();
        if !is_settled && survey.latest().key != self.register.key {
            return Ok(Progress::Next(Some(survey.latest().key.clone())));
        }
        let can_become_complete = !survey.is_complete() && self.votes.iter().all(Vote::is_hopeful);
        if survey.has_outdated_proposal(self.cycle) && !survey.is_complete() {
            return Ok(if can_become_complete { Progress::Waiting } else { Progress::Failed });
        }
        let (current, cycle) = survey.find_current(self.cycle)?;
        self.register.refusals.clone_from(&survey.latest().refusals);
        let stamp =
            Stamp { runner: world.ballots.runner.as_deref(), ..self.build_stamp(&survey, world) };
        let mut changed = None;
        (self.holders, self.difference) = (None, None);
        self.result = Progress::Next(None);
        if is_own {
            let earlier = task.proposed.len();
            let decision = task.decide(current.as_deref(), stamp, &mut self.register)?;
            let first_dot = Dot::new(world.ballots.actor, self.register.ballot);
            if survey.has_head() && !decision.has_replaced_all(first_dot) {
                task.proposed.truncate(earlier);
                task.needs_values = true;
                return Ok(Progress::Next(None));
            }
            changed = decision.object;
            let both = current.as_deref().zip(changed.as_deref());
            let now = stamp.clock.wall_micros / 1000;
            let extended = both.and_then(|(old, new)| find_extended_expiry(old, new, now));
            if let Some(expiry) = extended
                .filter(|_| !decision.is_reservation && !self.is_alone() && task.can_extend())
                && !(self.is_noted && survey.precedes(expiry))
            {
                task.proposed.truncate(earlier);
                task.needs_note = true;
                return Ok(match (self.is_noted, self.votes.has_pending()) {
                    (false, _) => Progress::Next(None),
                    (true, true) => Progress::Waiting,
                    (true, false) => Progress::Later,
                });
            }
            self.base = both.and_then(|(old, new)| survey.find_base(&task.key, old, new));
            self.difference = both
                .filter(|(old, _)| !self.is_alone() && survey.is_on_majority(Some(old)))
                .and_then(|(old, new)| (world.ballots.find_difference)(old, new));
            self.result = match decision.is_reservation {
                true => Progress::Reserved,
                false => Progress::Decided(decision.results),
            };
            // A reservation changes no value, so it need not be chosen.
            if decision.is_reservation && is_settled {
                return Ok(self.commit(changed, StoreRole::Vote, effects));
            }
        }
        let has_doubt = task.operation.is_sweep() || survey.has_doubt();
        if is_settled && changed.is_none() {
            let is_spread = survey.is_on_majority(current.as_deref()) && !terms.needs_spread();
            let has_write = matches!(&self.result, Progress::Decided(results)
                if results.iter().flatten().any(|verdict| verdict.written.is_some()));
            let is_holder = |vote: &Vote| vote.promise().is_some_and(|it| it.copy == current);
            self.holders = (is_spread && has_write).then(|| self.votes.summarize_where(is_holder));
            let is_read_only = !has_doubt && self.register.refusals == survey.latest().refusals;
            if is_read_only && is_spread && survey.is_complete() {
                return Ok(std::mem::replace(&mut self.result, Progress::Waiting));
            }
            let until = self.next_tick().unwrap_or(world.now + STRAGGLER_DELAY);
            if is_read_only && can_become_complete && world.now < until {
                self.stage = Stage::Prepare { stragglers_until: Some(until) };
                return Ok(Progress::Waiting);
            }
            self.release = has_doubt.then(|| self.build_release(current.as_deref()));
            return Ok(self.commit(current.filter(|_| !is_spread), StoreRole::Vote, effects));
        }
        let skips_accept = self.is_alone() || seeded(Bug::ConditionCheckedBeforeWrite);
        match changed.or(current) {
            Some(object) if !skips_accept => {
                self.register.content = Content::Proposed { object, cycle };
                self.start_accept(world, effects);
                Ok(Progress::Waiting)
            }
            object => {
                self.release = has_doubt.then(|| self.build_release(object.as_deref()));
                Ok(self.commit(object, StoreRole::Vote, effects))
            }
        }
    }

    /// Without a runner of scripts.
    fn build_stamp(&self, survey: &Survey<'_>, world: &World<'_>) -> Stamp<'static> {
        let reading = world.ballots.clock.map(|clock| clock.read(world.now)).unwrap_or_default();
        Stamp {
            last_dot: Dot::new(world.ballots.actor, self.register.ballot - 1),
            clock: TokenClock::new(survey.wall_micros(), reading, survey.is_time_unsteady()),
            stable_point: survey.stable_point(),
            must_reserve: !self.is_alone(),
            runner: None,
        }
    }

    /// When a replica counts as late whose step a majority has taken by `now`.
    fn compute_late_time(&self, now: Micros) -> Micros {
        now + STRAGGLER_DELAY + PREPARES_PER_ACCEPT * (now - self.started_at)
    }

    fn start_accept(&mut self, world: &World<'_>, effects: &mut Vec<Effect>) {
        let request = self.shorten_accept();
        let is_small = self.register.estimate_bytes() <= MAX_NARROW_BYTES;
        let until = self.compute_late_time(world.now);
        let full_until = &world.ballots.full_until;
        let is_full = |node| full_until.get(&node).is_some_and(|until| world.now < *until);
        if !full_until.is_empty() && self.votes.ask_if_needed(is_full, &request, effects) {
            self.stage = Stage::WaryAccept;
        } else if is_small && self.votes.has_spare() {
            self.stage = Stage::NarrowAccept { until };
            self.votes.ask_granted(&request, effects);
        } else {
            self.stage = Stage::Accept { was_stored: false };
            self.votes.ask_all(&request, effects);
        }
    }

    fn shorten_accept(&self) -> Call {
        Call::Step(match &self.difference {
            Some(it) => build_accept(&self.register.with_proposal(it.clone())).to_short(),
            None => build_accept(&self.register),
        })
    }

    fn commit(
        &mut self,
        object: Option<Vec<u8>>,
        role: StoreRole,
        effects: &mut Vec<Effect>,
    ) -> Progress {
        let commit = match &self.difference {
            Some(difference) => self.build_commit(Some(difference), role).to_short(),
            None => self.build_commit(object.as_deref(), role),
        };
        self.votes.ask_all(&Call::Step(commit), effects);
        self.stage = Stage::Commit { object, role };
        Progress::Waiting
    }

    fn build_commit(&self, object: Option<&[u8]>, role: StoreRole) -> EncodedStep {
        EncodedStep::store(&self.register, object, self.base, role)
    }

    fn build_release(&self, object: Option<&[u8]>) -> Call {
        Call::Step(self.build_commit(object, StoreRole::Release))
    }
}

fn build_prepare(register: &Register, wish: Wish) -> Call {
    Call::Step(EncodedStep::prepare(register.ballot, &register.key, wish))
}

fn build_accept(register: &Register) -> EncodedStep {
    EncodedStep::store(register, None, None, StoreRole::Vote)
}
