use super::read;
use super::write;
use super::write_in_doubt;
use coronet_sim_cluster::checkers::Kind;
use coronet_sim_cluster::checkers::Op;
use coronet_sim_cluster::checkers::linear;
use coronet_sim_cluster::checkers::linear::Verdict;
use coronet_sim_cluster::checkers::regular::*;
use proptest::prelude::*;

#[test]
fn read_returns_last_or_concurrent_write() {
    assert!(find_irregular_reads(&[read(0, 1, 0), write(2, 3, 7), read(4, 5, 7)]).is_empty());
    let flicker = [write(0, 1, 6), write(2, 9, 7), read(3, 4, 7), read(5, 6, 6)];
    assert!(
        find_irregular_reads(&flicker).is_empty(),
        "new, then old, while the write is in progress"
    );
    assert!(
        find_irregular_reads(&[write_in_doubt(0, 7), read(90, 91, 7), read(92, 93, 0)]).is_empty()
    );
}

#[test]
fn read_of_older_write_is_rejected() {
    assert_eq!(find_irregular_reads(&[write(0, 1, 7), read(2, 3, 0)]), [(1, 0)]);
    assert_eq!(find_irregular_reads(&[write(0, 1, 7), write(2, 3, 8), read(4, 5, 7)]), [(2, 7)]);
    assert_eq!(find_irregular_reads(&[read(0, 1, 7), write(2, 3, 7)]), [(0, 7)]);
}

/// A register with one writer; each operation takes effect at one instant within its span.
fn generate_history() -> impl Strategy<Value = Vec<Op>> {
    let spans = prop::collection::vec((0..4_u64, 0..4_u64, any::<bool>(), 0..4_u64), 0..10);
    spans.prop_map(|spans| {
        let mut time = 0;
        let mut last = 0;
        let mut ops = Vec::new();
        for (before, after, writes, value) in spans {
            let kind = if writes {
                last = value;
                Kind::Write(value)
            } else {
                Kind::Read(last)
            };
            let moment = time + 5;
            ops.push(Op { call: moment - before, ret: Some(moment + after), kind });
            time = moment;
        }
        ops
    })
}

proptest! {
    #[test]
    fn linearizable_history_is_regular(ops in generate_history()) {
        prop_assert_eq!(linear::check_register(&ops, 100_000), Verdict::Linearizable);
        prop_assert!(find_irregular_reads(&ops).is_empty());
    }
}
