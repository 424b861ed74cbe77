//! A round that has got the head of an object never proposes it.

use coronet_probe::{Bug, Watch};
use coronet_ring::causality::replacement::cut_head;
use coronet_ring::causality::update::{Change, apply};
use coronet_ring::consensus::{Action, Ballots, Condition, ConditionalWrite, Proposer, World};
use coronet_ring::coordinate::Effect;
use coronet_ring::quorum::{Peer, ReplicaSet};
use coronet_ring::rpc::operation::{Operation, Terms, Write};
use coronet_ring::rpc::step::{Extent, Promise, Step};
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Actor, Cycle, Dot, Hlc, NodeId, ObjectRef};

/// Returns the values that a PUT proposes for a key with the value "old", and after how many prepares.
fn propose_put(spares_unseen: bool) -> (Vec<String>, usize) {
    let (change, mut old) = (Change { value: Some(b"old"), ..Change::default() }, Vec::new());
    apply(None, &change, Dot::new(Actor(1), 0), Hlc(1), &mut old).unwrap();
    let replicas = (0..3).map(|id| Peer { node: NodeId(id), rack: 0, alive: true }).collect();
    let world = &mut World {
        me: NodeId(0),
        replicas: &ReplicaSet { replicas, ..ReplicaSet::default() },
        topology: 1,
        cycle: Cycle(1),
        now: 0,
        random: 0,
        ballots: &mut Ballots::new(Actor(7)),
    };
    let body = ConditionalWrite::new(Condition::Always, Action::Put(b"new")).encode();
    let terms = Terms { spares_unseen, ..Terms::default() };
    let write = Some(Write { body, terms, max_value_bytes: 1000, ..Write::default() });
    let operation = Operation { write, ..Operation::default() };
    let mut proposer = Proposer::new(b"key".to_vec(), operation, true, 1 << 40);
    let mut effects = Vec::new();
    proposer.take_turn(world, &mut effects);
    for prepares in 0..3 {
        let Some(Effect::Send { request: Call::Step(step), .. }) = effects.pop() else {
            panic!("no step")
        };
        let is_head = match step.decode() {
            Step::Prepare { wish, .. } => wish.wants_head,
            Step::Store { register, .. } | Step::Propose { register, .. } => {
                let object = ObjectRef::decode(register.find_proposal().unwrap()).unwrap();
                let values = object.values().map(|it| String::from_utf8_lossy(it.value).into());
                return (values.collect(), prepares);
            }
            Step::Short(_) => panic!("these ballots find no differences"),
        };
        for from in [0, 1].map(NodeId) {
            let copy = if is_head { cut_head(&old) } else { Some(old.clone()) };
            let extent = if is_head { Extent::Head { hash: None } } else { Extent::Whole };
            let promise = Promise { copy, extent, wall_micros: 1000, ..Promise::default() };
            proposer.on_response(from, Some(Reply::Promise(promise)), world, &mut effects);
        }
    }
    panic!("nothing is proposed");
}

#[test]
fn write_that_replaces_the_value_needs_only_its_head() {
    assert_eq!(propose_put(false), (vec!["new".into()], 1));
}

#[test]
fn write_that_leaves_a_sibling_prepares_again_for_its_value() {
    assert_eq!(propose_put(true), (vec!["old".into(), "new".into()], 2));
    if coronet_probe::AVAILABLE {
        let _watch = Watch::start(Some(Bug::HeadOutlastsRound));
        assert_eq!(propose_put(true).0, ["", "new"]);
    }
}
