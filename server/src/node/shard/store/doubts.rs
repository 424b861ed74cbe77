//! The keys whose copy on this core may lack an ordered write that has its reply, or will have it.
//!
//! A *doubt* begins when the replica holds a record of the key or stores a note (`registers`). It ends
//! once reads see a chosen object of at least that ballot. Meanwhile the copy counts toward no quorum.
//! Keys are named by the hash of key and keyspace.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::time::Duration;

use coronet_lsm::Seq;
use coronet_lsm::env::Nanos;
use coronet_ring::rpc::register::Ballot;
use coronet_ring::{Cycle, KeyspaceId, PartitionId, key_hash};
use smallvec::SmallVec;

use super::registers::RegisterId;
use crate::node::map::{Map, new_map};

/// A release takes far less. After this time a round resolves a doubt that a request has met.
const MAX_AWAITED_AGE: Duration = Duration::from_millis(100);
/// Likewise for any other doubt, and between two such rounds.
const MAX_AGE: Duration = Duration::from_secs(1);

/// What a request waits for: the end of the doubt of a key, up to this ballot.
pub(in crate::node::shard) type Awaited = (u64, Ballot);

struct Doubt {
    id: RegisterId,
    key: SmallVec<u8, 48>,
    ballot: Ballot,
    /// The highest ballots whose chosen objects are written, and visible.
    written: Ballot,
    visible: Ballot,
    has_note: bool,
    /// That of the last record that was held.
    held_in: Option<Cycle>,
    /// The write by which this replica chooses an object.
    choice: Seq,
    is_awaited: bool,
    /// Or when its last object was written.
    began_at: Nanos,
    swept_at: Option<Nanos>,
}

impl Doubt {
    fn is_open(&self) -> bool {
        self.has_note || self.written < self.ballot
    }
}

/// A doubt that no release has ended in time.
pub(in crate::node::shard) struct OverdueDoubt {
    pub id: RegisterId,
    pub key: Vec<u8>,
    pub age: Duration,
}

pub(in crate::node::shard) struct Doubts {
    by_key: RefCell<Map<u64, Doubt>>,
    /// Spares plain requests the map.
    has_any: Cell<bool>,
    /// The chosen objects that reads cannot see yet, oldest first.
    ending: RefCell<VecDeque<(Seq, Awaited)>>,
}

pub(super) fn name_key(keyspace: KeyspaceId, key: &[u8]) -> u64 {
    keyspace.bind_hash(key_hash(key))
}

impl Doubts {
    pub(super) fn new() -> Self {
        Doubts {
            by_key: RefCell::new(new_map()),
            has_any: Cell::new(false),
            ending: RefCell::default(),
        }
    }

    #[inline(always)]
    pub fn has_any(&self) -> bool {
        self.has_any.get()
    }

    /// The doubt that a request for the key meets.
    #[inline(always)]
    pub fn find(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<Awaited> {
        if self.has_any() { self.await_key(keyspace, key) } else { None }
    }

    #[inline(never)]
    fn await_key(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<Awaited> {
        let name = name_key(keyspace, key);
        let mut all = self.by_key.borrow_mut();
        let doubt = all.get_mut(&name)?;
        doubt.is_awaited = true;
        Some((name, doubt.ballot))
    }

    /// The doubts that a listing of the partition meets.
    pub fn list(&self, keyspace: KeyspaceId, partition: PartitionId) -> Vec<Awaited> {
        let mut all = self.by_key.borrow_mut();
        let found = all
            .iter_mut()
            .filter(|(_, it)| (it.id.keyspace, it.id.partition) == (keyspace, partition));
        let to_awaited = |(name, doubt): (&u64, &mut Doubt)| {
            doubt.is_awaited = true;
            (*name, doubt.ballot)
        };
        found.map(to_awaited).collect()
    }

    /// In no fixed order, and with repetitions.
    pub fn list_partitions(&self, keyspace: KeyspaceId) -> Vec<PartitionId> {
        let all = self.by_key.borrow();
        all.values().filter(|it| it.id.keyspace == keyspace).map(|it| it.id.partition).collect()
    }

    pub fn has_ended(&self, (name, ballot): Awaited) -> bool {
        self.by_key.borrow().get(&name).is_none_or(|doubt| doubt.visible >= ballot)
    }

    /// Whether the doubt would remain after a sync of the WAL.
    pub fn is_open(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.has_any()
            && self.by_key.borrow().get(&name_key(keyspace, key)).is_some_and(Doubt::is_open)
    }

    /// Whether a round would have to drop a held record as outdated once this cycle ends.
    pub fn must_prolong(&self, cycle: Cycle) -> bool {
        let all = self.by_key.borrow();
        all.values().any(|it| it.is_open() && it.held_in.is_some_and(|held| held.0 + 1 == cycle.0))
    }

    /// The last write by which this replica has chosen an object of the key.
    pub(super) fn find_choice(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<Seq> {
        Some(self.by_key.borrow().get(&name_key(keyspace, key))?.choice)
    }

    /// The key and the ballot of an open doubt, and whether it has a note.
    pub(super) fn inspect<T>(
        &self,
        name: u64,
        read: impl FnOnce(&[u8], Ballot, bool) -> T,
    ) -> Option<T> {
        let all = self.by_key.borrow();
        all.get(&name).filter(|it| it.is_open()).map(|it| read(&it.key, it.ballot, it.has_note))
    }

    /// Begins a doubt, or raises its ballot.
    pub(super) fn raise(
        &self,
        (name, ballot): Awaited,
        (id, key): (RegisterId, &[u8]),
        change: DoubtChange,
        now: Nanos,
    ) {
        let mut all = self.by_key.borrow_mut();
        let doubt = all.entry(name).or_insert_with(|| Doubt {
            id,
            key: key.into(),
            ballot,
            written: 0,
            visible: 0,
            has_note: false,
            held_in: None,
            choice: Seq(0),
            is_awaited: false,
            began_at: now,
            swept_at: None,
        });
        self.has_any.set(true);
        doubt.ballot = doubt.ballot.max(ballot);
        match change {
            DoubtChange::Held(cycle) => doubt.held_in = Some(cycle),
            DoubtChange::Noted => doubt.has_note = true,
            DoubtChange::Chosen { seq, is_choice } => {
                (doubt.written, doubt.began_at) = (doubt.written.max(ballot), now);
                doubt.has_note &= ballot < doubt.ballot;
                doubt.choice = if is_choice { seq } else { doubt.choice };
                self.ending.borrow_mut().push_back((seq, (name, ballot)));
            }
        }
    }

    pub(super) fn mark_noted(&self, name: u64) {
        self.by_key.borrow_mut().entry(name).and_modify(|doubt| doubt.has_note = doubt.is_open());
    }

    /// Ends the doubts whose objects reads now see. Returns whether a request may wait for one of them.
    pub fn advance(&self, visible: Seq) -> bool {
        let (mut all, mut is_awaited) = (self.by_key.borrow_mut(), false);
        while let Some((_, (name, ballot))) =
            self.ending.borrow_mut().pop_front_if(|(seq, _)| *seq <= visible)
        {
            let Entry::Occupied(mut entry) = all.entry(name) else { continue };
            let doubt = entry.get_mut();
            is_awaited |= doubt.is_awaited;
            doubt.visible = doubt.visible.max(ballot);
            if doubt.visible >= doubt.ballot && !doubt.has_note && doubt.choice <= visible {
                entry.remove();
            }
        }
        self.has_any.set(!all.is_empty());
        is_awaited
    }

    pub(super) fn forget(&self, name: u64) {
        self.by_key.borrow_mut().remove(&name);
    }

    /// The doubts that need a round now, in a fixed order.
    pub fn take_overdue(&self, now: Nanos) -> Vec<OverdueDoubt> {
        let mut overdue = Vec::new();
        for doubt in self.by_key.borrow_mut().values_mut().filter(|it| it.is_open()) {
            let age = now.since(doubt.began_at);
            let is_due = match doubt.swept_at {
                None => age >= if doubt.is_awaited { MAX_AWAITED_AGE } else { MAX_AGE },
                Some(at) => now.since(at) >= MAX_AGE,
            };
            if is_due {
                doubt.swept_at = Some(now);
                overdue.push(OverdueDoubt { id: doubt.id, key: doubt.key.to_vec(), age });
            }
        }
        overdue.sort_unstable_by(|a, b| (a.id, &a.key).cmp(&(b.id, &b.key)));
        overdue
    }
}

#[derive(Clone, Copy)]
pub(super) enum DoubtChange {
    Held(Cycle),
    Noted,
    /// A chosen object is written. Reads wait for it even if nothing was held, or they would differ.
    Chosen {
        seq: Seq,
        is_choice: bool,
    },
}
