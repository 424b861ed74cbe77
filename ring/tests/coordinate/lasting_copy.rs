//! Whatever the order of responses, a write that is acknowledged during a move outlasts it.

use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::{MovingReplica, Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::{AppliedWrite, Call, ReplicaError, Reply};
use coronet_ring::{Hlc, NodeId};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::coordinate::world::build_put_request;

/// What becomes of an open request.
#[derive(Debug, Clone)]
enum Event {
    Stored,
    /// An issuing replica responds before its write is durable.
    Applied,
    Refused(ReplicaError),
    /// The response is lost; other requests to the node stay open.
    Lost,
    /// The request stays open until the coordinator's next tick.
    Delayed,
}

struct OpenRequest {
    node: NodeId,
    /// The node itself, or the target of its hint.
    copy_for: NodeId,
    is_apply: bool,
    is_refused_if_incomplete: bool,
}

struct World {
    coordinator: PutCoordinator,
    now: u64,
    open: Vec<OpenRequest>,
    /// The nodes that have a copy, or for which a hint is stored.
    copies: Vec<NodeId>,
    is_written: bool,
}

impl World {
    fn start(replicas: &ReplicaSet, quorum: QuorumSize) -> World {
        let mut request = build_put_request(b"value", quorum, QuorumMode::Sloppy);
        request.write.token = Some([1; 16]);
        let mut effects = Vec::new();
        let coordinator = PutCoordinator::start(request, replicas, 0, &mut effects);
        let mut world =
            World { coordinator, now: 0, open: Vec::new(), copies: Vec::new(), is_written: false };
        world.record_effects(effects);
        world
    }

    /// Ignores the coordinator's own hints, which a crash may lose.
    fn record_effects(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { to, request } => {
                    let (hint_for, is_apply) = match request {
                        Call::Apply { hint_for, .. } => (hint_for, true),
                        Call::Merge { hint_for, .. } => (hint_for, false),
                        other => panic!("unexpected request {other:?}"),
                    };
                    self.open.push(OpenRequest {
                        node: to,
                        copy_for: hint_for.unwrap_or(to),
                        is_apply,
                        is_refused_if_incomplete: request.is_refused_if_incomplete(),
                    });
                }
                Effect::Reply(RequestOutcome::Written { .. }) => self.is_written = true,
                Effect::Reply(_) | Effect::Hint { .. } | Effect::Repair { .. } | Effect::Done => {}
            }
        }
    }

    fn run_event(&mut self, index: Index, event: Event) {
        let mut effects = Vec::new();
        if self.open.is_empty() || matches!(event, Event::Delayed) {
            self.now = self.now.max(self.coordinator.next_tick().unwrap_or_default());
            self.coordinator.tick(self.now, &mut effects);
            return self.record_effects(effects);
        }
        let request = self.open.remove(index.index(self.open.len()));
        let node = request.node;
        match self.build_response(request, event) {
            Some(response) => self.coordinator.on_response(node, response, self.now, &mut effects),
            None => self.coordinator.on_failed(node, self.now, &mut effects),
        }
        self.record_effects(effects);
    }

    fn build_response(&mut self, request: OpenRequest, event: Event) -> Option<Reply> {
        match event {
            Event::Applied if request.is_apply => {
                let is_refused_if_incomplete = false;
                self.open.push(OpenRequest {
                    is_apply: false,
                    is_refused_if_incomplete,
                    ..request
                });
                Some(build_applied(false))
            }
            Event::Stored | Event::Applied => {
                self.copies.extend([request.node, request.copy_for]);
                Some(if request.is_apply { build_applied(true) } else { Reply::Stored })
            }
            Event::Refused(ReplicaError::Incomplete) if !request.is_refused_if_incomplete => None,
            Event::Refused(error) => Some(Reply::Refused(error)),
            Event::Lost | Event::Delayed => None,
        }
    }
}

fn build_applied(stored: bool) -> Reply {
    Reply::Applied { write: AppliedWrite::new(Vec::new(), None, &[], Hlc(1), 1), is_stored: stored }
}

fn generate_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => Just(Event::Stored),
        1 => Just(Event::Applied),
        2 => Just(Event::Refused(ReplicaError::Busy)),
        1 => Just(Event::Refused(ReplicaError::DiskFull)),
        1 => Just(Event::Refused(ReplicaError::Incomplete)),
        1 => Just(Event::Lost),
        2 => Just(Event::Delayed),
    ]
}

/// The first `moved` of `n` replicas leave. Most new ones are down, and none has its data yet.
fn generate_replicas() -> impl Strategy<Value = ReplicaSet> {
    let is_alive = vec(proptest::bool::weighted(0.3), 3);
    (1..=3_u16, 1..=3_u16, 0..=1_u16, is_alive).prop_map(|(n, moved, fallbacks, is_alive)| {
        let peer = |id: u16| Peer { node: NodeId(id.into()), rack: id, alive: true };
        let moving = (moved..moved + n).zip(is_alive).map(|(id, alive)| MovingReplica {
            peer: Peer { alive: alive || id < n, ..peer(id) },
            is_filled: id < n,
        });
        ReplicaSet {
            replicas: (0..n).map(peer).collect(),
            moving: moving.collect(),
            fallbacks: (10..10 + fallbacks).map(peer).collect(),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100_000))]

    #[test]
    fn acknowledged_write_has_a_copy_or_a_hint_for_a_replica_that_stays(
        replicas in generate_replicas(),
        quorum in prop_oneof![Just(QuorumSize::Quorum), Just(QuorumSize::Count(1))],
        events in vec((any::<Index>(), generate_event()), 16),
    ) {
        let mut world = World::start(&replicas, quorum);
        for (index, event) in events {
            world.run_event(index, event);
            let has_copy = |new: &MovingReplica| world.copies.contains(&new.peer.node);
            prop_assert!(!world.is_written || replicas.moving.iter().any(has_copy));
        }
    }
}
