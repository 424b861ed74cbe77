use coronet_sim_cluster::cluster::seeded::*;

#[test]
fn violation_is_attributed_to_its_checker() {
    assert_eq!(find_checker("sim/01: final read: lost: acknowledged write 3"), "lost write");
    assert_eq!(find_checker("liveness: 2 nodes serve"), "liveness");
    assert_eq!(find_checker("sim/02: items are missing from the cart: [3]"), "cart");
}
