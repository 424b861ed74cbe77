use super::read;
use super::write;
use super::write_in_doubt;
use coronet_sim_cluster::checkers::Kind;
use coronet_sim_cluster::checkers::Op;
use coronet_sim_cluster::checkers::linear::*;
use proptest::prelude::*;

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
