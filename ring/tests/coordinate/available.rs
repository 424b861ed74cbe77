//! The level `available`, and reads that reach no replica.

use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::{AckSummary, QuorumMode, QuorumSize};
use coronet_ring::rpc::CoordinationError;

use crate::coordinate::KEY;
use crate::coordinate::world::{World, build_get_request, build_put_request, decode_values};

const AVAILABLE: QuorumSize = QuorumSize::AVAILABLE;

fn count_acks(outcome: &RequestOutcome) -> usize {
    match outcome {
        RequestOutcome::Written { acks, .. } | RequestOutcome::Read { acks, .. } => {
            acks.acknowledgments.into()
        }
        _ => 0,
    }
}

#[test]
fn available_waits_for_a_majority_or_else_for_all_that_can_be_reached() {
    for (n, down) in [1, 3, 5].into_iter().flat_map(|n| (0..=n).map(move |down| (n, down))) {
        for is_known in [true, false] {
            let case = format!("N={n} down={down} known={is_known}");
            let expected = usize::min(n / 2 + 1, n - down);
            let mut world = World::new(n, 0, 1);
            (1..=down).for_each(|node| world.set_down(node, true, is_known));
            let mut put = build_put_request(b"v", AVAILABLE, QuorumMode::Sloppy);
            put.write.token = Some([1; 16]);
            assert_eq!(count_acks(&world.put(KEY, put)), expected, "{case}");
            let read = world.get(KEY, build_get_request(AVAILABLE, QuorumMode::Sloppy));
            assert_eq!(count_acks(&read), expected, "{case}");
            if down < n {
                assert_eq!(decode_values(&read), [b"v"], "{case}");
                if is_known {
                    assert_eq!(world.list_all(10, AVAILABLE), [KEY], "{case}");
                }
                world.heal_cluster();
                assert!(world.nodes.values().all(|node| !node.store.is_empty()), "{case}");
            }
        }
    }
}

#[test]
fn available_listing_of_healthy_replicas_has_what_the_first_one_missed() {
    let mut world = World::new(3, 0, 1);
    world.set_down(1, true, true);
    world.put(KEY, build_put_request(b"v", QuorumSize::Quorum, QuorumMode::Strict));
    world.set_down(1, false, false);
    assert_eq!(world.list_all(10, AVAILABLE), [KEY]);
}

#[test]
fn fallbacks_alone_report_no_value_only_at_the_level_available() {
    for is_known in [true, false] {
        let mut world = World::new(3, 2, 1);
        let read = |world: &mut World, r| world.get(KEY, build_get_request(r, QuorumMode::Sloppy));
        (1..=2).for_each(|node| world.set_down(node, true, is_known));
        assert!(count_acks(&read(&mut world, QuorumSize::Quorum)) >= 2, "a replica has said so");
        world.set_down(3, true, is_known);
        for r in [QuorumSize::Count(1), QuorumSize::Quorum] {
            let unavailable = CoordinationError::Unavailable { alive: 0, required: 1 };
            assert_eq!(read(&mut world, r), RequestOutcome::Failed(unavailable));
        }
        let acks = AckSummary { sloppy: true, ..AckSummary::default() };
        assert_eq!(read(&mut world, AVAILABLE), RequestOutcome::Read { object: None, acks });
    }
}
