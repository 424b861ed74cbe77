//! Writes and monotonic reads while a partition moves to other replicas.

use coronet_ring::causality::update::{Change, apply};
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::budget::{Budget, Budgets};
use coronet_ring::coordinate::get::{GetCoordinator, GetRequest};
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::{MovingReplica, Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::{AppliedWrite, Call, CoordinationError, ReplicaError, Reply};
use coronet_ring::{Actor, Dot, Hlc, NodeId, Object};

use crate::coordinate::world::{build_get_request, build_put_request};

struct MovingWrite {
    coordinator: PutCoordinator,
    sent: Vec<(u128, bool)>,
    hints: Vec<u128>,
    /// Nodes that were asked to store a hint, each with the target.
    remote_hints: Vec<(u128, u128)>,
    outcome: Option<RequestOutcome>,
}

impl MovingWrite {
    /// Starts a strict write while the partition moves from the nodes `old` to `new`.
    fn start(old: &[u128], new: &[u128]) -> MovingWrite {
        MovingWrite::start_with(old, new, &[], false, QuorumMode::Strict)
    }

    /// Starts a write while the nodes in `down` are unreachable.
    fn start_with(
        old: &[u128],
        new: &[u128],
        down: &[u128],
        is_filled: bool,
        mode: QuorumMode,
    ) -> MovingWrite {
        let peer =
            |id: &u128| Peer { node: NodeId(*id), rack: *id as u16, alive: !down.contains(id) };
        let moving =
            |id: &u128| MovingReplica { peer: peer(id), is_filled: is_filled || old.contains(id) };
        let replicas = ReplicaSet {
            replicas: old.iter().map(peer).collect(),
            moving: new.iter().map(moving).collect(),
            ..ReplicaSet::default()
        };
        let mut request = build_put_request(b"value", QuorumSize::Quorum, mode);
        request.write.token = Some([1; 16]);
        let mut effects = Vec::new();
        let coordinator = PutCoordinator::start(request, &replicas, 0, &mut effects);
        let mut put = MovingWrite {
            coordinator,
            sent: Vec::new(),
            hints: Vec::new(),
            remote_hints: Vec::new(),
            outcome: None,
        };
        put.record_effects(effects);
        put
    }

    fn record_effects(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { to, request } => {
                    self.sent.push((to.0, matches!(request, Call::Apply { .. })));
                    if let Call::Merge { hint_for: Some(target), .. } = request {
                        self.remote_hints.push((to.0, target.0));
                    }
                }
                Effect::Hint { target, .. } => self.hints.push(target.0),
                Effect::Reply(outcome) => self.outcome = Some(outcome),
                Effect::Repair { .. } | Effect::Done => {}
            }
        }
    }

    fn tick(&mut self) {
        let mut effects = Vec::new();
        let due = self.coordinator.next_tick().expect("the write has not finished");
        self.coordinator.tick(due, &mut effects);
        self.record_effects(effects);
    }

    fn deliver_response(&mut self, from: u128, response: Reply) {
        let mut effects = Vec::new();
        self.coordinator.on_response(NodeId(from), response, 1, &mut effects);
        self.record_effects(effects);
    }

    fn deliver_applied(&mut self, from: u128) {
        let mut object = Vec::new();
        Object::default().encode(&mut object).unwrap();
        let applied = Reply::Applied {
            write: AppliedWrite::new(object, None, &[], Hlc(1), 1),
            is_stored: true,
        };
        self.deliver_response(from, applied);
    }

    fn is_written(&self) -> bool {
        matches!(self.outcome, Some(RequestOutcome::Written { .. }))
    }
}

#[test]
fn write_waits_for_a_quorum_of_both_sets() {
    let mut put = MovingWrite::start(&[1, 2, 3], &[3, 4, 5]);
    assert_eq!(put.sent, [(1, true)]);
    put.deliver_applied(1);
    assert_eq!(put.sent[1..], [(2, false), (3, false), (4, false), (5, false)]);
    put.deliver_response(2, Reply::Stored);
    assert!(!put.is_written(), "two of the old replicas, none of the new ones");
    put.deliver_response(3, Reply::Stored);
    assert!(!put.is_written(), "one of the new replicas");
    put.deliver_response(5, Reply::Stored);
    assert!(put.is_written());
}

#[test]
fn sloppy_quorum_does_not_await_an_unreachable_new_replica_without_data() {
    let start =
        |is_filled, mode| MovingWrite::start_with(&[1], &[1, 2, 3], &[2, 3], is_filled, mode);
    let mut put = start(false, QuorumMode::Sloppy);
    put.deliver_applied(1);
    let Some(RequestOutcome::Written { acks, .. }) = &put.outcome else { panic!("refused") };
    assert!(acks.sloppy);
    assert_eq!((acks.acknowledgments, &put.hints[..]), (1, &[2, 3][..]));
    let error = CoordinationError::Unavailable { alive: 1, required: 2 };
    for (is_filled, mode) in [(true, QuorumMode::Sloppy), (false, QuorumMode::Strict)] {
        let refused = start(is_filled, mode).outcome;
        assert_eq!(refused, Some(RequestOutcome::Failed(error)), "{is_filled} {mode:?}");
    }
}

/// The new replica may have fetched the partition before the write.
#[test]
fn only_copy_on_a_leaving_replica_counts_once_it_has_a_hint() {
    for is_down_at_first in [true, false] {
        let down: &[u128] = if is_down_at_first { &[2] } else { &[] };
        let mut put = MovingWrite::start_with(&[1], &[2], down, false, QuorumMode::Sloppy);
        put.deliver_applied(1);
        if !is_down_at_first {
            put.deliver_response(2, Reply::Refused(ReplicaError::DiskFull));
        }
        assert_eq!((&put.outcome, &put.remote_hints[..]), (&None, &[(1, 2)][..]));
        put.deliver_response(1, Reply::Stored);
        assert!(put.is_written());
    }
}

#[test]
fn write_is_in_doubt_if_the_leaving_replica_cannot_store_the_hint() {
    let mut put = MovingWrite::start_with(&[1], &[2], &[2], false, QuorumMode::Sloppy);
    put.deliver_applied(1);
    put.deliver_response(1, Reply::Refused(ReplicaError::DiskFull));
    let error = CoordinationError::InDoubt { acknowledgments: 0, required: 1 };
    assert_eq!(put.outcome, Some(RequestOutcome::Failed(error)));
}

#[test]
fn full_disk_is_reported_only_if_no_coordinator_has_a_quorum() {
    let full = || Reply::Refused(ReplicaError::DiskFull);
    let mut put = MovingWrite::start_with(&[1, 2, 3], &[], &[3], true, QuorumMode::Strict);
    put.deliver_response(1, full());
    let error = CoordinationError::Unavailable { alive: 1, required: 2 };
    assert_eq!(put.outcome, Some(RequestOutcome::Failed(error)));
    let mut put = MovingWrite::start(&[1, 2, 3], &[]);
    (1..=2).for_each(|node| put.deliver_response(node, full()));
    let error = CoordinationError::Refused(ReplicaError::DiskFull);
    assert_eq!(put.outcome, Some(RequestOutcome::Failed(error)));
}

#[test]
fn surplus_copy_does_not_let_the_reply_overtake_the_hint() {
    let mut put = MovingWrite::start_with(&[1, 2, 3], &[4, 5, 6], &[4], false, QuorumMode::Sloppy);
    put.deliver_applied(1);
    put.deliver_response(2, Reply::Stored);
    put.deliver_response(3, Reply::Stored);
    put.deliver_response(5, Reply::Refused(ReplicaError::DiskFull));
    assert!(!put.is_written());
    put.deliver_response(1, Reply::Stored);
    assert!(put.is_written());
}

/// Node 1 has stored the write, and has yet to respond to a merge and to the request with the hint.
fn start_hint_behind_a_merge() -> MovingWrite {
    let mut put = MovingWrite::start_with(&[1, 2], &[3, 4], &[3, 4], false, QuorumMode::Sloppy);
    put.tick();
    put.deliver_applied(2);
    put.deliver_applied(1);
    assert_eq!(put.sent, [(1, true), (2, true), (1, false), (1, false)]);
    put.deliver_response(1, Reply::Stored);
    assert_eq!(put.remote_hints, [(1, 3)]);
    put
}

#[test]
fn response_to_an_earlier_merge_does_not_confirm_the_hint() {
    let mut put = start_hint_behind_a_merge();
    put.deliver_response(1, Reply::Stored);
    assert!(!put.is_written());
    put.deliver_response(1, Reply::Stored);
    assert!(put.is_written());
}

/// A refusal is immediate, so it overtakes the response to a merge that waits for the disk.
#[test]
fn refused_hint_is_sent_again_although_an_earlier_merge_succeeds() {
    let mut put = start_hint_behind_a_merge();
    put.deliver_response(1, Reply::Refused(ReplicaError::Busy));
    put.deliver_response(1, Reply::Stored);
    assert!(!put.is_written());
    put.tick();
    assert_eq!(put.remote_hints, [(1, 3); 2]);
    put.deliver_response(1, Reply::Stored);
    assert!(put.is_written());
}

#[test]
fn quorum_grows_with_the_second_set() {
    let mut put = MovingWrite::start(&[1], &[1, 2, 3]);
    put.deliver_applied(1);
    assert!(!put.is_written(), "a majority of three is two");
    put.deliver_response(2, Reply::Stored);
    assert!(put.is_written());
}

#[test]
fn incomplete_replica_counts_toward_the_quorum_but_applies_last() {
    let incomplete = || Reply::Refused(ReplicaError::Incomplete);
    let start = || MovingWrite::start_with(&[1, 2, 3], &[], &[3], true, QuorumMode::Strict);
    let mut put = start();
    put.deliver_response(1, incomplete());
    put.deliver_applied(2);
    assert_eq!(put.sent, [(1, true), (2, true), (1, false)]);
    put.deliver_response(1, Reply::Stored);
    assert!(put.is_written());

    let mut put = start();
    put.deliver_response(1, incomplete());
    put.deliver_response(2, incomplete());
    assert_eq!(put.sent, [(1, true), (2, true), (1, true)], "no complete replica is left");
}

#[test]
fn monotonic_read_replies_once_the_next_set_has_its_result() {
    let peer = |id| Peer { node: NodeId(id), rack: 0, alive: true };
    let replicas = ReplicaSet {
        replicas: [1, 2, 3].map(peer).into(),
        moving: [2, 3, 4].map(|id| MovingReplica { peer: peer(id), is_filled: true }).into(),
        ..ReplicaSet::default()
    };
    let mut object = Vec::new();
    let change = Change { value: Some(b"v"), ..Change::default() };
    apply(None, &change, Dot::new(Actor(1), 0), Hlc(1), &mut object).unwrap();
    let refusal = Reply::Refused(ReplicaError::DiskFull);
    for (last, is_read) in [(Reply::Stored, true), (refusal.clone(), false)] {
        let request = build_get_request(QuorumSize::Quorum, QuorumMode::Strict);
        let request = GetRequest { monotonic: true, ..request };
        let mut budgets = Budgets { repair: Budget::new(0, 0), hedge: Budget::new(0, 0) };
        let mut get = GetCoordinator::start(request, &replicas, &[], &mut Vec::new());
        let mut respond = |node, response| {
            let mut effects = Vec::new();
            get.on_response(NodeId(node), response, 0, &mut budgets, &mut effects);
            effects.into_iter().find_map(|effect| match effect {
                Effect::Reply(outcome) => Some(matches!(outcome, RequestOutcome::Read { .. })),
                _ => None,
            })
        };
        assert_eq!(respond(1, Reply::Copy(Some(object.clone()))), None);
        assert_eq!(respond(2, Reply::Copy(Some(object.clone()))), None);
        assert_eq!(respond(3, refusal.clone()), None);
        assert_eq!(respond(4, last), Some(is_read));
    }
}
