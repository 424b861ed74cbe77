//! Regular register: with one writer, strict quorums and R + W > N, a read returns the last write
//! that ended before it started, or a concurrent one (Lamport, "On interprocess communication",
//! 1986). Two successive reads may disagree while a write is in progress.

use super::{Kind, Op};

/// The reads that violate regularity: index and returned value.
pub fn find_irregular_reads(ops: &[Op]) -> Vec<(usize, u64)> {
    let found = |(at, op): (usize, &Op)| match op.kind {
        Kind::Read(value) if op.ret.is_some() && !is_allowed(ops, op, value) => Some((at, value)),
        _ => None,
    };
    ops.iter().enumerate().filter_map(found).collect()
}

fn is_allowed(ops: &[Op], read: &Op, value: u64) -> bool {
    let initial = value == 0 && !ops.iter().any(|op| op.is_write() && op.is_before(read));
    initial
        || ops.iter().any(|write| write.kind == Kind::Write(value) && is_visible(ops, write, read))
}

/// Whether `write` started before `read` ended, and no other write lies entirely between the two.
fn is_visible(ops: &[Op], write: &Op, read: &Op) -> bool {
    write.call <= read.end()
        && !ops.iter().any(|op| op.is_write() && write.is_before(op) && op.is_before(read))
}
