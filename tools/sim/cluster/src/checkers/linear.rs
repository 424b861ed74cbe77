//! Linearizability of one register: whether an order of all operations exists that respects real
//! time and in which each read returns the last write.
//!
//! Search of Wing and Gong ("Testing and verifying concurrent objects", 1993) with the memoization
//! of Lowe ("Testing for linearizability", 2017): a state, the set of operations done and the value
//! they left, is visited once.

use std::collections::BTreeSet;

use super::{Kind, Op};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// No order exists. Holds the operations that the longest partial order could not place.
    Violation(Vec<usize>),
    /// The search reached its limit of states.
    Undecided,
}

/// Bit set of the operations done, and the value they left.
type State = (Vec<u64>, u64);

/// The register starts with zero. The search visits at most `limit` states.
pub fn check_register(ops: &[Op], limit: usize) -> Verdict {
    let found: BTreeSet<u64> = ops.iter().filter_map(Op::read_value).collect();
    let constraining = ops.iter().enumerate().filter(|(_, op)| op.is_constraining(&found));
    let (positions, ops): (Vec<usize>, Vec<Op>) = constraining.unzip();
    let start: State = (vec![0; ops.len().div_ceil(64)], 0);
    let mut seen = BTreeSet::from([start.clone()]);
    let mut open = vec![start];
    let mut best: Option<(usize, Vec<usize>)> = None;
    while let Some(state) = open.pop() {
        let missing = list_missing(&ops, &state.0);
        if missing.is_empty() {
            return Verdict::Linearizable;
        }
        let placed = ops.len() - missing.len();
        if best.as_ref().is_none_or(|(max, _)| placed > *max) {
            best = Some((placed, missing));
        }
        for next in list_successors(&ops, &state) {
            if seen.insert(next.clone()) {
                open.push(next);
            }
        }
        if seen.len() > limit {
            return Verdict::Undecided;
        }
    }
    let missing = best.map(|(_, missing)| missing).unwrap_or_default();
    Verdict::Violation(missing.into_iter().map(|at| positions[at]).collect())
}

fn is_done(done: &[u64], at: usize) -> bool {
    done[at / 64] & (1 << (at % 64)) != 0
}

/// The operations still to be placed: those with a response.
fn list_missing(ops: &[Op], done: &[u64]) -> Vec<usize> {
    (0..ops.len()).filter(|at| ops[*at].ret.is_some() && !is_done(done, *at)).collect()
}

fn list_unplaced(count: usize, done: &[u64]) -> impl Iterator<Item = usize> {
    (0..count).filter(move |at| !is_done(done, *at))
}

/// The states that one more operation can lead to.
fn list_successors(ops: &[Op], (done, value): &State) -> Vec<State> {
    // An operation that started after another one had ended cannot precede it.
    let first_end =
        list_unplaced(ops.len(), done).map(|at| ops[at].end()).min().unwrap_or(u64::MAX);
    let mut states = Vec::new();
    for at in list_unplaced(ops.len(), done).filter(|at| ops[*at].call <= first_end) {
        let left = match ops[at].kind {
            Kind::Write(written) => written,
            Kind::Read(found) if found == *value => found,
            Kind::Read(_) => continue,
        };
        let mut done = done.clone();
        done[at / 64] |= 1 << (at % 64);
        states.push((done, left));
    }
    states
}
