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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::{read, write, write_in_doubt};
    use super::*;

    const MAX_STATES: usize = 1_000_000;

    fn is_linearizable(ops: &[Op]) -> bool {
        check_register(ops, MAX_STATES) == Verdict::Linearizable
    }

    #[test]
    fn reads_return_last_or_concurrent_write() {
        assert!(is_linearizable(&[]));
        assert!(is_linearizable(&[read(0, 1, 0), write(2, 3, 7), read(4, 5, 7)]));
        assert!(is_linearizable(&[write(0, 9, 7), read(1, 2, 0), read(3, 4, 7)]));
        assert!(is_linearizable(&[write(0, 9, 7), write(1, 8, 8), read(10, 11, 7)]));
        assert!(is_linearizable(&[write_in_doubt(0, 7), read(1, 2, 0), read(90, 91, 7)]));
        assert!(is_linearizable(&[write_in_doubt(0, 7), read(90, 91, 0)]));
    }

    #[test]
    fn history_without_order_is_rejected() {
        assert!(!is_linearizable(&[write(0, 1, 7), read(2, 3, 0)]), "a lost write");
        assert!(!is_linearizable(&[read(0, 1, 7)]), "a value that was never written");
        assert!(!is_linearizable(&[read(0, 1, 7), write(2, 3, 7)]), "a value from the future");
        let back = [write(0, 1, 7), write(2, 9, 8), read(3, 4, 8), read(5, 6, 7)];
        assert!(!is_linearizable(&back), "new, then old");
        let torn = [write(0, 9, 7), write(0, 9, 8), read(10, 11, 7), read(12, 13, 8)];
        assert!(!is_linearizable(&torn), "two reads after both writes that differ");
        assert_eq!(check_register(&torn, 3), Verdict::Undecided);
    }

    #[test]
    fn violation_lists_unplaced_operations() {
        let ops = [write(0, 1, 7), read(2, 3, 7), read(4, 5, 9)];
        assert_eq!(check_register(&ops, MAX_STATES), Verdict::Violation(vec![2]));
    }

    /// Tries every order of every subset that contains all operations with a response.
    fn has_valid_order(ops: &[Op], order: &mut Vec<usize>) -> bool {
        let complete = (0..ops.len()).all(|at| ops[at].ret.is_none() || order.contains(&at));
        if complete && is_valid_order(ops, order) {
            return true;
        }
        for at in 0..ops.len() {
            if !order.contains(&at) {
                order.push(at);
                let found = has_valid_order(ops, order);
                order.pop();
                if found {
                    return true;
                }
            }
        }
        false
    }

    fn is_valid_order(ops: &[Op], order: &[usize]) -> bool {
        let mut value = 0;
        for (place, at) in order.iter().enumerate() {
            if order[place..].iter().any(|later| ops[*later].is_before(&ops[*at])) {
                return false;
            }
            match ops[*at].kind {
                Kind::Write(written) => value = written,
                Kind::Read(found) if found != value => return false,
                Kind::Read(_) => {}
            }
        }
        true
    }

    fn generate_op() -> impl Strategy<Value = Op> {
        (0..12_u64, 0..8_u64, 0..3_u64, any::<bool>(), 0..6_u8).prop_map(
            |(call, long, value, writes, lost)| {
                let kind = if writes { Kind::Write(value) } else { Kind::Read(value) };
                let ret = (lost > 0 || !writes).then_some(call + long);
                Op { call, ret, kind }
            },
        )
    }

    proptest! {
        #[test]
        fn verdict_matches_brute_force(ops in prop::collection::vec(generate_op(), 0..7)) {
            prop_assert_eq!(is_linearizable(&ops), has_valid_order(&ops, &mut Vec::new()));
        }
    }
}
