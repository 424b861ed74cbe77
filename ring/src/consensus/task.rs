//! An operation with its riders, and what their earlier rounds have proposed.

use std::sync::Arc;

use coronet_probe::{Bug, seeded};

use super::action::Stamp;
use super::sequence::{Decisions, MAX_ROUND_BYTES, decide_in_turn};
use super::{Action, Condition, ConditionalWrite};
use crate::quorum::AckSummary;
use crate::rpc::operation::{Operation, Purpose, Results, Terms, Verdict, Write};
use crate::rpc::register::{Ballot, Register};
use crate::rpc::{CoordinationError, ReplicaError};
use crate::{Actor, ObjectError, ObjectRef};

/// What the rounds of another operation have done with a rider.
#[derive(Debug)]
pub enum Fate {
    Decided(Result<Verdict, ReplicaError>, AckSummary),
    /// A proposal has its write.
    InDoubt,
    /// Its own rounds would fail in the same way.
    Failed(CoordinationError),
    /// It needs another round.
    Undecided,
}

pub(super) struct Proposal {
    pub ballot: Ballot,
    /// The counter of the last dot.
    last_counter: u64,
    results: Results,
}

pub(super) struct Task {
    pub key: Vec<u8>,
    /// Shared with the task in whose rounds it rides, because it can be large.
    pub operation: Arc<Operation>,
    /// Operations of the same key that follow the own one, with the ids of their proposers.
    riders: Vec<(u64, Arc<Operation>)>,
    rider_bytes: usize,
    pub proposed: Vec<Proposal>,
    /// The rounds only finish what earlier ones have left in the register.
    pub is_settling: bool,
    /// A majority has committed the reservation for an extension.
    pub has_reserved: bool,
    pub has_prepared: bool,
    /// Heads were not enough for a round.
    pub needs_values: bool,
    /// An operation extends a value, so the replicas must note its rounds.
    pub needs_note: bool,
    /// A round has failed at a full disk, perhaps only for the sake of another write.
    pub has_met_full_disk: bool,
}

impl Task {
    pub(super) fn new(key: Vec<u8>, operation: Operation) -> Self {
        Task {
            key,
            operation: Arc::new(operation),
            riders: Vec::new(),
            rider_bytes: 0,
            proposed: Vec::new(),
            is_settling: false,
            has_reserved: false,
            has_prepared: false,
            needs_values: false,
            needs_note: false,
            has_met_full_disk: false,
        }
    }

    /// Returns false if the two cannot share a round.
    pub(super) fn add_rider(&mut self, id: u64, other: &Task) -> bool {
        let bytes = self.rider_bytes + other.operation.estimate_weight();
        let fits = other.key == self.key
            && other.operation.n == self.operation.n
            && [&*self, other].iter().all(|it| it.operation.can_share() && it.proposed.is_empty())
            && self.operation.estimate_weight() + bytes <= MAX_ROUND_BYTES;
        if fits {
            self.riders.push((id, Arc::clone(&other.operation)));
            self.rider_bytes = bytes;
        }
        fits
    }

    /// Whether a rider as large as the average one would fit.
    pub(super) fn has_room(&self) -> bool {
        let mean = self.rider_bytes / self.riders.len().max(1);
        self.operation.estimate_weight() + self.rider_bytes + mean <= MAX_ROUND_BYTES
    }

    /// Returns the ids of the riders, whose places begin at 1.
    pub(super) fn take_riders(&mut self) -> impl Iterator<Item = u64> + use<> {
        std::mem::take(&mut self.riders).into_iter().map(|(id, _)| id)
    }

    pub(super) fn list_operations(&self) -> impl Iterator<Item = &Arc<Operation>> + Clone {
        [&self.operation].into_iter().chain(self.riders.iter().map(|(_, operation)| operation))
    }

    /// So many first operations go into a [`LoneRound`](super::LoneRound).
    pub(super) fn count_lone_operations(&self) -> usize {
        let mut bytes = 0;
        let fitting = self.list_operations().take_while(|operation| {
            bytes += operation.weigh(0);
            bytes <= MAX_ROUND_BYTES
        });
        fitting.count().max(1)
    }

    pub(super) fn count_dots(&self) -> u64 {
        self.list_operations().map(|operation| operation.count_dots()).sum()
    }

    fn has_only_writes(&self, test: impl Fn(&Write, ConditionalWrite<'_>) -> bool) -> bool {
        self.list_operations().all(|operation| {
            let Some(write) = &operation.write else { return false };
            ConditionalWrite::decode(&write.body).is_some_and(|request| test(write, request))
        })
    }

    /// Whether the next round is likely to do without the values that it finds.
    pub(super) fn can_use_heads(&self) -> bool {
        !self.needs_values
            && !self.is_settling
            && self.proposed.is_empty()
            && self.has_only_writes(|write, _| write.ignores_values())
    }

    /// Such writes store their ballot anyway, so the promises of all would not save them a step.
    pub(super) fn can_prepare_narrowly(&self) -> bool {
        self.is_unconditional()
            || self.has_only_writes(|write, request| {
                request.condition == Condition::Always
                    && matches!(request.action, Action::Put(_) | Action::Mutate(_))
                    && !write.terms.needs_spread()
            })
    }

    pub(super) fn can_extend(&self) -> bool {
        self.list_operations().any(|it| it.write.as_ref().is_some_and(Write::can_extend))
    }

    pub(super) fn has_only_looks(&self) -> bool {
        self.list_operations().all(|it| it.purpose == Purpose::Look && it.write.is_none())
    }

    /// Whether all are plain writes of a linearizable keyspace.
    fn is_unconditional(&self) -> bool {
        self.list_operations().all(|operation| {
            operation.terms().is_linearizable
                && operation.write.as_ref().is_some_and(|write| write.is_plain)
        })
    }

    /// Those of the own operation. One that asks for more than a majority has no riders.
    pub(super) fn terms(&self) -> Terms {
        self.operation.terms()
    }

    /// Whether a proposal has a write of the operation in this place; the own one is in place 0.
    pub(super) fn has_proposed(&self, place: usize) -> bool {
        let mut results = self.proposed.iter().filter_map(|it| it.results.get(place));
        results.any(|result| result.as_ref().is_ok_and(|verdict| verdict.written.is_some()))
            && !(place > 0 && seeded(Bug::RiderNotInDoubt))
    }

    /// The results of the proposal that `current` descends from. Exact, unlike a token: the actor
    /// proposes nothing else for the key meanwhile.
    fn find_applied(&self, current: &ObjectRef<'_>, actor: Actor) -> Option<Results> {
        let applied = current.highest(actor);
        let proposal = self.proposed.iter().find(|it| it.last_counter == applied)?;
        (!seeded(Bug::RetryFailsOwnCondition)).then(|| proposal.results.clone())
    }

    pub(super) fn decide(
        &mut self,
        current: Option<&[u8]>,
        stamp: Stamp<'_>,
        register: &mut Register,
    ) -> Result<Decisions, ObjectError> {
        let actor = stamp.last_dot.actor;
        if let Some(current) = current.filter(|_| !self.proposed.is_empty())
            && let Some(results) = self.find_applied(&ObjectRef::decode(current)?, actor)
        {
            return Ok(Decisions {
                results,
                object: None,
                is_reservation: false,
                has_spared_early: false,
            });
        }
        let operations = self.list_operations().enumerate().map(|(place, operation)| {
            let needs_reservation =
                operation.write.as_ref().is_some_and(|it| !it.terms.is_linearizable);
            let has_reserved = place == 0 && self.has_reserved;
            (&**operation, stamp.must_reserve && needs_reservation && !has_reserved)
        });
        let decisions = decide_in_turn(operations, current, stamp, &mut register.refusals)?;
        if let Some(object) = decisions.object.as_deref().filter(|_| !decisions.is_reservation) {
            let ballot = register.ballot;
            // Without a new dot, as after a restore, no object has this counter.
            let last_counter = match seeded(Bug::SharedProposalMissed) {
                false => ObjectRef::decode(object)?.highest(actor).max(ballot),
                true => ballot,
            };
            let results = decisions.results.clone();
            self.proposed.push(Proposal { ballot, last_counter, results });
        }
        Ok(decisions)
    }
}
