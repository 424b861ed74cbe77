//! Coordinators in a simulated cluster: every combination of N, R, W and unreachable replicas, and
//! a network that loses, duplicates and reorders messages.

mod available;
mod copies;
mod lasting_copy;
mod listing;
mod lookahead;
mod moving;
mod steps;
mod timing;
mod world;

use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::{QuorumMode, QuorumSize};
use coronet_ring::rpc::{CoordinationError, ReplicaError, WriteResult};
use proptest::prelude::*;
use world::{NetworkConditions, World, build_get_request, build_put_request, decode_values};

const KEY: &[u8] = b"key";

fn is_written(outcome: &RequestOutcome) -> bool {
    matches!(outcome, RequestOutcome::Written { .. })
}

/// Nodes that store any key.
fn count_stores(world: &World) -> usize {
    world.nodes.values().filter(|node| !node.store.is_empty()).count()
}

/// `known`: whether the coordinator knows from the start that the replicas are down.
#[test]
fn every_quorum_holds_with_any_number_of_replicas_down() {
    for n in [1, 3, 5] {
        for w in 1..=n {
            for r in 1..=n {
                for down in 0..=n {
                    for known in [true, false] {
                        check_strict_quorum(n, w, r, down, known);
                        check_sloppy_quorum(n, w, r, down, known);
                    }
                }
            }
        }
    }
}

fn check_strict_quorum(n: usize, w: usize, r: usize, down: usize, known: bool) {
    let case = format!("strict N={n} W={w} R={r} down={down} known={known}");
    let mut world = World::new(n, n, 1);
    (1..=down).for_each(|node| world.set_down(node, true, known));
    let outcome =
        world.put(KEY, build_put_request(b"v", QuorumSize::Count(w as u8), QuorumMode::Strict));
    let stored = count_stores(&world);
    match &outcome {
        RequestOutcome::Written { acks, .. } => {
            assert!(n - down >= w, "{case}");
            assert!(usize::from(acks.acknowledgments) >= w, "{case}: {acks:?}");
            assert!(!acks.sloppy, "{case}: {acks:?}");
            assert_eq!(stored, n - down, "{case}: all reachable replicas store it after the reply");
        }
        RequestOutcome::Failed(CoordinationError::Unavailable { alive, required }) => {
            assert!(n - down < w, "{case}");
            assert_eq!(usize::from(*alive), n - down, "{case}");
            assert_eq!(usize::from(*required), w, "{case}");
            assert_eq!(stored, 0, "{case}");
        }
        RequestOutcome::Failed(CoordinationError::InDoubt { acknowledgments, .. }) => {
            // A lost apply request may have been executed and is not retried without a token.
            assert!(!known, "{case}");
            assert!(usize::from(*acknowledgments) < w, "{case}");
        }
        other => panic!("{case}: {other:?}"),
    }
    let read = world.get(KEY, build_get_request(QuorumSize::Count(r as u8), QuorumMode::Strict));
    match &read {
        RequestOutcome::Read { acks, .. } => {
            assert!(n - down >= r, "{case}");
            assert!(usize::from(acks.acknowledgments) >= r, "{case}: {acks:?}");
            if is_written(&outcome) {
                assert_eq!(
                    decode_values(&read),
                    [b"v".to_vec()],
                    "{case}: every reachable replica has it"
                );
            }
        }
        RequestOutcome::Failed(
            CoordinationError::Unavailable { .. } | CoordinationError::TooFewResponses { .. },
        ) => {
            assert!(n - down < r, "{case}: {read:?}");
        }
        other => panic!("{case}: {other:?}"),
    }
    // Other replicas go down: with R + W > N an acknowledged write is still found.
    (1..=2 * n).for_each(|node| world.set_down(node, false, false));
    (1..=n - r).for_each(|node| world.set_down(node + down.min(r), true, known));
    let read = world.get(KEY, build_get_request(QuorumSize::Count(r as u8), QuorumMode::Strict));
    if is_written(&outcome) && r + w > n {
        assert_eq!(decode_values(&read), [b"v".to_vec()], "{case}: {read:?}");
    }
}

fn check_sloppy_quorum(n: usize, w: usize, r: usize, down: usize, known: bool) {
    let case = format!("sloppy N={n} W={w} R={r} down={down} known={known}");
    let mut world = World::new(n, n, 1);
    (1..=down).for_each(|node| world.set_down(node, true, known));
    let mut request = build_put_request(b"v", QuorumSize::Count(w as u8), QuorumMode::Sloppy);
    request.write.token = Some([1; 16]);
    let outcome = world.put(KEY, request);
    let RequestOutcome::Written { acks, .. } = &outcome else { panic!("{case}: {outcome:?}") };
    assert!(usize::from(acks.acknowledgments) >= w, "{case}");
    assert!(down < n || acks.sloppy, "{case}: only fallbacks were reachable");
    assert_eq!(count_stores(&world), n, "{case}: one fallback for each replica that is down");
    let read = world.get(KEY, build_get_request(QuorumSize::Count(r as u8), QuorumMode::Sloppy));
    assert_eq!(decode_values(&read), [b"v".to_vec()], "{case}: {read:?}");
    world.heal_cluster();
    let stored = world.nodes.values().take(n).filter(|node| !node.store.is_empty()).count();
    assert_eq!(stored, n, "{case}: hints bring every replica up to date");
}

#[test]
fn quorum_out_of_range_is_refused() {
    for (nodes, requested) in [(1, 0), (1, 2), (2, 3), (3, 0), (3, 4), (5, 6), (5, 255)] {
        for mode in [QuorumMode::Strict, QuorumMode::Sloppy] {
            // Fallbacks do not allow a quorum above N.
            let mut world = World::new(nodes, 2, 1);
            let quorum = QuorumSize::Count(requested);
            let replicas = nodes as u8;
            let refused =
                RequestOutcome::Failed(CoordinationError::InvalidQuorum { requested, replicas });
            assert_eq!(world.put(KEY, build_put_request(b"v", quorum, mode)), refused);
            assert_eq!(world.get(KEY, build_get_request(quorum, mode)), refused);
            assert_eq!(count_stores(&world), 0, "nothing was written");
        }
    }
}

/// A starting cluster has no placement table yet. The client can retry, so the error must not be
/// that of an invalid quorum.
#[test]
fn missing_placement_table_makes_requests_unavailable() {
    for quorum in [QuorumSize::Count(1), QuorumSize::Quorum, QuorumSize::All] {
        let mut world = World::new(0, 0, 1);
        let refused =
            RequestOutcome::Failed(CoordinationError::Unavailable { alive: 0, required: 1 });
        assert_eq!(world.put(KEY, build_put_request(b"v", quorum, QuorumMode::Sloppy)), refused);
        assert_eq!(world.get(KEY, build_get_request(quorum, QuorumMode::Sloppy)), refused);
    }
}

#[test]
fn write_can_require_distinct_racks() {
    let mut world = World::new(3, 0, 1);
    let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict);
    request.options.min_racks = 3;
    let RequestOutcome::Written { acks, .. } = world.put(KEY, request.clone()) else { panic!() };
    assert_eq!(acks.acknowledgments, 3);
    assert_eq!(acks.racks, 3);
    world.set_down(3, true, true);
    let outcome = world.put(KEY, request);
    assert_eq!(
        outcome,
        RequestOutcome::Failed(CoordinationError::TooFewRacks { racks: 2, required: 3 })
    );
}

#[test]
fn write_with_corrupt_context_stores_nothing() {
    let mut world = World::new(3, 0, 1);
    let mut request = build_put_request(b"v", QuorumSize::Quorum, QuorumMode::Strict);
    request.write.context = vec![1; 40];
    let refused = RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::BadContext));
    assert_eq!(world.put(KEY, request), refused);
    assert!(world.nodes.values().all(|node| node.store.is_empty()));
}

#[test]
fn read_repairs_stale_replicas_within_the_budget() {
    let mut world = World::new(3, 0, 1);
    world.set_down(3, true, true);
    world.put(KEY, build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict));
    world.nodes.values_mut().for_each(|node| node.hints.clear());
    world.set_down(3, false, false);
    let mut empty = coronet_ring::coordinate::budget::Budget::new(0, 0);
    std::mem::swap(&mut world.budgets.repair, &mut empty);
    let read = world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
    assert!(matches!(read, RequestOutcome::Read { acks, .. } if acks.repaired));
    assert!(world.node(3).store.is_empty(), "no repair without budget");
    std::mem::swap(&mut world.budgets.repair, &mut empty);
    world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
    assert_eq!(world.node(3).store.clone(), world.node(1).store);
    let clean = world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
    assert!(matches!(clean, RequestOutcome::Read { acks, .. } if !acks.repaired));
}

#[test]
fn differing_digest_fetches_the_whole_copy() {
    let mut world = World::new(3, 0, 1);
    let long = vec![7; 10_000];
    world.put(KEY, build_put_request(&long, QuorumSize::All, QuorumMode::Strict));
    world.set_down(1, true, true);
    world.put(KEY, build_put_request(b"short", QuorumSize::Count(2), QuorumMode::Strict));
    world.set_down(1, false, false);
    let read = world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
    assert_eq!(decode_values(&read), [long, b"short".to_vec()]);
    assert_eq!(world.node(1).store.clone(), world.node(3).store);
}

/// After a monotonic read every later read with the same R finds the value, whichever replica
/// responds.
#[test]
fn monotonic_read_writes_back_before_the_reply() {
    for survivor in 1..=3 {
        let mut world = World::new(3, 0, 1);
        (2..=3).for_each(|node| world.set_down(node, true, true));
        world.put(KEY, build_put_request(b"v", QuorumSize::Count(1), QuorumMode::Strict));
        world.nodes.values_mut().for_each(|node| node.hints.clear());
        (2..=3).for_each(|node| world.set_down(node, false, false));
        let mut request = build_get_request(QuorumSize::Count(1), QuorumMode::Strict);
        request.monotonic = true;
        assert_eq!(decode_values(&world.get(KEY, request)), [b"v".to_vec()]);
        let others = (1..=3).filter(|node| *node != survivor);
        others.for_each(|node| world.set_down(node, true, true));
        let read = world.get(KEY, build_get_request(QuorumSize::Count(1), QuorumMode::Strict));
        assert_eq!(decode_values(&read), [b"v".to_vec()], "reading only {survivor}");
    }
}

#[test]
fn retried_write_has_one_value() {
    let mut world = World::new(3, 0, 1);
    let mut request = build_put_request(b"v", QuorumSize::Quorum, QuorumMode::Strict);
    request.write.token = Some([9; 16]);
    for down in 1..=3 {
        world.set_down(down, true, true);
        assert!(is_written(&world.put(KEY, request.clone())));
        world.set_down(down, false, false);
    }
    world.heal_cluster();
    let read = world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
    assert_eq!(decode_values(&read), [b"v".to_vec()]);
}

#[test]
fn delete_at_quorum_is_not_undone_by_a_stale_replica() {
    let mut world = World::new(3, 0, 1);
    let RequestOutcome::Written { result: WriteResult::Context(context), .. } =
        world.put(KEY, build_put_request(b"v", QuorumSize::All, QuorumMode::Strict))
    else {
        panic!()
    };
    world.set_down(3, true, true);
    let mut delete = build_put_request(b"", QuorumSize::Quorum, QuorumMode::Strict);
    delete.write.value = None;
    delete.write.context = context;
    assert!(is_written(&world.put(KEY, delete)));
    world.nodes.values_mut().for_each(|node| node.hints.clear());
    world.set_down(3, false, false);
    assert!(!world.node(3).store.is_empty(), "the replica that was down still has the value");
    let read = world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
    assert_eq!(decode_values(&read), Vec::<Vec<u8>>::new());
    assert_eq!(world.node(1).store.clone(), world.node(3).store);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// With R + W > N every acknowledged write is read, and read repair brings all replicas to the
    /// same bytes.
    #[test]
    fn acknowledged_writes_survive_network_faults(
        seed: u64,
        n in prop::sample::select(vec![1_usize, 3, 5]),
        w in 1_usize..=5,
        sloppy: bool,
        drop_percent in 0_u64..30,
        duplicate_percent in 0_u64..30,
        puts in 1_usize..12,
    ) {
        let w = w.min(n);
        let r = n + 1 - w;
        let mode = if sloppy { QuorumMode::Sloppy } else { QuorumMode::Strict };
        let mut world = World::new(n, 2, seed);
        let mut acknowledged = Vec::new();
        let mut with_token = Vec::new();
        for put in 0..puts {
            world.network = NetworkConditions { drop_percent, duplicate_percent, reorder: true };
            for node in 1..=n {
                let down = world.rng.is_hit(25);
                let known = world.rng.is_hit(50);
                world.set_down(node, down, known);
            }
            let value = vec![put as u8];
            let mut request = build_put_request(&value, QuorumSize::Count(w as u8), mode);
            if world.rng.is_hit(50) {
                request.write.token = Some([put as u8; 16]);
                with_token.push(value.clone());
            }
            if is_written(&world.put(KEY, request)) {
                acknowledged.push(value);
            }
            if !sloppy {
                // Any R reachable replicas return all acknowledged writes.
                world.network.drop_percent = 0;
                let request = build_get_request(QuorumSize::Count(r as u8), QuorumMode::Strict);
                let read = world.get(KEY, request);
                if matches!(read, RequestOutcome::Read { .. }) {
                    let shown = decode_values(&read);
                    prop_assert!(acknowledged.iter().all(|value| shown.contains(value)));
                }
            }
        }
        world.heal_cluster();
        let read = world.get(KEY, build_get_request(QuorumSize::All, QuorumMode::Strict));
        let shown = decode_values(&read);
        for value in &acknowledged {
            prop_assert!(shown.contains(value), "{:?} not in {:?}", value, shown);
        }
        for value in &with_token {
            // Applied by several replicas and duplicated by the network, but still one write.
            prop_assert!(shown.iter().filter(|other| *other == value).count() <= 1);
        }
        let first = world.node(1).store.clone();
        for node in 2..=n {
            prop_assert_eq!(&world.node(node).store, &first, "replicas differ after read repair");
        }
    }
}
