//! What a core knows of the rounds that compete for a leaf, so that direct rounds keep out of their way.
//!
//! The running rounds and the listings matter for safety. The marks only save collisions.

use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::PartitionId;
use coronet_ring::rpc::register::Ballot;

use super::registers::RegisterId;
use crate::node::map::{Map, new_map};

/// Further writes go to proposers, which queue and refuse them.
const MAX_RUNNING: usize = 4096;
/// Likewise a write whose object, times the number of running rounds, has more bytes.
const MAX_RUNNING_BYTES: usize = 32 << 20;
/// 40 KiB. A leaf that loses its mark only has another collision.
const MARKS: usize = 1024;
/// A prepare that no commit follows counts as a running round for so long.
const PREPARE_TIME: Duration = Duration::from_millis(20);
/// After a collision, the writes of a leaf go to its leader for so long, where they share rounds.
const CONTENDED_TIME: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
struct Running {
    ballot: Ballot,
    deadline: Nanos,
}

#[derive(Clone, Copy, Default)]
struct Mark {
    id: Option<RegisterId>,
    prepared_until: Nanos,
    contended_until: Nanos,
}

pub(in crate::node::shard) struct Competition {
    /// The direct rounds of this core that it has not voted for yet.
    running: RefCell<Map<RegisterId, Running>>,
    marks: Vec<Cell<Mark>>,
    listings: Cell<u64>,
}

impl Competition {
    pub(super) fn new() -> Self {
        Competition {
            running: RefCell::new(new_map()),
            marks: vec![Cell::default(); MARKS],
            listings: Cell::new(0),
        }
    }

    pub fn has_room(&self, object_bytes: usize) -> bool {
        let running = self.running.borrow().len();
        running < MAX_RUNNING && running * object_bytes <= MAX_RUNNING_BYTES
    }

    pub fn start_round(&self, id: RegisterId, ballot: Ballot, deadline: Nanos) {
        self.running.borrow_mut().insert(id, Running { ballot, deadline });
    }

    pub fn find_round(&self, id: RegisterId) -> Option<Ballot> {
        self.running.borrow().get(&id).map(|round| round.ballot)
    }

    /// This replica will no longer vote for the round.
    pub fn end_round(&self, id: RegisterId, ballot: Ballot) {
        if let Entry::Occupied(round) = self.running.borrow_mut().entry(id)
            && round.get().ballot == ballot
        {
            round.remove();
        }
    }

    /// A replica that asks for the registers may have lost its disk, and with it the record of such a
    /// round. It would find no trace of a later vote.
    pub(super) fn record_listing(&self, partition: PartitionId) {
        self.listings.update(|count| count + 1);
        self.running.borrow_mut().retain(|id, _| id.partition != partition);
    }

    pub fn count_listings(&self) -> u64 {
        self.listings.get()
    }

    pub(super) fn tick(&self, now: Nanos) {
        self.running.borrow_mut().retain(|_, round| now < round.deadline);
    }

    pub fn record_prepare(&self, id: RegisterId, now: Nanos) {
        self.set(Mark { prepared_until: now.after(PREPARE_TIME), ..self.get(id) });
    }

    pub fn record_commit(&self, id: RegisterId) {
        if self.get(id).prepared_until > Nanos(0) {
            self.set(Mark { prepared_until: Nanos(0), ..self.get(id) });
        }
    }

    pub fn record_collision(&self, id: RegisterId, now: Nanos) {
        self.set(Mark { contended_until: now.after(CONTENDED_TIME), ..self.get(id) });
    }

    /// Whether a proposer is between its prepare and its commit.
    pub fn is_prepared(&self, id: RegisterId, now: Nanos) -> bool {
        now < self.get(id).prepared_until
    }

    pub fn is_contended(&self, id: RegisterId, now: Nanos) -> bool {
        now < self.get(id).contended_until
    }

    fn get(&self, id: RegisterId) -> Mark {
        let mark = self.marks[id.to_slot() % MARKS].get();
        if mark.id == Some(id) { mark } else { Mark { id: Some(id), ..Mark::default() } }
    }

    fn set(&self, mark: Mark) {
        self.marks[mark.id.map_or(0, RegisterId::to_slot) % MARKS].set(mark);
    }
}
