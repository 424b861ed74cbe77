//! Reads of copies that cannot be decoded or merged.

use coronet_ring::causality::object::MAX_STORED_ACTORS;
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::budget::{Budget, Budgets};
use coronet_ring::coordinate::get::GetCoordinator;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::{Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::{CoordinationError, Reply};
use coronet_ring::{Actor, CausalContext, Dot, NodeId, Object};

use crate::coordinate::world::build_get_request;

/// An object written by 65,535 actors, the limit of a version vector.
fn encode_object(first_actor: u64) -> Vec<u8> {
    let actors = first_actor..first_actor + MAX_STORED_ACTORS as u64;
    let context = CausalContext::new(actors.map(|actor| Dot::new(Actor(actor), 1)).collect());
    let mut bytes = Vec::new();
    Object { context, ..Object::default() }.encode(&mut bytes).unwrap();
    bytes
}

/// The effects of a read with N = 3 and R = 2 after nodes 1, 2, … have returned `copies`.
fn read_copies(copies: &[&[u8]]) -> Vec<Effect> {
    let peer = |n: u128| Peer { node: NodeId(n), rack: 0, alive: true };
    let replicas = ReplicaSet { replicas: (1..=3).map(peer).collect(), ..ReplicaSet::default() };
    let mut budgets = Budgets { repair: Budget::new(0, 0), hedge: Budget::new(0, 0) };
    let mut effects = Vec::new();
    let request = build_get_request(QuorumSize::Count(2), QuorumMode::Strict);
    let mut get = GetCoordinator::start(request, &replicas, &[], &mut effects);
    for (node, copy) in (1..).zip(copies) {
        let response = Reply::Copy(Some(copy.to_vec()));
        get.on_response(NodeId(node), response, 1, &mut budgets, &mut effects);
    }
    effects
}

#[test]
fn read_fails_if_its_copies_cannot_be_merged() {
    let effects = read_copies(&[&encode_object(0), &encode_object(1)]);
    let replies: Vec<_> = effects.iter().filter(|e| matches!(e, Effect::Reply(_))).collect();
    let [Effect::Reply(RequestOutcome::Failed(error))] = replies[..] else {
        panic!("{replies:?}");
    };
    assert!(matches!(error, CoordinationError::Unmergeable(_)), "{error}");
}

#[test]
fn damaged_copy_does_not_count_and_another_replica_is_read() {
    let effects = read_copies(&[&encode_object(0), b"damaged"]);
    assert!(effects.iter().any(|e| matches!(e, Effect::Send { to: NodeId(3), .. })));
    assert!(!effects.iter().any(|e| matches!(e, Effect::Reply(_))));
    let effects = read_copies(&[&encode_object(0), b"damaged", &encode_object(0)]);
    assert!(effects.iter().any(|e| matches!(e, Effect::Reply(RequestOutcome::Read { .. }))));
}
