//! Consistency checkers: pure functions of the operations of clients and their results.
//!
//! A checker does not depend on nodes, faults or the network, so each is tested on small histories
//! that must pass and that must fail. `cluster/history` collects the histories and applies the
//! checkers to the keys whose guarantee they test.
//!
//! * [`linear`]: linearizability of one register (search of Wing, Gong and Lowe).
//! * `swaps`: the same with compare-and-swap.
//! * `commands`: the same with the commands of Redis, and lifetimes.
//! * [`regular`]: regular register: one writer, strict quorums, R + W > N.
//! * [`session`]: read-your-writes and monotonic reads of one client.
//! * [`staleness`]: share of stale reads where R + W <= N promises nothing, compared with the
//!   expectation of [`pbs`]; [`plot`] draws both.

pub mod commands;
pub mod linear;
pub mod pbs;
pub mod plot;
pub mod regular;
pub mod session;
pub mod staleness;
pub mod swaps;

use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Writes a value; zero means "no value".
    Write(u64),
    /// The value that the read returned; zero if the register was empty.
    Read(u64),
}

/// One operation on a register. Times may have any unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Op {
    pub call: u64,
    /// Time of the response. `None`: there was none, and the operation may take effect at any time
    /// from `call` on.
    pub ret: Option<u64>,
    pub kind: Kind,
}

impl Op {
    fn end(&self) -> u64 {
        self.ret.unwrap_or(u64::MAX)
    }

    /// The value a read returned; `None` for writes and for reads without a response.
    fn read_value(&self) -> Option<u64> {
        match self.kind {
            Kind::Read(value) if self.ret.is_some() => Some(value),
            _ => None,
        }
    }

    fn is_write(&self) -> bool {
        matches!(self.kind, Kind::Write(_))
    }

    /// An operation without a response constrains the order only if a read returned its value.
    fn is_constraining(&self, read_values: &BTreeSet<u64>) -> bool {
        match self.kind {
            Kind::Write(value) => self.ret.is_some() || read_values.contains(&value),
            Kind::Read(_) => self.ret.is_some(),
        }
    }

    pub fn is_before(&self, later: &Op) -> bool {
        self.end() < later.call
    }
}
