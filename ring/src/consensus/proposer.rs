//! The coordinator of an operation: forwards it to the *leader* of its leaf, or runs its rounds.
//!
//! The leader is the first reachable replica in an order that all nodes share. It only saves
//! competition: any number of replicas may propose at once.
//!
//! An operation that gets its turn takes those that wait for the same key as [`riders`].

mod leaders;
mod riders;

pub use leaders::find_leader;
pub use riders::Succession;

use std::sync::Arc;

use coronet_probe::{Bug, seeded};

use super::round::{Progress, Round, World};
use super::task::{Fate, Task};
use super::votes::Vote;
use crate::causality::repetition::Repetition;
use crate::coordinate::outcome::RequestOutcome;
use crate::coordinate::{Effect, LATE_RESPONSE_TIMEOUT};
use crate::quorum::{AckSummary, saturate_to_u8};
use crate::rpc::operation::{LoneRound, Operation, Results, Terms, Verdict};
use crate::rpc::{Call, CoordinationError, ReplicaError, Reply};
use crate::{Cycle, Micros, NodeId};

/// Longest wait for a leader before the next one gets the operation.
const FORWARD_TIMEOUT: Micros = 1_000_000;
/// A leader that sends no notices for so long must [end the wait](Proposer::end_wait) of forwarded
/// operations, so that it does not look stuck.
pub const QUEUE_TIMEOUT: Micros = 400_000;
/// Of the first round; doubles with each timeout.
const ROUND_TIMEOUT: Micros = 500_000;
/// Both timeouts grow by the time that the value takes at 4 MB/s.
const BYTES_PER_MICRO: u64 = 4;
/// The random part of the pause after a failure is up to 1 ms at first and up to 128 ms in the end.
const MAX_PAUSE_DOUBLINGS: u32 = 7;
/// While a write to more than a majority waits for a slow replica, it looks this often for a queued
/// operation that has waited for so long. A distant replica can still respond within that time.
const YIELD_INTERVAL: Micros = 50_000;
const MAX_HOLDUP_TIME: Micros = 200_000;
/// Rounds of one operation, which bounds the verdicts that it remembers.
const MAX_FAILURES: u32 = 64;

enum Phase {
    /// Chooses a leader at the next tick.
    Routing,
    Forwarded(NodeId),
    Queued,
    /// The rounds of another operation decide this one, too.
    Riding,
    Running(Box<Round>),
    /// This node's data core runs a [`LoneRound`](super::LoneRound). No other replica could take
    /// over, so only the deadline ends the wait.
    Alone,
    /// Has the turn, and starts a round at the next tick.
    Paused,
    /// Has the result, and waits to see which replicas need a hint.
    Finishing(Box<Round>),
    Done,
}

/// A response names no step. So when the effects of an input include a request, the caller must
/// drop the responses to all earlier ones; it may spare those of other nodes that the proposer still
/// awaits. It must also report each lost link while the proposer has its turn.
pub struct Proposer {
    task: Task,
    phase: Phase,
    /// Another node has chosen this one as the leader.
    is_inbound: bool,
    passed_leaders: Vec<NodeId>,
    /// A leader or a direct round has got the operation, and has not said what became of it.
    has_lost_attempt: bool,
    /// The reply that waits for more commits than those of a majority.
    held_verdict: Option<Verdict>,
    /// The turn has passed on while that reply waits.
    has_yielded: bool,
    yields_at: Micros,
    fates: Vec<(u64, Fate)>,
    succession: Succession,
    failures: u32,
    /// The first tick.
    started_at: Option<Micros>,
    /// A queued operation is refused then, after half of its remaining time. The other half is for
    /// its rounds and the way back to a forwarder.
    latest_start: Micros,
    queued_at: Micros,
    forwarded_at: Micros,
    /// The last request to a leader, or its last notice.
    silent_since: Micros,
    forward_timeout: Micros,
    round_timeout: Micros,
    /// The reply if the operation ends now, and is not in doubt.
    error: Option<CoordinationError>,
    wakes_at: Micros,
    deadline: Micros,
    /// Among this operation and its riders.
    first_deadline: Micros,
    basis: (u64, Cycle),
}

impl Proposer {
    /// The operation starts with the first tick.
    pub fn new(key: Vec<u8>, operation: Operation, is_inbound: bool, deadline: Micros) -> Self {
        let transfer_time = operation.estimate_bytes() as u64 / BYTES_PER_MICRO;
        Proposer {
            task: Task::new(key, operation),
            phase: Phase::Routing,
            is_inbound,
            passed_leaders: Vec::new(),
            has_lost_attempt: false,
            held_verdict: None,
            has_yielded: false,
            yields_at: 0,
            fates: Vec::new(),
            succession: Succession::Oldest,
            failures: 0,
            started_at: None,
            latest_start: deadline,
            queued_at: 0,
            forwarded_at: 0,
            silent_since: 0,
            forward_timeout: FORWARD_TIMEOUT + transfer_time,
            round_timeout: ROUND_TIMEOUT + transfer_time,
            error: None,
            wakes_at: 0,
            deadline,
            first_deadline: deadline,
            basis: (0, Cycle(0)),
        }
    }

    /// A leader or a direct round has got the write, and may still apply it.
    pub fn record_lost_attempt(&mut self) {
        if let Some(write) = &mut Arc::make_mut(&mut self.task.operation).write {
            self.has_lost_attempt = true;
            write.repetition.get_or_insert(Repetition::Retry);
            if seeded(Bug::ScriptRunsTwice) && write.is_script() {
                (write.token[0], write.repetition) = (!write.token[0], None);
            }
        }
    }

    /// The topology and the cycle that the requests must name.
    pub fn basis(&self) -> (u64, Cycle) {
        self.basis
    }

    /// Whether the operation waits for [its turn](Self::take_turn).
    pub fn is_queued(&self) -> bool {
        matches!(self.phase, Phase::Queued)
    }

    /// Whether the operation looks for a leader, and has given up its turn if it had one.
    pub fn is_routing(&self) -> bool {
        matches!(self.phase, Phase::Routing)
    }

    /// Returns whether the operation is queued. The next tick then refuses it as "busy".
    pub fn end_wait(&mut self) -> bool {
        if self.is_queued() {
            (self.wakes_at, self.latest_start) = (0, 0);
        }
        self.is_queued()
    }

    /// Whether the current step lacks the response of this node.
    pub fn is_awaiting(&self, node: NodeId) -> bool {
        match &self.phase {
            Phase::Running(round) | Phase::Finishing(round) => round.votes().is_pending(node),
            _ => false,
        }
    }

    pub fn next_tick(&self) -> Option<Micros> {
        let of_round = match &self.phase {
            Phase::Done => return None,
            Phase::Riding => return Some(self.deadline),
            Phase::Running(round) => round.next_tick(),
            _ => None,
        };
        let ticks = [of_round, self.find_yield_time()].into_iter().flatten();
        Some(ticks.fold(self.wakes_at.min(self.deadline), Micros::min))
    }

    /// No other proposer with the same ballots may take a turn on the leaf until this one replies,
    /// [yields](Self::yield_turn) or [is routing](Self::is_routing).
    pub fn take_turn(&mut self, world: &mut World<'_>, effects: &mut Vec<Effect>) {
        self.start_round(None, world, effects);
    }

    /// Whether the operation has held its turn for a while, only to wait for more than a majority.
    pub fn can_yield_turn(&self, now: Micros) -> bool {
        self.find_yield_time().is_some_and(|at| now >= at)
    }

    /// Whether this queued operation has waited so long that the holder of the turn should yield.
    pub fn is_held_up(&self, now: Micros) -> bool {
        now >= self.queued_at + MAX_HOLDUP_TIME
    }

    fn find_yield_time(&self) -> Option<Micros> {
        let is_beyond_majority = match &self.phase {
            Phase::Running(round) => round.is_preparing_widely() && self.task.proposed.is_empty(),
            Phase::Finishing(_) => self.held_verdict.is_some() && !self.has_yielded,
            _ => false,
        };
        is_beyond_majority.then_some(self.yields_at)
    }

    /// Takes the place of a tick while another one [is held up](Self::is_held_up). Without a result, the operation
    /// queues behind them.
    pub fn yield_turn(&mut self, world: &World<'_>, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Finishing(_) => self.has_yielded = true,
            _ => self.pause(Phase::Routing, world, effects),
        }
    }

    pub fn tick(&mut self, world: &mut World<'_>, effects: &mut Vec<Effect>) {
        let is_over = world.now >= self.deadline;
        if !is_over && world.now < self.wakes_at {
            return self.advance_round(world, effects);
        }
        match &self.phase {
            Phase::Done => {}
            Phase::Finishing(_) => self.finish(effects),
            Phase::Forwarded(leader) => {
                if !is_over && self.can_be_behind_large_rounds(*leader, world) {
                    self.wakes_at = world.now + QUEUE_TIMEOUT;
                    return;
                }
                self.on_response(*leader, None, world, effects)
            }
            Phase::Alone => self.on_lone_reply(None, world, effects),
            Phase::Queued if world.now < self.latest_start => self.wakes_at = self.latest_start,
            Phase::Queued => {
                self.error = Some(CoordinationError::Refused(ReplicaError::Busy));
                self.give_up(world, effects);
            }
            Phase::Riding if is_over => self.end_ride(Fate::InDoubt, world, effects),
            Phase::Riding => {}
            // A new round would wait for the same replicas, behind this one.
            Phase::Running(round)
                if !is_over
                    && world.ballots.is_advancing(world.now)
                    && world.topology == self.basis.0
                    && round.votes().is_hopeful_of_all(world.replicas) =>
            {
                self.wakes_at = world.now + ROUND_TIMEOUT;
                self.advance_round(world, effects);
            }
            Phase::Running(round) => {
                self.error = Some(round.votes().to_error());
                self.round_timeout = self.round_timeout.saturating_mul(2);
                self.start_round(None, world, effects);
            }
            Phase::Paused => self.start_round(None, world, effects),
            Phase::Routing => {
                self.started_at.get_or_insert(world.now);
                self.choose_leader(world, effects);
            }
        }
    }

    /// Without a response, the node will send none.
    pub fn on_response(
        &mut self,
        from: NodeId,
        response: Option<Reply>,
        world: &mut World<'_>,
        effects: &mut Vec<Effect>,
    ) {
        match &mut self.phase {
            Phase::Forwarded(_) if response == Some(Reply::Waiting) => {
                self.silent_since = world.now;
                self.wakes_at = self.wakes_at.max(world.now + self.forward_timeout);
            }
            Phase::Forwarded(leader) if *leader == from => {
                self.on_leader_reply(from, response, world, effects);
            }
            Phase::Alone if from == world.me => self.on_lone_reply(response, world, effects),
            Phase::Running(round) | Phase::Finishing(round)
                if matches!(response, Some(Reply::Refused(ReplicaError::MissingBase)))
                    && round.send_whole(from, effects) => {}
            Phase::Running(round) => {
                round.record(from, response, world);
                self.advance_round(world, effects);
            }
            Phase::Finishing(round) => {
                round.record(from, response, world);
                let has_pending = round.votes().has_pending();
                self.release_verdict(effects);
                if !has_pending {
                    self.finish(effects);
                }
            }
            _ => {}
        }
    }

    fn on_lone_reply(
        &mut self,
        reply: Option<Reply>,
        world: &mut World<'_>,
        effects: &mut Vec<Effect>,
    ) {
        match reply {
            Some(Reply::Results { results, .. }) => {
                world.ballots.record_progress(world.now);
                let acks = AckSummary { acknowledgments: 1, racks: 1, ..AckSummary::default() };
                self.reply_with(results, acks, world, effects);
            }
            Some(Reply::Refused(error)) if error.is_final() => {
                self.reply(self.to_failure(error, world), effects);
            }
            Some(Reply::Refused(error)) => {
                self.error = Some(CoordinationError::Refused(error));
                // An engine that has just been busy commits slowly.
                let is_late = error == ReplicaError::Busy && world.now >= self.latest_start;
                match is_transient(&Vote::Refused(error)) && !is_late {
                    true => self.pause(Phase::Paused, world, effects),
                    false => self.give_up(world, effects),
                }
            }
            // Also the reply if the register is not committed, as after a move.
            Some(Reply::Outbid(highest)) => {
                world.ballots.observe(highest);
                self.task.is_settling = true;
                self.pause(Phase::Paused, world, effects);
            }
            _ => {
                self.has_lost_attempt |= self.task.operation.write.is_some();
                let sent = self.task.count_lone_operations();
                self.release_riders(|_, place| match place < sent {
                    true => Fate::InDoubt,
                    false => Fate::Undecided,
                });
                self.give_up(world, effects);
            }
        }
    }

    /// Only a replica proposes. Its own promise tells a rebuild of the round, in place of one that
    /// was lost with a disk.
    fn start_round(
        &mut self,
        key: Option<Vec<u8>>,
        world: &mut World<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let replicas = world.replicas;
        let is_replica = replicas.is_serving(world.me) || replicas.is_moving(world.me);
        if !is_replica || world.now >= self.deadline {
            return self.give_up(world, effects);
        }
        self.basis = (world.topology, world.cycle);
        let is_alone = replicas.replicas.len() == 1 && replicas.moving.is_empty();
        if is_alone
            && self.task.list_operations().any(|operation| operation.write.is_some())
            && key.is_none()
            && !self.task.is_settling
            && self.task.proposed.is_empty()
            && !seeded(Bug::LoneRoundHasSteps)
        {
            let ballot = world.ballots.take_next(&self.task);
            let operations = self.task.list_operations().take(self.task.count_lone_operations());
            let operations = operations.cloned().collect();
            let round = LoneRound { actor: world.ballots.actor, ballot, operations };
            let request = Call::Decide(Box::new(round));
            self.task.has_prepared = true;
            effects.push(Effect::Send { to: world.me, request });
            (self.phase, self.wakes_at) = (Phase::Alone, self.deadline);
            return;
        }
        self.wakes_at = world.now.saturating_add(self.round_timeout);
        self.phase = Phase::Running(Box::new(Round::start(key, &mut self.task, world, effects)));
        self.advance_round(world, effects);
    }

    fn advance_round(&mut self, world: &mut World<'_>, effects: &mut Vec<Effect>) {
        if world.now >= self.yields_at {
            self.yields_at = world.now + YIELD_INTERVAL;
        }
        let Phase::Running(round) = &mut self.phase else { return };
        match round.advance(&mut self.task, world, effects) {
            Progress::Waiting => {}
            Progress::Next(key) => {
                self.task.is_settling &= key.is_some();
                self.start_round(key, world, effects);
            }
            Progress::Later => self.pause(Phase::Paused, world, effects),
            Progress::Reserved => {
                (self.task.has_reserved, self.task.needs_note) = (true, true);
                self.start_round(None, world, effects);
            }
            Progress::Failed => {
                let (votes, rival_time) = (round.votes(), round.estimate_rival_time(world.now));
                self.error = Some(votes.to_error());
                if votes.has_full_disk()
                    && !self.task.has_met_full_disk
                    && !seeded(Bug::FullDiskBlocksLeaf)
                {
                    // A read or a deletion must not fail for the sake of another write.
                    self.task.has_met_full_disk = true;
                    self.release_riders(|task, place| match task.has_proposed(place) {
                        true => Fate::InDoubt,
                        false => Fate::Undecided,
                    });
                    self.pause(Phase::Paused, world, effects);
                } else if votes.iter().any(is_transient)
                    && votes.has_majority(|vote| vote.is_hopeful() || is_transient(vote))
                {
                    self.pause(Phase::Paused, world, effects);
                    self.wakes_at +=
                        rival_time.min(self.first_deadline.saturating_sub(world.now) / 4);
                } else {
                    self.give_up(world, effects);
                }
            }
            Progress::Decided(results) => {
                results.iter().flatten().for_each(|it| world.ballots.record_verdict(it, world.now));
                let acks = round.summarize();
                let has_pending = round.votes().has_pending();
                match self.share_results(results, acks) {
                    Ok(verdict)
                        if verdict.written.is_some() && self.task.terms().needs_spread() =>
                    {
                        self.held_verdict = Some(verdict);
                        self.release_verdict(effects);
                    }
                    Ok(verdict) => effects.push(Effect::Reply(verdict.into_outcome(acks))),
                    Err(error) => effects.push(Effect::Reply(self.to_failure(error, world))),
                }
                if !has_pending {
                    self.finish(effects);
                } else if let Phase::Running(round) =
                    std::mem::replace(&mut self.phase, Phase::Done)
                {
                    self.phase = Phase::Finishing(round);
                    self.wakes_at = world.now + LATE_RESPONSE_TIMEOUT;
                }
            }
        }
    }

    fn pause(&mut self, phase: Phase, world: &World<'_>, effects: &mut Vec<Effect>) {
        if self.failures == MAX_FAILURES {
            return self.give_up(world, effects);
        }
        self.phase = phase;
        self.wakes_at = world.now + world.random % (1000 << self.failures.min(MAX_PAUSE_DOUBLINGS));
        self.failures += 1;
    }

    fn give_up(&mut self, world: &World<'_>, effects: &mut Vec<Effect>) {
        let replicas = &world.replicas.replicas;
        let required = saturate_to_u8(replicas.len() / 2 + 1);
        let alive = saturate_to_u8(replicas.iter().filter(|it| it.alive).count()).min(required - 1);
        let is_over = world.now >= self.deadline;
        let has_only_waited = is_over && !self.task.has_prepared && self.passed_leaders.is_empty();
        let cause = self.error.unwrap_or(if has_only_waited {
            CoordinationError::Refused(ReplicaError::Busy)
        } else {
            CoordinationError::Unavailable { alive, required }
        });
        self.release_riders(|task, place| match task.has_proposed(place) {
            true => Fate::InDoubt,
            false if is_over => Fate::Undecided,
            false => Fate::Failed(cause),
        });
        let error = match self.has_lost_attempt || self.task.has_proposed(0) {
            true => CoordinationError::InDoubt { acknowledgments: 0, required },
            false => cause,
        };
        self.reply(RequestOutcome::Failed(error), effects);
    }

    /// A lost attempt can still succeed unless the register remembers the refusal. Clients take a
    /// plain write that is too old for one that was not applied.
    fn to_failure(&self, error: ReplicaError, world: &World<'_>) -> RequestOutcome {
        let lost_write = self.task.operation.write.as_ref().filter(|_| self.has_lost_attempt);
        let is_too_old = error == ReplicaError::TooOld;
        let required = saturate_to_u8(world.replicas.replicas.len() / 2 + 1);
        RequestOutcome::Failed(match lost_write {
            Some(write) if is_too_old && !write.is_plain => CoordinationError::Forgotten,
            Some(write) if is_too_old || !write.is_refusal_final() => {
                CoordinationError::InDoubt { acknowledgments: 0, required }
            }
            _ => CoordinationError::Refused(error),
        })
    }

    fn reply_with(
        &mut self,
        results: Results,
        acks: AckSummary,
        world: &World<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let outcome = match self.share_results(results, acks) {
            Ok(verdict) => verdict.into_outcome(acks),
            Err(error) => self.to_failure(error, world),
        };
        self.reply(outcome, effects);
    }

    fn reply(&mut self, outcome: RequestOutcome, effects: &mut Vec<Effect>) {
        self.release_riders(|_, _| Fate::Undecided);
        self.phase = Phase::Done;
        effects.extend([Effect::Reply(outcome), Effect::Done]);
    }

    /// Replies once the replicas that the terms ask for have committed.
    fn release_verdict(&mut self, effects: &mut Vec<Effect>) {
        let (Phase::Running(round) | Phase::Finishing(round)) = &self.phase else { return };
        let Terms { min_acks, min_racks, .. } = self.task.terms();
        let votes = round.votes();
        let verdict = self.held_verdict.take_if(|_| votes.is_stored_on(min_acks, min_racks));
        effects.extend(verdict.map(|it| Effect::Reply(it.into_outcome(votes.summarize()))));
    }

    fn finish(&mut self, effects: &mut Vec<Effect>) {
        if let Phase::Running(round) | Phase::Finishing(round) = &self.phase
            && self.held_verdict.take().is_some()
        {
            let acknowledgments = round.votes().summarize().acknowledgments;
            let required = self.task.terms().min_acks.max(acknowledgments);
            let error = CoordinationError::InDoubt { acknowledgments, required };
            effects.push(Effect::Reply(RequestOutcome::Failed(error)));
        }
        if let Phase::Running(round) | Phase::Finishing(round) = &self.phase
            && let Some(object) = round.find_committed()
        {
            let to_hint = |target| Effect::Hint { target, object: object.to_vec() };
            effects.extend(round.votes().list_missing().map(to_hint));
        }
        self.phase = Phase::Done;
        effects.push(Effect::Done);
    }
}

/// Whether the replica may take part in the next round.
fn is_transient(vote: &Vote) -> bool {
    use ReplicaError::{Busy, NotReplica, Outdated};
    matches!(vote, Vote::Outbid | Vote::Lost | Vote::Refused(Busy | NotReplica | Outdated))
}
