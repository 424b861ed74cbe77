use coronet_sim::Rng;
use coronet_sim_cluster::cluster::network_faults::*;

fn is_symmetric(cut: &[(usize, usize)]) -> bool {
    cut.iter().all(|(a, b)| cut.contains(&(*b, *a)))
}

#[test]
fn bridge_connects_two_separated_sides() {
    for seed in 0..50 {
        let cut = draw_bridge(5, 2, &mut Rng::new(seed));
        assert!(cut.iter().all(|(a, b)| *a != 2 && *b != 2));
        assert!(is_symmetric(&cut));
    }
}

#[test]
fn some_partitions_cut_one_direction_only() {
    let count =
        (0..100).filter(|seed| is_symmetric(&draw_partition(4, &mut Rng::new(*seed)))).count();
    assert!((20..90).contains(&count), "{count} of 100 cut both ways");
}
