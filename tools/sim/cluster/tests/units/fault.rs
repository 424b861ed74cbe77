use coronet_sim::Rng;
use coronet_sim_cluster::cluster::fault::*;

#[test]
fn swarm_is_requested_faults_or_random_subset() {
    let mut rng = Rng::new(1);
    let requested = [Fault::Kill, Fault::Bridge];
    assert_eq!(draw_swarm(&mut rng, 3, Some(&requested)), requested);
    assert_eq!(draw_swarm(&mut rng, 2, Some(&requested)), [Fault::Kill]);
    let drawn: Vec<_> = (0..40).map(|_| draw_swarm(&mut rng, 5, None)).collect();
    for fault in ALL {
        let count = drawn.iter().filter(|faults| faults.contains(&fault)).count();
        assert!(count > 0, "{fault:?} in {count} of 40");
        assert!(count < 40, "{fault:?} in {count} of 40");
    }
}
