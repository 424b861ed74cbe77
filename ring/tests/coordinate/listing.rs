//! Listings return every live key once, while nodes fail.

use coronet_ring::coordinate::outcome::{ListPosition, Page, RequestOutcome};
use coronet_ring::quorum::{QuorumMode, QuorumSize};
use coronet_ring::rpc::{CoordinationError, WriteResult};
use proptest::prelude::*;

use crate::coordinate::world::{World, build_put_request};

fn format_key(n: usize) -> Vec<u8> {
    format!("k{n:03}").into_bytes()
}

/// 50 keys and the live ones among them. Each key was written while one replica was down; every
/// fifth was deleted while another one was down.
fn build_filled_world() -> (World, Vec<Vec<u8>>) {
    let mut world = World::new(3, 0, 1);
    let mut live = Vec::new();
    for n in 0..50 {
        world.set_down(n % 3 + 1, true, true);
        let put = build_put_request(b"v", QuorumSize::Quorum, QuorumMode::Strict);
        let RequestOutcome::Written { result: WriteResult::Context(context), .. } =
            world.put(&format_key(n), put)
        else {
            panic!()
        };
        world.set_down(n % 3 + 1, false, false);
        if n % 5 == 0 {
            world.set_down((n + 1) % 3 + 1, true, true);
            let mut delete = build_put_request(b"", QuorumSize::Quorum, QuorumMode::Strict);
            delete.write.value = None;
            delete.write.context = context;
            assert!(matches!(world.put(&format_key(n), delete), RequestOutcome::Written { .. }));
            world.set_down((n + 1) % 3 + 1, false, false);
        } else {
            live.push(format_key(n));
        }
    }
    (world, live)
}

#[test]
fn every_live_key_is_listed_once_at_any_page_size() {
    for limit in [1, 2, 7, 100] {
        let (mut world, live) = build_filled_world();
        assert_eq!(world.list_all(limit, QuorumSize::Quorum), live, "limit {limit}");
    }
}

#[test]
fn listed_key_has_the_siblings_size_and_time_of_a_read() {
    let mut world = World::new(3, 0, 1);
    let put = |value: &[u8]| build_put_request(value, QuorumSize::All, QuorumMode::Strict);
    assert!(matches!(world.put(b"k1", put(b"twelve bytes")), RequestOutcome::Written { .. }));
    assert!(matches!(world.put(b"k2", put(b"left")), RequestOutcome::Written { .. }));
    let RequestOutcome::Written { hlc, .. } = world.put(b"k2", put(b"right")) else { panic!() };
    let RequestOutcome::Page(Page { keys, next: None }) =
        world.list_page(ListPosition::default(), 9, QuorumSize::Quorum)
    else {
        panic!()
    };
    let details: Vec<_> =
        keys.iter().map(|live| (&live.key[..], live.siblings, live.bytes)).collect();
    assert_eq!(details, [(&b"k1"[..], 1, 12), (&b"k2"[..], 2, 9)]);
    assert_eq!(keys[1].hlc, hlc);
}

#[test]
fn listing_is_complete_with_one_replica_down() {
    for (down, known) in [(1, true), (2, false), (3, true)] {
        let (mut world, live) = build_filled_world();
        world.set_down(down, true, known);
        assert_eq!(world.list_all(7, QuorumSize::Quorum), live);
    }
}

#[test]
fn listing_fails_with_too_few_replicas() {
    let (mut world, _) = build_filled_world();
    (1..=2).for_each(|node| world.set_down(node, true, true));
    let unavailable = CoordinationError::Unavailable { alive: 1, required: 2 };
    let page = world.list_page(ListPosition::default(), 7, QuorumSize::Quorum);
    assert_eq!(page, RequestOutcome::Failed(unavailable));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// One random replica is down for each page.
    #[test]
    fn listing_continues_while_replicas_fail(seed: u64, limit in 1_u32..20) {
        let (mut world, live) = build_filled_world();
        world.rng.0 = seed;
        world.network.duplicate_percent = 20;
        world.network.reorder = true;
        let mut keys = Vec::new();
        let mut from = Some(ListPosition::default());
        while let Some(position) = from {
            let down = world.rng.draw_below(3) + 1;
            let known = world.rng.is_hit(50);
            (1..=3).for_each(|node| world.set_down(node, node == down, known));
            let RequestOutcome::Page(Page { keys: more, next }) =
                world.list_page(position, limit, QuorumSize::Quorum)
            else {
                panic!("two of three replicas are always up")
            };
            keys.extend(more.into_iter().map(|live| live.key));
            from = next;
        }
        prop_assert_eq!(keys, live);
    }
}
