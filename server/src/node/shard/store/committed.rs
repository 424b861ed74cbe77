//! The ballots of committed registers, so that a direct round searches no tree for them.
//!
//! Only a cache: it knows the registers that this process has written or found at its start.

use std::cell::RefCell;

use coronet_ring::leaves::LEAVES;
use coronet_ring::rpc::register::{Ballot, RegisterRef};

use super::registers::RegisterId;
use crate::node::map::{Map, new_map};

/// 8 MiB. The registers of further partitions and keyspaces are read from their tree.
const MAX_PARTITIONS: usize = 4096;
const UNKNOWN: Ballot = 0;

/// By the first register of a keyspace's partition.
pub(super) struct CommittedBallots(RefCell<Map<RegisterId, Box<[Ballot; LEAVES]>>>);

impl CommittedBallots {
    pub(super) fn new() -> Self {
        CommittedBallots(RefCell::new(new_map()))
    }

    /// `None` also if the register has more than its ballot and key.
    pub(super) fn find(&self, id: RegisterId) -> Option<Ballot> {
        let (first, leaf) = id.split_leaf();
        Some(self.0.borrow().get(&first)?[leaf]).filter(|ballot| *ballot != UNKNOWN)
    }

    /// Call for each write and deletion of a register.
    pub(super) fn record(&self, id: RegisterId, register: Option<RegisterRef<'_>>) {
        let ballot = register.filter(|it| it.is_bare()).map_or(UNKNOWN, |it| it.ballot);
        let (mut all, (first, leaf)) = (self.0.borrow_mut(), id.split_leaf());
        if let Some(ballots) = all.get_mut(&first) {
            ballots[leaf] = ballot;
        } else if all.len() < MAX_PARTITIONS {
            all.entry(first).or_insert_with(|| Box::new([UNKNOWN; LEAVES]))[leaf] = ballot;
        }
    }

    pub(super) fn retain(&self, is_needed: impl Fn(RegisterId) -> bool) {
        self.0.borrow_mut().retain(|id, _| is_needed(*id));
    }
}
