//! The operations that wait for a key ride in the rounds of the one that has the turn.
//!
//! A rider joins before the first prepare, so the promises show all that preceded its arrival. It
//! stays until its proposer has its [`Fate`]. So each operation is in the rounds of one task at a time.

use coronet_probe::{Bug, seeded};

use super::{Phase, Proposer};
use crate::Micros;
use crate::consensus::round::World;
use crate::consensus::task::{Fate, Task};
use crate::consensus::{Condition, ConditionalWrite};
use crate::coordinate::Effect;
use crate::quorum::AckSummary;
use crate::rpc::operation::{Operation, Results, Verdict};
use crate::rpc::{CoordinationError, ReplicaError};

/// Enough for the rounds of a task. With less, one deadline could leave the other write in doubt.
const AMPLE_TIME: Micros = 1_000_000;

/// Who gets the next turn. In the order of arrival, the client that has won a compare-and-swap would
/// also be first with the new value, and win forever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Succession {
    Oldest,
    Random,
    /// Likewise, once so many clients have had a moment to try again.
    RandomAfter(usize),
}

impl Proposer {
    /// Call for the waiting operations of the leaf, oldest first, just before [`Self::take_turn`].
    /// Returns whether the other operation now rides with this one.
    pub fn take_rider(&mut self, id: u64, other: &mut Proposer, now: Micros) -> bool {
        let [own_time, its_time] =
            [self.deadline, other.deadline].map(|at| at.saturating_sub(now).min(AMPLE_TIME));
        let is_taken = other.is_queued()
            && (!self.task.has_prepared || seeded(Bug::RiderJoinsLate))
            && own_time.max(its_time) <= 2 * own_time.min(its_time)
            && self.task.add_rider(id, &other.task);
        if is_taken {
            other.phase = Phase::Riding;
            self.first_deadline = self.first_deadline.min(other.deadline);
        }
        is_taken
    }

    pub fn has_room_for_rider(&self) -> bool {
        self.task.has_room()
    }

    pub fn is_riding(&self) -> bool {
        matches!(self.phase, Phase::Riding)
    }

    /// Call after the reply, and pass each fate to [`Self::end_ride`] of the rider with that id.
    pub fn take_fates(&mut self) -> (Vec<(u64, Fate)>, Succession) {
        (std::mem::take(&mut self.fates), self.succession)
    }

    /// Replies, or is queued again.
    pub fn end_ride(&mut self, fate: Fate, world: &World<'_>, effects: &mut Vec<Effect>) {
        self.error = Some(match fate {
            Fate::Decided(result, acks) => {
                return self.reply_with(vec![result], acks, world, effects);
            }
            Fate::Undecided if world.now < self.latest_start => return self.phase = Phase::Queued,
            // It would join each further round before its next tick, and be in doubt at its deadline.
            Fate::Undecided => CoordinationError::Refused(ReplicaError::Busy),
            Fate::Failed(error) => error,
            Fate::InDoubt => {
                self.has_lost_attempt |= self.task.operation.write.is_some();
                CoordinationError::Refused(ReplicaError::Busy)
            }
        });
        self.give_up(world, effects);
    }

    /// Returns the own result.
    pub(super) fn share_results(
        &mut self,
        results: Results,
        acks: AckSummary,
    ) -> Result<Verdict, ReplicaError> {
        let swaps = self.task.list_operations().zip(&results).filter(|(it, _)| is_swap(it));
        let has_lost = swaps.map(|(_, it)| !it.as_ref().is_ok_and(|it| it.written.is_some())).max();
        self.succession = match has_lost {
            Some(true) if results.len() > 1 => Succession::RandomAfter(results.len()),
            Some(_) => Succession::Random,
            None => Succession::Oldest,
        };
        let mut results = results.into_iter();
        let own = results.next().unwrap_or(Err(ReplicaError::Invalid));
        self.release_riders(|_, _| {
            results.next().map_or(Fate::Undecided, |result| Fate::Decided(result, acks))
        });
        own
    }

    pub(super) fn release_riders(&mut self, mut find_fate: impl FnMut(&Task, usize) -> Fate) {
        for (id, place) in self.task.take_riders().zip(1..) {
            self.fates.push((id, find_fate(&self.task, place)));
        }
    }
}

/// Whether the write holds only if it is the first after what its client has read.
fn is_swap(operation: &Operation) -> bool {
    operation.write.as_ref().is_some_and(|write| match write.is_plain {
        true => write.rules.if_unchanged,
        false => ConditionalWrite::decode(&write.body)
            .is_some_and(|it| matches!(it.condition, Condition::Unchanged | Condition::Equal(_))),
    })
}
