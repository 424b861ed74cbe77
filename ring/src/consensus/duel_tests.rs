//! Two proposers that both take themselves for the leader of one register, on slow replicas.

use crate::rpc::operation::{Operation, Write};
use crate::rpc::register::{Ballot, Register};
use crate::rpc::step::{Promise, Step};
use std::collections::BTreeMap;

use super::*;
use crate::coordinate::Effect;
use crate::coordinate::outcome::RequestOutcome;
use crate::quorum::{Peer, ReplicaSet};
use crate::rpc::{Call, Reply};
use crate::{Actor, Cycle, Micros, NodeId, key_hash};

const DEADLINE: Micros = 3_000_000;
/// A message takes between one and two of these.
const DELAY: Micros = 15_000;
/// A replica refuses a ballot without this wait.
const SYNC_TIME: Micros = 80_000;

#[derive(Default)]
struct Replica {
    promised: Ballot,
    register: Register,
    copy: Option<Vec<u8>>,
}

impl Replica {
    fn take_step(&mut self, step: Step<'_>) -> Reply {
        let before = self.promised;
        self.promised = before.max(step.ballot());
        match step {
            Step::Prepare { ballot, .. } if before < ballot => {
                let (register, copy) = (self.register.clone(), self.copy.clone());
                Reply::Promise(Promise { register, copy, highest: ballot, ..Promise::default() })
            }
            Step::Store { register, object, .. } if before <= register.ballot => {
                (self.register, self.copy) =
                    (register.to_register(), object.map(Vec::from).or(self.copy.take()));
                Reply::Stored
            }
            _ => Reply::Outbid(self.promised),
        }
    }
}

enum Event {
    Turn,
    Request(NodeId, Call),
    Response(NodeId, Reply),
    Tick,
}

struct Rival {
    proposer: Proposer,
    ballots: Ballots,
    /// Counts the inputs that have led to requests; older responses are dropped.
    step: u64,
}

fn new_rival(id: u8) -> Rival {
    let body = ConditionalWrite::new(Condition::Always, Action::Put(&[id])).encode();
    let mut write = Write { body, max_value_bytes: 1000, ..Write::default() };
    write.token[0] = id + 1;
    let operation = Operation { write: Some(write), ..Operation::default() };
    let proposer = Proposer::new(b"key".to_vec(), operation, true, DEADLINE);
    Rival { proposer, ballots: Ballots::new(Actor(u64::from(id) + 1)), step: 0 }
}

/// Returns the number of successful writes.
fn run_duel(seed: u64) -> usize {
    let peers = (0..3).map(|id| Peer { node: NodeId(id), rack: 0, alive: true }).collect();
    let set = ReplicaSet { replicas: peers, ..ReplicaSet::default() };
    let mut replicas: [Replica; 3] = Default::default();
    let mut rivals = [0, 1].map(new_rival);
    let mut random = seed;
    let mut draw = || {
        random = key_hash(&random.to_le_bytes());
        random
    };
    let mut events =
        BTreeMap::from([0, 1].map(|id| ((id as Micros * 4 * DELAY, draw()), (id, 0, Event::Turn))));
    let mut written = 0;
    while let Some(((now, _), (id, step, event))) = events.pop_first() {
        let Rival { proposer, ballots, step: newest } = &mut rivals[id];
        let (me, cycle, effects) = (NodeId(id as u128), Cycle(0), &mut Vec::new());
        let world =
            &mut World { me, replicas: &set, topology: 1, cycle, now, random: draw(), ballots };
        match event {
            Event::Turn => proposer.take_turn(world, effects),
            Event::Request(to, request) => {
                let response = replicas[to.0 as usize].take_step(super::tests::to_step(&request));
                let is_synced = !matches!(response, Reply::Outbid(_));
                let at = (now + SYNC_TIME * u64::from(is_synced) + DELAY + draw() % DELAY, draw());
                events.insert(at, (id, step, Event::Response(to, response)));
            }
            Event::Response(from, response) if step == *newest => {
                proposer.on_response(from, Some(response), world, effects);
            }
            Event::Tick if proposer.next_tick().is_some_and(|at| at <= now) => {
                proposer.tick(world, effects);
            }
            Event::Response(..) | Event::Tick => continue,
        }
        *newest += u64::from(effects.iter().any(|it| matches!(it, Effect::Send { .. })));
        for effect in effects.drain(..) {
            match effect {
                Effect::Send { to, request } => {
                    let at = (now + DELAY + draw() % DELAY, draw());
                    events.insert(at, (id, *newest, Event::Request(to, request)));
                }
                Effect::Reply(RequestOutcome::Decided { verdict, .. })
                    if verdict.written.is_some() =>
                {
                    written += 1
                }
                _ => {}
            }
        }
        events.extend(proposer.next_tick().map(|at| ((at.max(now), draw()), (id, 0, Event::Tick))));
    }
    written
}

#[test]
fn outbid_round_lets_its_rival_finish_also_if_steps_are_slow() {
    let failed: Vec<_> = (0..500).filter(|seed| run_duel(*seed) != 2).collect();
    assert!(failed.is_empty(), "{} seeds: {failed:?}", failed.len());
}
