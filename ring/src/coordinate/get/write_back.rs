//! Monotonic reads: the merged object is stored on N + 1 - R replicas before the reply.

use std::borrow::Cow;

use coronet_probe::{Mark, mark};

use super::GetCoordinator;
use super::slots::{SlotState, WriteBackState};
use crate::Micros;
use crate::coordinate::Effect;
use crate::ids::NodeId;
use crate::quorum::{AckSummary, QuorumMode};
use crate::rpc::{Call, CoordinationError, Durability};

/// Twice the time after which a WAL without room asks for a retry.
const BUSY_BACKOFF: Micros = 10_000;

/// A monotonic read that waits for its write-back.
#[derive(Debug, Clone)]
pub(super) struct WriteBack {
    pub merged: Option<Vec<u8>>,
    /// The nodes whose copies `merged` contains. Later responses are not part of the reply.
    pub acks: AckSummary,
    /// The replicas that have refused the object as busy, and when they get it once more.
    busy: Vec<(NodeId, Option<Micros>)>,
}

impl WriteBack {
    pub(super) fn next_retry(&self) -> Option<Micros> {
        self.busy.iter().filter_map(|(_, due)| *due).min()
    }

    pub(super) fn retry_busy_replicas(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        for (to, due) in &mut self.busy {
            if due.take_if(|due| *due <= now).is_some() {
                effects.extend(self.merged.as_deref().map(|object| build_merge(*to, object)));
            }
        }
    }
}

fn build_merge(to: NodeId, object: &[u8]) -> Effect {
    let durability = Durability::Durable;
    let request = Call::Merge { object: object.to_vec(), durability, hint_for: None };
    Effect::Send { to, request }
}

impl GetCoordinator {
    pub(super) fn start_write_back(&mut self, effects: &mut Vec<Effect>) {
        mark(Mark::WriteBack);
        let merged = match self.slots.merge_copies() {
            Ok(merged) => merged.map(Cow::into_owned),
            Err(error) => return self.fail_request(CoordinationError::Unmergeable(error), effects),
        };
        if let Some(object) = &merged {
            let mut send = |to| effects.push(build_merge(to, object));
            for at in 0..self.slots.replica_count() {
                let slot = &self.slots[at];
                if self.slots.has_object(slot, object) {
                    self.slots[at].write_back = WriteBackState::Stored;
                } else if slot.state != SlotState::Failed {
                    self.repaired |= matches!(slot.state, SlotState::Copy(_));
                    self.slots[at].write_back = WriteBackState::Sent;
                    send(self.slots[at].peer.node);
                }
            }
            if let Some(set) = &mut self.second_set {
                set.start_write_back(send);
            }
        }
        self.write_back = Some(WriteBack { merged, acks: self.count_acks(), busy: Vec::new() });
    }

    /// Whether a busy replica gets the object again. A second refusal means overload.
    pub(super) fn postpone_write_back(&mut self, node: NodeId, now: Micros) -> bool {
        let Some(write_back) = &mut self.write_back else { return false };
        let slot = self.slots.find(node).map(|at| &self.slots[at]);
        // If the replica has refused a hedge instead, it only gets the object twice.
        let is_sent = slot.is_some_and(|slot| slot.write_back == WriteBackState::Sent)
            || self.second_set.as_ref().is_some_and(|set| set.is_sent_to(node));
        let is_first = write_back.busy.iter().all(|(busy, _)| *busy != node);
        let is_postponed = is_sent && is_first && !self.phase.has_replied();
        if is_postponed {
            write_back.busy.push((node, Some(now.saturating_add(BUSY_BACKOFF))));
        }
        is_postponed
    }

    /// Replies to a monotonic read once N + 1 - R replicas of each set have the merged object.
    pub(super) fn check_write_back(&mut self, effects: &mut Vec<Effect>) {
        let Some(write_back) = &self.write_back else { return };
        if self.phase.has_replied() {
            return;
        }
        let mut stored = self.slots.count_write_backs(WriteBackState::Stored);
        let mut sent = self.slots.count_write_backs(WriteBackState::Sent);
        // At the level `available`, a later read may get a single response.
        let count_required = |n| n + 1 - self.request.quorum.count_required(n).unwrap_or(1);
        let mut required = count_required(self.slots.replica_count());
        if let Some(set) = self.second_set.as_ref().filter(|_| stored >= required) {
            stored = set.count_write_backs(&self.slots, WriteBackState::Stored);
            sent = set.count_write_backs(&self.slots, WriteBackState::Sent);
            required = count_required(set.replica_count());
            if self.request.mode == QuorumMode::Sloppy {
                required = required.min(stored + sent); // awaits no unreachable replica
            }
        }
        if write_back.merged.is_none() || stored >= required {
            let merged = write_back.merged.clone();
            self.send_reply(merged, effects);
        } else if stored + sent < required {
            self.fail_without_replicas(stored + sent, required, effects);
        }
    }
}
