//! Selects the operations and keys for the connections to one server core.

use std::ops::Range;

use super::driver::Op;
use super::phase::Part;
use super::workload::{Operation, Operations, Workload};

pub struct KeySource {
    pub operations: Operations,
    keys: u64,
    part: Part,
    unfilled: Range<u64>,
    /// Keys of a fill whose writes failed.
    pub retry: Vec<u64>,
}

impl KeySource {
    pub fn new(workload: &Workload, part: Part, seed: u64) -> KeySource {
        KeySource {
            operations: workload.generate_operations(seed),
            keys: workload.keys,
            part,
            unfilled: part.range(workload.keys),
            retry: Vec::new(),
        }
    }

    pub fn next_to_fill(&mut self) -> Option<u64> {
        self.retry.pop().or_else(|| self.unfilled.next())
    }

    pub fn is_filled(&self) -> bool {
        self.unfilled.is_empty() && self.retry.is_empty()
    }

    /// A key of the fill, with the distribution of the workload's updates.
    pub fn draw_stored_key(&mut self) -> u64 {
        self.operations.draw_updated_key() % self.keys
    }

    #[inline]
    pub fn draw_operation(&mut self) -> (Op, u64) {
        let (operation, key) = self.operations.draw_operation();
        let op = match operation {
            Operation::Read => Op::Get,
            Operation::Update | Operation::Insert => Op::Put,
            Operation::Scan => Op::Scan,
            Operation::ReadModifyWrite => Op::Rmw,
            Operation::Delete => Op::Delete,
            Operation::Extend => Op::Extend,
            Operation::Increment => Op::Increment,
            Operation::SetField => Op::SetField,
            Operation::Conditional => Op::Conditional,
        };
        // Each process inserts its own keys, and never reads the inserts of another process.
        let inserted = key.checked_sub(self.keys);
        (op, inserted.map_or(key, |n| self.keys + self.part.interleave(n)))
    }
}
