//! The nodes that store the copies of a write.

use std::ops::{Index, IndexMut};

use coronet_probe::{Bug, Mark, mark, seeded};

use crate::ids::NodeId;
use crate::quorum::{AckSummary, Peer, QuorumMode, QuorumSize, ReplicaSet, saturate_to_u8};
use crate::rpc::ReplicaError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotState {
    Unsent,
    Pending,
    /// The node refused the object because it was busy; the request may be retried.
    Busy,
    Stored,
    /// The replica will get a hint.
    Failed,
}

impl SlotState {
    pub(super) fn is_pending(self) -> bool {
        self == SlotState::Pending
    }

    pub(super) fn is_busy(self) -> bool {
        self == SlotState::Busy
    }

    pub(super) fn is_usable(self) -> bool {
        self != SlotState::Failed
    }

    pub(super) fn is_stored(self) -> bool {
        self == SlotState::Stored
    }

    /// The node may still store the write.
    pub(super) fn is_open(self) -> bool {
        matches!(self, SlotState::Unsent | SlotState::Pending | SlotState::Busy)
    }
}

/// The read of a lookup or a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadState {
    Unsent,
    Pending,
    Answered,
    Refused(Refusal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    Busy,
    Incomplete,
    Other,
}

impl Refusal {
    pub(super) fn classify(error: &ReplicaError) -> Self {
        match error {
            ReplicaError::Busy => Refusal::Busy,
            ReplicaError::Incomplete => Refusal::Incomplete,
            _ => Refusal::Other,
        }
    }
}

/// One of the N copies of the write.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaSlot {
    pub replica: Peer,
    /// The node that stores the copy: the replica itself, or a fallback in its place.
    pub assigned: Peer,
    pub state: SlotState,
    /// The node refused to apply the write because it is being rebuilt.
    pub is_incomplete: bool,
    /// An unreachable new replica for which the assigned node also stores a hint.
    pub successor: Option<NodeId>,
    /// Requests to the assigned node without their last response; several after a retried apply.
    unanswered: u32,
    pub read: ReadState,
    /// The node has refused either the read or the write that followed it. Its other response tells which.
    pub held_refusal: Option<ReplicaError>,
    /// The replica belongs to the set that serves reads.
    is_serving: bool,
    /// The replica belongs to the second set of a moving partition.
    is_moving: bool,
    /// False while a new replica has yet to fetch the partition's data.
    is_filled: bool,
}

impl ReplicaSlot {
    pub(super) fn record_request(&mut self) {
        self.state = SlotState::Pending;
        self.unanswered += 1;
    }

    pub(super) fn record_last_response(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }

    /// Whether the last request may be unanswered or refused: responses do not name their request,
    /// and may overtake each other.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.unanswered > 0 || self.state.is_busy()
    }

    /// Whether the node is to be read. Responses do not name their request, so a pending probe
    /// stands in for the read.
    pub(super) fn start_lookup(&mut self) -> bool {
        if self.is_reading() {
            return false;
        }
        let is_read = self.is_serving && self.state.is_usable();
        self.read = if is_read { ReadState::Pending } else { ReadState::Unsent };
        is_read
    }

    pub(super) fn is_reading(&self) -> bool {
        self.read == ReadState::Pending
    }

    fn is_serving_replica(&self) -> bool {
        self.is_serving && self.hint_for().is_none()
    }

    fn is_stored_on_replica(&self) -> bool {
        self.state.is_stored() && self.hint_for().is_none()
    }

    /// A replica that gives up the partition deletes its copy, also one that a fallback delivers.
    fn outlasts_move(&self) -> bool {
        self.is_moving || self.successor.is_some()
    }

    fn can_fetch_later(&self, mode: QuorumMode) -> bool {
        mode == QuorumMode::Sloppy && !self.is_filled && self.state == SlotState::Failed
    }

    /// The replica that a fallback must store a hint for.
    pub(super) fn hint_for(&self) -> Option<NodeId> {
        (self.assigned.node != self.replica.node).then_some(self.replica.node)
    }
}

/// One slot per replica: those that serve reads, then those that are only in the second set of a
/// partition that moves.
#[derive(Debug, Clone)]
pub(super) struct WriteSlots {
    slots: Vec<ReplicaSlot>,
    /// Fallbacks that are not assigned yet, best first.
    fallbacks: Vec<Peer>,
    mode: QuorumMode,
}

impl WriteSlots {
    /// Assigns a node to each copy.
    pub(super) fn new(replicas: &ReplicaSet, mode: QuorumMode) -> WriteSlots {
        let slot = |replica: Peer, is_serving, is_filled| ReplicaSlot {
            replica,
            assigned: replica,
            state: SlotState::Unsent,
            is_incomplete: false,
            successor: None,
            unanswered: 0,
            read: ReadState::Unsent,
            held_refusal: None,
            is_serving,
            is_moving: replicas.is_moving(replica.node),
            is_filled,
        };
        let serving = replicas.replicas.iter().map(|replica| slot(*replica, true, true));
        let moving = replicas.list_moving_only().map(|new| slot(new.peer, false, new.is_filled));
        let mut slots = WriteSlots {
            slots: serving.chain(moving).collect(),
            fallbacks: replicas
                .list_usable_fallbacks()
                .filter(|peer| !replicas.is_moving(peer.node))
                .collect(),
            mode,
        };
        for at in 0..slots.len() {
            if !slots[at].assigned.alive {
                slots.assign_fallback(at);
            }
        }
        slots
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The slot to which a node is assigned.
    pub(super) fn find(&self, node: NodeId) -> Option<usize> {
        self.slots.iter().position(|slot| slot.assigned.node == node)
    }

    /// The first node that has not received the write: complete replicas, then incomplete ones,
    /// then fallbacks. Of equals, one that owes no response.
    pub(super) fn find_unsent(&self) -> Option<usize> {
        let unsent = (0..self.len()).filter(|at| self[*at].state == SlotState::Unsent);
        unsent.min_by_key(|at| {
            let slot = &self[*at];
            (
                !slot.is_serving_replica(),
                slot.is_incomplete,
                slot.is_reading() || slot.is_in_doubt(),
            )
        })
    }

    /// A replica that has refused the write because it is incomplete.
    pub(super) fn find_last_resort(&self) -> Option<usize> {
        self.slots.iter().position(|slot| {
            slot.state == SlotState::Unsent && slot.is_incomplete && slot.is_serving_replica()
        })
    }

    /// N, without the new replicas of a partition that moves.
    pub(super) fn count_replicas(&self) -> usize {
        self.slots.iter().filter(|slot| slot.is_serving).count()
    }

    pub(super) fn is_reading(&self) -> bool {
        self.slots.iter().any(ReplicaSlot::is_reading)
    }

    /// Whether a lookup has read every replica that has not lost its data.
    pub(super) fn has_read_all_complete(&self) -> bool {
        self.slots.iter().filter(|slot| slot.is_serving).all(|slot| {
            slot.hint_for().is_none()
                && matches!(
                    slot.read,
                    ReadState::Answered | ReadState::Refused(Refusal::Incomplete)
                )
        })
    }

    /// Prepares all nodes that have not failed for another object.
    pub(super) fn reopen(&mut self) {
        for slot in self.slots.iter_mut().filter(|slot| slot.state.is_usable()) {
            slot.state = SlotState::Unsent;
            slot.successor = None;
        }
    }

    pub(super) fn has_state(&self, matches: impl Fn(SlotState) -> bool) -> bool {
        self.slots.iter().any(|slot| matches(slot.state))
    }

    fn moving_slots(&self) -> impl Iterator<Item = &ReplicaSlot> {
        self.slots.iter().filter(|slot| slot.is_moving)
    }

    /// Counts only the replicas that serve reads, and their fallbacks.
    pub(super) fn count_serving(&self, is_counted: impl Fn(SlotState) -> bool) -> AckSummary {
        let slots = self.slots.iter().filter(|slot| slot.is_serving && is_counted(slot.state));
        AckSummary::count(slots.map(|slot| (slot.assigned, slot.hint_for().is_some())))
    }

    /// The nodes of [`Self::count_serving`], without the cost of its racks.
    pub(super) fn count_serving_nodes(&self, is_counted: impl Fn(SlotState) -> bool) -> usize {
        let counts = |slot: &ReplicaSlot| slot.is_serving && is_counted(slot.state);
        let counted = self.slots.iter().enumerate().filter(|(_, slot)| counts(slot));
        let distinct = counted.filter(|(at, slot)| {
            !self.slots[..*at].iter().any(|it| it.assigned.node == slot.assigned.node && counts(it))
        });
        distinct.count()
    }

    /// Counts the second set of a partition that moves. In a sloppy quorum, an unreachable replica
    /// that has yet to fetch its data counts, too: a hint waits for it.
    pub(super) fn count_moving(&self, is_counted: impl Fn(SlotState) -> bool) -> usize {
        self.moving_slots()
            .filter(|slot| slot.can_fetch_later(self.mode) || is_counted(slot.state))
            .count()
    }

    /// Whether each set has the copies that [`QuorumSize::AVAILABLE`] waits for.
    pub(super) fn has_all_available(&self) -> bool {
        let has_all = |is_member: fn(&&ReplicaSlot) -> bool| {
            let states = || self.slots.iter().filter(is_member).map(|slot| slot.state);
            let usable = states().filter(|state| state.is_usable()).count();
            let awaited = QuorumSize::AVAILABLE.count_awaited(states().count(), usable);
            states().filter(|state| state.is_stored()).count() >= awaited.unwrap_or(0).min(usable)
        };
        has_all(|slot| slot.is_serving) && has_all(|slot| slot.is_moving)
    }

    /// If no stored copy outlasts the move: the slot of one, and a new replica that has failed.
    /// That replica may have fetched the partition already.
    pub(super) fn find_copy_in_need_of_hint(&self) -> Option<(usize, NodeId)> {
        let new = self.moving_slots().find(|slot| slot.can_fetch_later(self.mode))?;
        let mut stored = self.slots.iter().filter(|slot| slot.state.is_stored());
        if stored.any(ReplicaSlot::outlasts_move) {
            return None;
        }
        Some((self.slots.iter().position(|slot| slot.state.is_stored())?, new.replica.node))
    }

    /// Counts the stored copies; for a moving partition, the lower count of its two replica sets.
    pub(super) fn summarize_acks(&self) -> AckSummary {
        let serving = self.count_serving(SlotState::is_stored);
        if self.moving_slots().next().is_none() {
            return serving;
        }
        let all = self.count_moving(SlotState::is_stored);
        let own = self.moving_slots().filter(|slot| slot.is_stored_on_replica()).count();
        AckSummary {
            acknowledgments: serving.acknowledgments.min(saturate_to_u8(all)),
            sloppy: serving.sloppy || own < all,
            ..serving
        }
    }

    /// Assigns the next fallback to a slot, or marks the slot as failed.
    pub(super) fn assign_fallback(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        slot.state = SlotState::Failed;
        slot.successor = None;
        slot.unanswered = 0;
        slot.read = ReadState::Unsent;
        slot.held_refusal = None;
        let is_sloppy = self.mode == QuorumMode::Sloppy || seeded(Bug::StrictCountsFallbacks);
        if is_sloppy && !self.fallbacks.is_empty() {
            mark(Mark::FallbackWrites);
            slot.assigned = self.fallbacks.remove(0);
            slot.state = SlotState::Unsent;
        }
    }

    /// Replicas that this coordinator cannot reach, and for which it has no fallback.
    pub(super) fn count_unreachable(&self) -> usize {
        self.slots.iter().filter(|slot| !slot.replica.alive && !slot.state.is_usable()).count()
    }

    /// Also excludes the node from later assignments.
    pub(super) fn record_unreachable(&mut self, node: NodeId) {
        self.fallbacks.retain(|peer| peer.node != node);
        self.slots.iter_mut().for_each(|slot| slot.replica.alive &= slot.replica.node != node);
    }
}

impl Index<usize> for WriteSlots {
    type Output = ReplicaSlot;

    fn index(&self, at: usize) -> &ReplicaSlot {
        &self.slots[at]
    }
}

impl IndexMut<usize> for WriteSlots {
    fn index_mut(&mut self, at: usize) -> &mut ReplicaSlot {
        &mut self.slots[at]
    }
}
