//! The increments that stood beside a number when it became a counter (decision 0077).
//!
//! A SET or an expiry that the conversion has missed ends them with the number, and records no sums.
//! So the counter notes each of them, also after it has become part of a share.

use super::shares::Deduction;
use super::state::{Content, EntryKey, Removal, TypedState};
use super::value::DataType;
use crate::{Dot, Hlc};

pub(super) const COUNTER_PATH: &[u8] = &[DataType::Counter as u8];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JoinedIncrement {
    /// That of its receipt. Unlike the dot, it is the same after a restore.
    pub hash: u64,
    pub hlc: Hlc,
    pub amount: i64,
}

impl TypedState<'_> {
    /// Call after the conversion's deletion, and before its own increment.
    pub fn record_joined_increments(&mut self) {
        let joined = self.list_entries(COUNTER_PATH).filter_map(|(key, content)| {
            let Content::Increment(amount) = content else { return None };
            let receipt = self.receipts.by_dot.get(&key.dot)?;
            Some((key.dot, JoinedIncrement { hash: receipt.token_hash, hlc: receipt.hlc, amount }))
        });
        self.joined = joined.collect();
    }

    /// Whether the key's counter has the increment, by itself or in a share.
    pub fn has_increment(&self, dot: Dot) -> bool {
        self.list_entries(COUNTER_PATH).any(|(key, content)| match content {
            Content::Share { since, .. } => {
                key.dot.actor == dot.actor && (since..=key.dot.counter).contains(&dot.counter)
            }
            _ => key.dot == dot,
        })
    }

    /// `ended` has the first ones of each actor. Shares change with the next `apply_deductions`.
    pub fn remove_joined_increments(&mut self, ended: &[Dot], hlc: Hlc) {
        for (dot, joined) in self.joined.iter().filter(|(dot, _)| ended.contains(dot)) {
            let deduction = Deduction { since: dot.counter, sum: joined.amount.into(), hlc };
            self.shares.insert_deduction(EntryKey { path: COUNTER_PATH, dot: *dot }, deduction);
        }
        let seen = ended.iter().copied().collect();
        let removal = Removal { hlc, seen, prefixes: vec![COUNTER_PATH] };
        self.apply_removal(&removal, &self.receipts.list_twins());
    }
}
