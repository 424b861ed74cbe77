//! Linearizability of one register with compare-and-swap, by the search of [`linear`](super::linear).
//!
//! Zero means "no value", and each other value is written once. So an operation without a response
//! needs no guess: it has taken effect if its value was seen, or else matters only as a deletion.

use std::collections::BTreeSet;

/// A read, and a condition that fails, swap the value that they return for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Swap {
    pub call: u64,
    /// `None`: the operation may take effect at any time from `call` on.
    pub ret: Option<u64>,
    /// `None`: any value. A deletion without a response must name one.
    pub from: Option<u64>,
    pub to: u64,
}

/// All operations before this position are placed, and these after it; the value that they leave.
type State = (usize, BTreeSet<usize>, u64);

/// Returns the first operation that no order can place.
pub fn find_violation(history: &[Swap]) -> Option<Swap> {
    let find_sighting =
        |value| history.iter().filter(|it| it.from == Some(value)).filter_map(|it| it.ret).min();
    let mut ops = history.to_vec();
    for op in ops.iter_mut().filter(|op| op.ret.is_none() && op.to != 0) {
        op.ret = find_sighting(op.to);
    }
    ops.sort_by_key(|op| op.call);
    let (ops, open): (Vec<_>, Vec<_>) = ops.into_iter().partition(|op| op.ret.is_some());
    let mut seen = BTreeSet::<State>::new();
    let mut stack = vec![State::default()];
    while let Some((mut first, mut placed, value)) = stack.pop() {
        while placed.remove(&first) {
            first += 1;
        }
        let mut first_end = ops.get(first)?.ret;
        if !seen.insert((first, placed.clone(), value)) {
            continue;
        }
        for at in (first..ops.len()).filter(|at| !placed.contains(at)) {
            first_end = first_end.min(ops[at].ret);
            if Some(ops[at].call) > first_end {
                break;
            }
            if ops[at].from.is_none_or(|from| from == value) {
                stack.push((first, &placed | &[at].into(), ops[at].to));
            }
        }
        if open.iter().any(|it| (it.from, it.to) == (Some(value), 0) && Some(it.call) <= first_end)
        {
            stack.push((first, placed, 0));
        }
    }
    seen.last().map(|(first, ..)| ops[*first])
}
