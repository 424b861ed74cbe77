//! The nodes that can serve a read, and their responses.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::{Index, IndexMut};

use coronet_probe::{Bug, seeded};

use crate::causality::merge::merge_all;
use crate::causality::object::{ObjectError, hash_head};
use crate::ids::NodeId;
use crate::quorum::{Peer, QuorumMode, ReplicaSet};
use crate::rpc::listing::hash_object;

const MIN_LONG_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SlotState {
    Unsent,
    Pending,
    Digest(u64),
    Copy(Option<Vec<u8>>),
    Failed,
}

/// Progress of writing the merged object to a replica before the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteBackState {
    Unsent,
    Sent,
    Stored,
}

#[derive(Debug, Clone)]
pub(super) struct ReadSlot {
    pub peer: Peer,
    pub is_fallback: bool,
    pub state: SlotState,
    pub write_back: WriteBackState,
    /// Digest of the copy. Hashing it at each comparison took 8 % of a quorum read of 1 KiB.
    copy_digest: OnceCell<u64>,
}

impl ReadSlot {
    fn new(peer: Peer, is_fallback: bool) -> Self {
        let state = if peer.alive { SlotState::Unsent } else { SlotState::Failed };
        let write_back = WriteBackState::Unsent;
        ReadSlot { peer, is_fallback, state, write_back, copy_digest: OnceCell::new() }
    }

    pub(super) fn record_copy(&mut self, copy: Option<Vec<u8>>) {
        self.state = SlotState::Copy(copy);
        self.copy_digest = OnceCell::new();
    }

    /// The copy that the node has sent, if it or its head has this digest.
    fn find_copy_with(&self, digest: u64) -> Option<&[u8]> {
        let SlotState::Copy(Some(copy)) = &self.state else { return None };
        let whole = *self.copy_digest.get_or_init(|| hash_object(copy));
        (whole == digest || hash_head(Some(copy)) == digest).then_some(copy)
    }

    fn can_send_copy(&self) -> bool {
        matches!(self.state, SlotState::Unsent | SlotState::Pending | SlotState::Digest(_))
    }

    fn is_unsent_fallback(&self) -> bool {
        self.state == SlotState::Unsent && self.is_fallback
    }
}

/// One slot per replica, followed by one per fallback replica.
#[derive(Debug, Clone)]
pub(super) struct ReadSlots {
    slots: Vec<ReadSlot>,
    replica_count: usize,
    /// An incomplete replica refused the read, so a fallback without a copy must not count.
    pub(super) has_incomplete: bool,
}

impl ReadSlots {
    pub(super) fn new(replicas: &ReplicaSet, mode: QuorumMode) -> ReadSlots {
        let mut slots: Vec<_> =
            replicas.replicas.iter().map(|peer| ReadSlot::new(*peer, false)).collect();
        let replica_count = slots.len();
        if mode == QuorumMode::Sloppy {
            let unreachable = slots.iter().filter(|slot| slot.state == SlotState::Failed).count();
            // One for each unreachable replica, and one for each that may fail during the read.
            let fallbacks =
                replicas.list_usable_fallbacks().take(unreachable.max(1) + replica_count);
            slots.extend(fallbacks.map(|peer| ReadSlot::new(peer, true)));
        }
        ReadSlots { slots, replica_count, has_incomplete: false }
    }

    pub(super) fn replica_count(&self) -> usize {
        self.replica_count
    }

    pub(super) fn replicas(&self) -> &[ReadSlot] {
        &self.slots[..self.replica_count]
    }

    fn fallbacks(&self) -> &[ReadSlot] {
        &self.slots[self.replica_count..]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ReadSlot> {
        self.slots.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn find(&self, node: NodeId) -> Option<usize> {
        self.slots.iter().position(|slot| slot.peer.node == node)
    }

    pub(super) fn find_unsent(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.state == SlotState::Unsent)
    }

    pub(super) fn has_unsent_replica(&self) -> bool {
        self.replicas().iter().any(|slot| slot.state == SlotState::Unsent)
    }

    pub(super) fn find_unsent_fallback(&self) -> Option<usize> {
        self.slots.iter().position(ReadSlot::is_unsent_fallback)
    }

    /// Includes fallback replicas.
    pub(super) fn count_alive(&self) -> usize {
        self.slots.iter().filter(|slot| slot.state != SlotState::Failed).count()
    }

    pub(super) fn count_failed_replicas(&self) -> usize {
        self.replicas().iter().filter(|slot| slot.state == SlotState::Failed).count()
    }

    pub(super) fn count_pending_fallbacks(&self) -> usize {
        self.fallbacks().iter().filter(|slot| slot.state == SlotState::Pending).count()
    }

    pub(super) fn count_write_backs(&self, state: WriteBackState) -> usize {
        self.replicas().iter().filter(|slot| slot.write_back == state).count()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.slots.iter().any(|slot| slot.state == SlotState::Pending)
    }

    pub(super) fn has_copy(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot.state, SlotState::Copy(_)))
    }

    /// Whether a copy has arrived that costs more than the round trip after a differing digest.
    pub(super) fn has_long_copy(&self) -> bool {
        let is_long = |copy: &[u8]| copy.len() >= MIN_LONG_BYTES;
        self.slots
            .iter()
            .any(|it| matches!(&it.state, SlotState::Copy(Some(copy)) if is_long(copy)))
    }

    /// Whether a replica has responded, or a fallback has a copy.
    pub(super) fn has_evidence(&self) -> bool {
        self.slots.iter().any(|slot| match &slot.state {
            SlotState::Copy(copy) => {
                copy.is_some() || !slot.is_fallback || seeded(Bug::FallbackDeniesValue)
            }
            _ => false,
        })
    }

    fn find_copy_with(&self, digest: u64) -> Option<&[u8]> {
        self.slots.iter().find_map(|slot| slot.find_copy_with(digest))
    }

    pub(super) fn has_copy_with(&self, digest: u64) -> bool {
        self.find_copy_with(digest).is_some()
    }

    /// Whether the node of `slot` is known to store `merged`.
    pub(super) fn has_object(&self, slot: &ReadSlot, merged: &[u8]) -> bool {
        match &slot.state {
            SlotState::Copy(Some(copy)) => copy == merged,
            SlotState::Digest(digest) => match self.find_copy_with(*digest) {
                Some(copy) => copy == merged,
                None => *digest == hash_object(merged),
            },
            _ => slot.write_back == WriteBackState::Stored,
        }
    }

    /// The nodes whose responses count toward R.
    pub(super) fn list_counted(&self) -> impl Iterator<Item = &ReadSlot> {
        self.slots.iter().filter(|slot| self.is_counted(slot))
    }

    fn is_counted(&self, slot: &ReadSlot) -> bool {
        match &slot.state {
            SlotState::Copy(None) if slot.is_fallback && self.has_incomplete => false,
            SlotState::Copy(None) if slot.is_fallback => {
                !self.replicas().iter().any(ReadSlot::can_send_copy)
            }
            SlotState::Copy(_) => true,
            SlotState::Digest(digest) => {
                self.has_copy_with(*digest) || seeded(Bug::DigestAlwaysMatches)
            }
            SlotState::Unsent | SlotState::Pending | SlotState::Failed => false,
        }
    }

    /// Merges all copies received so far. Fails if the result exceeds a limit of the object format:
    /// without one of the copies, the read could miss acknowledged writes.
    pub(super) fn merge_copies(&self) -> Result<Option<Cow<'_, [u8]>>, ObjectError> {
        let mut merged: Option<Cow<'_, [u8]>> = None;
        for slot in &self.slots {
            if let SlotState::Copy(Some(copy)) = &slot.state {
                if merged.is_some() && seeded(Bug::ReadsFirstCopy) {
                    break;
                }
                merged = match merged.as_deref() {
                    Some(earlier) if earlier != copy => merge_all([earlier, copy])?.map(Cow::Owned),
                    _ => Some(Cow::Borrowed(copy)),
                };
            }
        }
        Ok(merged)
    }
}

impl Index<usize> for ReadSlots {
    type Output = ReadSlot;

    fn index(&self, at: usize) -> &ReadSlot {
        &self.slots[at]
    }
}

impl IndexMut<usize> for ReadSlots {
    fn index_mut(&mut self, at: usize) -> &mut ReadSlot {
        &mut self.slots[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_fallback_does_not_count_for_an_incomplete_replica() {
        let peer = |id| Peer { node: NodeId(id), rack: 0, alive: true };
        let set =
            ReplicaSet { replicas: vec![peer(1)], fallbacks: vec![peer(2)], moving: Vec::new() };
        let mut slots = ReadSlots::new(&set, QuorumMode::Sloppy);
        slots[0].state = SlotState::Failed;
        slots[1].state = SlotState::Copy(None);
        assert_eq!(slots.list_counted().count(), 1);
        slots.has_incomplete = true;
        assert_eq!(slots.list_counted().count(), 0);
    }
}
