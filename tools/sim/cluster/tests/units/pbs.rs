use coronet_ring::NodeId;
use coronet_sim::Rng;
use coronet_sim_cluster::checkers::pbs::*;

const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// One in eight messages is late.
const DELAYS: [u64; 8] = [1_500, 1_700, 1_900, 2_000, 2_100, 2_300, 2_500, 40_000];

fn estimate_mean(written_by: u128, read_by: u128, w: u8, r: u8, later: u64) -> u64 {
    let written_by = NodeId(written_by);
    let read_by = NodeId(read_by);
    let access = ReadAfterWrite { written_by, read_by, w, r, is_durable: true, later };
    let mut rng = Rng::new(3);
    (0..200).map(|_| estimate_staleness(&access, &REPLICAS, &DELAYS, &mut rng)).sum::<u64>() / 200
}

#[test]
fn overlapping_quorums_are_never_stale_and_staleness_decays() {
    assert_eq!(estimate_mean(1, 2, 2, 2, 0), 0);
    assert_eq!(estimate_mean(1, 2, 3, 1, 0), 0);
    assert!(estimate_mean(1, 2, 1, 1, 0) > 900_000, "the coordinator alone has it");
    assert_eq!(estimate_mean(1, 2, 1, 2, 0), 0, "the second replica read coordinated the write");
    assert!(estimate_mean(2, 3, 1, 2, 1_000) < estimate_mean(2, 3, 1, 1, 1_000));
    assert!((80_001..200_000).contains(&estimate_mean(1, 2, 1, 1, 5_000)));
    assert_eq!(estimate_mean(1, 2, 1, 1, 60_000), 0);
}

/// W = 2 is reached when the faster of two other replicas has responded. The read queries only
/// the third replica, whose message was late in one of eight cases.
#[test]
fn single_replica_read_may_hit_the_late_replica() {
    let chance = estimate_mean(1, 2, 2, 1, 6_000);
    assert!((60_000..130_000).contains(&chance), "{chance}");
    assert_eq!(estimate_mean(1, 1, 2, 1, 6_000), 0, "the coordinator reads what it wrote");
}

/// Coordinators without a copy query the first replica of the preference list, which applied
/// the write first.
#[test]
fn coordinator_without_copy_reads_issuing_replica() {
    assert_eq!(estimate_mean(8, 9, 1, 1, 0), 0);
    assert!(estimate_mean(3, 9, 1, 1, 0) > 100_000, "unless another replica coordinated it");
}
