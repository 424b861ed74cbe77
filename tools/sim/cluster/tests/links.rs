//! Histories of the links between nodes.

use std::time::Duration;

use coronet_net::{Quorum, Status};

use crate::script::Script;

#[test]
fn links_are_back_within_three_seconds_after_a_partition_of_any_length() {
    let mut script = Script::start_without_stale_nodes();
    script.put(0, b"key", None);
    for millis in (1200..2200).step_by(50).chain((25_000..29_000).step_by(200)) {
        script.cut_off(0);
        script.world.run_for(Duration::from_millis(millis));
        script.world.peer_network.heal(script.world.normal_conditions);
        script.world.run_for(Duration::from_secs(3));
        assert_eq!(script.read(0, b"key", Quorum::ALL), Status::Ok, "after {millis} ms");
    }
}
