//! Orders of responses that a simulated cluster hardly reaches.

mod riders;

use super::action::Stamp;
use super::*;
use crate::causality::object::hash_head;
use crate::causality::repetition::Repetition;
use crate::causality::replacement::Base;
use crate::causality::rules::WriteRules;
use crate::causality::token_clock::TokenClock;
use crate::causality::update::apply;
use crate::coordinate::Effect;
use crate::coordinate::outcome::RequestOutcome;
use crate::quorum::{Peer, ReplicaSet};
use crate::rpc::operation::{Operation, Purpose, Terms, Verdict, Write};
use crate::rpc::register::{Content, Register};
use crate::rpc::step::{Extent, Promise, Step, Wish};
use crate::rpc::{Call, CoordinationError, ReplicaError, Reply};
use crate::test_objects::{build_put, create_object};
use crate::{Actor, Cycle, Dot, Expiry, Hlc, NodeId};

const BUSY: Effect =
    Effect::Reply(RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::Busy)));

/// Reads a key in cycle 9.
fn with_proposer<T>(run: impl FnOnce(&mut Proposer, &mut World<'_>) -> T) -> T {
    let replicas = (0..3).map(|id| Peer { node: NodeId(id), rack: 0, alive: true }).collect();
    let world = &mut World {
        me: NodeId(0),
        replicas: &ReplicaSet { replicas, ..ReplicaSet::default() },
        topology: 1,
        cycle: Cycle(9),
        now: 0,
        random: 0,
        ballots: &mut Ballots::new(Actor(7)),
    };
    let mut proposer = Proposer::new(b"key".to_vec(), Operation::default(), true, 1_000_000);
    // The second round has ballot 2.
    (0..2).for_each(|_| proposer.take_turn(world, &mut Vec::new()));
    run(&mut proposer, world)
}

fn with_one_replica(run: impl FnOnce(&mut World<'_>)) {
    with_proposer(|_, three| {
        let alone =
            ReplicaSet { replicas: vec![three.replicas.replicas[0]], ..ReplicaSet::default() };
        run(&mut World { replicas: &alone, ballots: three.ballots, ..*three });
    });
}

pub(super) fn to_operation(write: Write) -> Operation {
    Operation { write: Some(write), ..Operation::default() }
}

pub(super) fn build_stamp(last_counter: u64, now_micros: u64) -> Stamp<'static> {
    Stamp {
        last_dot: Dot::new(Actor(1), last_counter),
        clock: TokenClock::new(now_micros, Default::default(), false),
        stable_point: Hlc(0),
        must_reserve: false,
        runner: None,
    }
}

fn tick_until_effect(proposer: &mut Proposer, world: &mut World<'_>, effects: &mut Vec<Effect>) {
    while effects.is_empty() {
        world.now = proposer.next_tick().unwrap();
        proposer.tick(world, effects);
    }
}

/// Returns the step that each response, or lost link, has begun.
fn list_steps(inputs: &[(u128, Option<Reply>)]) -> Vec<&'static str> {
    with_proposer(|proposer, world| {
        let respond = |(from, response): &(u128, Option<Reply>)| {
            let mut effects = Vec::new();
            proposer.on_response(NodeId(*from), response.clone(), world, &mut effects);
            match effects.first() {
                Some(Effect::Send { request, .. }) => to_step(request).name(),
                Some(_) => "reply",
                None => "",
            }
        };
        inputs.iter().map(respond).collect()
    })
}

/// With a proposal of this cycle.
fn promise(proposal: Option<u64>) -> Option<Reply> {
    let mut promise = Promise::default();
    if let Some(cycle) = proposal.map(Cycle) {
        let object = create_object(&build_put(b"value"));
        let content = Content::Proposed { object, cycle };
        promise.register = Register { ballot: 1, key: b"key".to_vec(), content, refusals: vec![] };
    }
    Some(Reply::Promise(promise.clone()))
}

#[test]
fn read_of_all_replicas_takes_one_round_trip() {
    assert_eq!(list_steps(&[0, 1, 2].map(|from| (from, promise(None)))), ["", "", "reply"]);
}

/// What a read does after the promises of two replicas with these copies, while the third is silent.
fn read_two_copies(purpose: Purpose, copies: [Option<&[u8]>; 2], has_doubt: bool) -> &'static str {
    with_proposer(|_, world| {
        let operation = Operation { purpose, ..Operation::default() };
        let mut proposer = Proposer::new(b"key".to_vec(), operation, true, 1_000_000);
        proposer.take_turn(world, &mut Vec::new());
        let mut effects = Vec::new();
        for (from, copy) in (0..).zip(copies) {
            let copy = copy.map(<[u8]>::to_vec);
            let promise = Promise {
                copy,
                wall_micros: 5000,
                has_doubt: has_doubt && from == 1,
                ..Promise::default()
            };
            proposer.on_response(NodeId(from), Some(Reply::Promise(promise)), world, &mut effects);
        }
        tick_until_effect(&mut proposer, world, &mut effects);
        match &effects[0] {
            Effect::Send { request, .. } => to_step(request).name(),
            Effect::Reply(RequestOutcome::Decided { verdict, .. }) => {
                assert_eq!((verdict.found.as_deref(), world.now), (copies[0], 0));
                "reply"
            }
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn only_a_look_at_equal_copies_without_a_doubt_stores_nothing_without_the_third_replica() {
    let [live, expired] =
        [6, 4].map(|millis| create_object(&build_put(b"v").with_expiry(Some(Expiry(millis)))));
    let (live, expired) = (Some(&live[..]), Some(&expired[..]));
    for copies in [[live, live], [expired, expired], [None, None]] {
        assert_eq!(read_two_copies(Purpose::Look, copies, false), "reply");
        assert_eq!(read_two_copies(Purpose::Look, copies, true), "commit");
        assert_eq!(read_two_copies(Purpose::Decision, copies, false), "commit");
    }
    for copies in [[live, None], [None, live]] {
        assert_eq!(read_two_copies(Purpose::Look, copies, false), "commit");
    }
    if cfg!(debug_assertions) {
        let _watch = coronet_probe::Watch::start(Some(coronet_probe::Bug::LookPassesDoubt));
        assert_eq!(read_two_copies(Purpose::Look, [None, None], true), "reply");
    }
}

#[test]
fn old_proposal_is_dropped_once_all_replicas_have_promised() {
    let inputs = [(0, promise(Some(7))), (1, promise(None)), (2, promise(None))];
    assert_eq!(list_steps(&inputs), ["", "", "commit"]);
    if cfg!(debug_assertions) {
        let _watch = coronet_probe::Watch::start(Some(coronet_probe::Bug::OldProposalCompleted));
        assert_eq!(list_steps(&inputs[..2]), ["", "accept"]);
    }
}

#[test]
fn vote_ends_with_its_link() {
    let stored = |from| (from, Some(Reply::Stored));
    let promises = [(0, promise(Some(8))), (1, promise(None))];
    let inputs = [&promises[..], &[stored(1), (1, None), stored(0), stored(2), stored(0)]].concat();
    assert_eq!(list_steps(&inputs), ["", "accept", "", "", "accept", "", "commit"]);
}

#[test]
fn third_replica_is_asked_to_accept_only_once_another_is_late() {
    with_proposer(|proposer, world| {
        let mut effects = Vec::new();
        proposer.on_response(NodeId(0), promise(Some(8)), world, &mut effects);
        proposer.on_response(NodeId(2), promise(None), world, &mut effects);
        proposer.on_response(NodeId(0), Some(Reply::Stored), world, &mut effects);
        world.now = 10_000;
        proposer.tick(world, &mut effects);
        let asked = effects.iter().filter_map(|effect| match effect {
            Effect::Send { to, .. } => Some(to.0),
            _ => None,
        });
        assert_eq!(asked.collect::<Vec<_>>(), [0, 2, 0, 1, 2]);
    });
}

#[test]
fn outbid_round_does_not_wait_for_a_silent_replica() {
    with_proposer(|proposer, world| {
        let mut effects = Vec::new();
        proposer.on_response(NodeId(0), promise(None), world, &mut effects);
        proposer.on_response(NodeId(1), Some(Reply::Outbid(9)), world, &mut effects);
        tick_until_effect(proposer, world, &mut effects);
        assert_eq!((world.now, effects.len()), (10_000, 3));
    });
}

#[test]
fn prepare_asks_for_no_more_replicas_and_bytes_than_its_write_needs() {
    for (condition, action, min_acks, expected) in [
        (Condition::Always, Action::Put(b"v"), 0, vec![true; 2]),
        (Condition::Always, Action::Put(b"v"), 3, vec![true; 3]),
        (Condition::Always, Action::Mutate(b"m"), 0, vec![false; 2]),
        (Condition::Present, Action::Delete, 0, vec![true; 3]),
        (Condition::Absent, Action::Put(b"v"), 0, vec![false; 3]),
    ] {
        let body = ConditionalWrite::new(condition, action).encode();
        let terms = Terms { min_acks, ..Terms::default() };
        let operation = to_operation(Write { body, terms, ..Write::default() });
        let mut proposer = Proposer::new(b"k".to_vec(), operation, true, 1 << 40);
        let mut effects = Vec::new();
        with_proposer(|_, world| {
            proposer.take_turn(world, &mut effects);
            proposer.on_response(NodeId(0), promise(None), world, &mut effects);
        });
        let wants_head = |effect: &Effect| {
            let Effect::Send { request, .. } = effect else { panic!("{effect:?}") };
            matches!(to_step(request), Step::Prepare { wish: Wish { wants_head: true, .. }, .. })
        };
        assert_eq!(Vec::from_iter(effects.iter().map(wants_head)), expected, "{action:?}");
    }
}

/// A write after its first tick.
fn start_write(world: &mut World<'_>, key: u8, effects: &mut Vec<Effect>) -> Proposer {
    let body = ConditionalWrite::new(Condition::Absent, Action::Put(b"new")).encode();
    let operation = to_operation(Write { body, max_value_bytes: 1000, ..Write::default() });
    let mut proposer = Proposer::new(vec![key], operation, false, 1 << 40);
    proposer.tick(world, effects);
    proposer
}

/// A SET in a linearizable keyspace.
fn build_set() -> Operation {
    to_operation(Write {
        body: ConditionalWrite::new(Condition::Always, Action::Put(b"new")).encode(),
        max_value_bytes: 1000,
        is_plain: true,
        terms: Terms { is_linearizable: true, ..Terms::default() },
        ..Write::default()
    })
}

/// After its first prepare was sent.
fn start_set(world: &mut World<'_>) -> Proposer {
    let mut proposer = Proposer::new(vec![1], build_set(), true, 1 << 40);
    proposer.take_turn(world, &mut Vec::new());
    proposer
}

fn record_promises(world: &mut World<'_>, promise_time: u64) {
    for _ in 0..200 {
        let mut proposer = start_set(world);
        world.now += promise_time;
        proposer.on_response(NodeId(1), promise(None), world, &mut Vec::new());
    }
}

#[test]
fn narrow_prepare_waits_longer_while_all_promises_are_slow() {
    with_proposer(|_, world| {
        for (promise_time, expected_millis) in [(40_000, 159), (300_000, 400), (1000, 50)] {
            record_promises(world, promise_time);
            assert_eq!((start_set(world).next_tick().unwrap() - world.now) / 1000, expected_millis);
        }
    });
}

/// Returns what a SET in a linearizable keyspace does at each response after its promises.
fn list_effects_of_set(inputs: &[(u128, Reply)]) -> Vec<String> {
    with_proposer(|_, world| {
        let mut proposer = start_set(world);
        proposer.on_response(NodeId(0), promise(None), world, &mut Vec::new());
        let second_promise = [(1, promise(None).unwrap())];
        let describe = |effect: &Effect| match effect {
            Effect::Send { to, request } => {
                format!("{} {}", to_step(request).name(), to.0)
            }
            Effect::Reply(RequestOutcome::Decided { verdict, .. }) if verdict.written.is_some() => {
                "written".to_owned()
            }
            Effect::Done => "done".to_owned(),
            other => panic!("{other:?}"),
        };
        let respond = |(from, response): &(u128, Reply)| {
            let mut effects = Vec::new();
            proposer.on_response(NodeId(*from), Some(response.clone()), world, &mut effects);
            Vec::from_iter(effects.iter().map(describe)).join(", ")
        };
        second_promise.iter().chain(inputs).map(respond).collect()
    })
}

#[test]
fn majority_accepts_a_set_and_all_commit_it() {
    let effects = list_effects_of_set(&[0, 1, 2, 1, 0].map(|from| (from, Reply::Stored)));
    assert_eq!(
        effects,
        ["accept 0, accept 1", "", "commit 0, commit 1, commit 2", "", "written", "done"]
    );
}

#[test]
fn write_that_a_later_round_finds_applied_counts_only_the_replicas_that_have_it() {
    with_proposer(|_, world| {
        let (mut proposer, effects) = (start_set(world), &mut Vec::new());
        let stored = || Some(Reply::Stored);
        for (from, reply) in [(0, promise(None)), (1, promise(None)), (0, stored()), (1, stored())]
        {
            proposer.on_response(NodeId(from), reply, world, effects);
        }
        let Step::Store { object, .. } = last_step(effects) else { panic!("{effects:?}") };
        let copy = object.map(<[u8]>::to_vec);
        (1..3).for_each(|from| proposer.on_response(NodeId(from), None, world, effects));
        world.now = proposer.next_tick().unwrap();
        proposer.tick(world, effects);
        proposer.take_turn(world, effects);
        effects.clear();
        for (from, copy) in [(0, copy.clone()), (2, None), (1, copy)] {
            let promise = Reply::Promise(Promise { copy, ..Promise::default() });
            proposer.on_response(NodeId(from), Some(promise), world, effects);
        }
        let acks = effects.iter().find_map(|effect| match effect {
            Effect::Reply(RequestOutcome::Decided { verdict, acks })
                if verdict.written.is_some() =>
            {
                Some(acks.acknowledgments)
            }
            _ => None,
        });
        assert_eq!(acks, Some(2), "{effects:?}");
    });
}

#[test]
fn set_is_committed_nowhere_without_the_accept_of_a_majority() {
    let outbid = |from| (from, Reply::Outbid(99));
    let effects = list_effects_of_set(&[(0, Reply::Stored), outbid(1), outbid(1), outbid(2)]);
    assert_eq!(effects, ["accept 0, accept 1", "", "accept 0, accept 1, accept 2", "", ""]);
}

pub(super) fn to_step(call: &Call) -> Step<'_> {
    let Call::Step(step) = call else { panic!("{call:?} is no step") };
    step.decode()
}

fn last_step(effects: &[Effect]) -> Step<'_> {
    let Some(Effect::Send { request, .. }) = effects.last() else { panic!("{effects:?}") };
    to_step(request)
}

/// Returns the wish of the second prepare of a SET and the base of its commit, if both replicas have `old`.
fn confirm_own_copy(old: &[u8], write: impl FnOnce(&mut Write)) -> (Wish, Option<Base>) {
    with_proposer(|_, world| {
        let mut operation = build_set();
        write(operation.write.as_mut().unwrap());
        let (mut proposer, mut effects) =
            (Proposer::new(vec![1], operation, true, 1 << 40), Vec::new());
        proposer.take_turn(world, &mut effects);
        let own = Promise { copy: Some(old.to_vec()), wall_micros: 1000, ..Promise::default() };
        let other = Promise { copy: None, extent: Extent::Same, ..own.clone() };
        for (from, reply) in [
            (0, Reply::Promise(own)),
            (1, Reply::Promise(other)),
            (0, Reply::Stored),
            (1, Reply::Stored),
        ] {
            proposer.on_response(NodeId(from), Some(reply), world, &mut effects);
        }
        let steps = effects.iter().map(|effect| match effect {
            Effect::Send { request, .. } => to_step(request),
            other => panic!("{other:?}"),
        });
        match Vec::from_iter(steps)[..] {
            [_, Step::Prepare { wish, .. }, .., Step::Store { base, .. }] => (wish, base),
            ref steps => panic!("{steps:?}"),
        }
    })
}

#[test]
fn replicas_need_not_read_the_old_copy_unless_the_client_has_seen_more() {
    let change = build_put(b"old");
    let old = create_object(&change);
    let head = hash_head(Some(&old));
    let (wish, base) = confirm_own_copy(&old, |_| {});
    assert_eq!(
        (wish.known, base.map(|it| (it.head, it.sum.is_some()))),
        (Some(head), Some((head, true)))
    );

    let mut later = Vec::new();
    let seen =
        apply(Some(&old), &change, Dot::new(Actor(1), 1), Hlc(2), &mut later).unwrap().context;
    let (_, base) = confirm_own_copy(&old, |write| write.context = seen);
    assert_eq!(base.and_then(|it| it.sum), None);
}

/// The leader that the last effect asks, and whether for a write.
fn find_forward(effects: &[Effect]) -> Option<(NodeId, bool)> {
    let Effect::Send { to, request: Call::Forward(operation) } = effects.last()? else {
        return None;
    };
    Some((*to, operation.write.is_some()))
}

#[test]
fn refusal_after_a_lost_attempt_says_whether_that_may_have_been_applied() {
    use ReplicaError::{Changed, TooOld};
    let in_doubt = CoordinationError::InDoubt { acknowledgments: 0, required: 2 };
    for (is_plain, repetition, refusal, error) in [
        (true, Some(Repetition::GivenToken), Changed, in_doubt),
        (true, None, Changed, CoordinationError::Refused(Changed)),
        (true, None, TooOld, in_doubt),
        (false, None, TooOld, CoordinationError::Forgotten),
    ] {
        with_proposer(|_, world| {
            world.me = NodeId(3);
            let rules = WriteRules { if_unchanged: true, ..WriteRules::default() };
            let operation = to_operation(Write { rules, is_plain, repetition, ..Write::default() });
            let mut proposer = Proposer::new(vec![1], operation, false, 1 << 40);
            let effects = &mut Vec::new();
            proposer.tick(world, effects);
            for response in [None, Some(Reply::Refused(refusal))] {
                let (leader, _) = find_forward(effects).unwrap();
                effects.clear();
                proposer.on_response(leader, response, world, effects);
            }
            assert_eq!(effects[0], Effect::Reply(RequestOutcome::Failed(error)));
        });
    }
}

#[test]
fn slow_round_starts_again_only_if_its_core_makes_no_progress() {
    with_proposer(|proposer, world| {
        let effects = &mut Vec::new();
        world.ballots.record_progress(0);
        world.now = 600_000;
        proposer.tick(world, effects);
        assert!(effects.is_empty());
    });
    with_proposer(|proposer, world| {
        let effects = &mut Vec::new();
        world.now = 600_000;
        proposer.tick(world, effects);
        assert_eq!(effects.len(), 3);
    });
}

#[test]
fn operation_that_a_leader_refuses_at_once_is_not_sent_again() {
    with_proposer(|_, world| {
        world.me = NodeId(3);
        let effects = &mut Vec::new();
        let mut proposer = start_write(world, 1, effects);
        let (leader, _) = find_forward(&std::mem::take(effects)).unwrap();
        proposer.on_response(leader, Some(Reply::Refused(ReplicaError::Busy)), world, effects);
        assert_eq!(effects[..], [BUSY, Effect::Done]);
    });
}

#[test]
fn forwarded_operation_is_busy_after_half_of_its_time_or_if_it_comes_too_late() {
    for (arrival, refusal) in [(0, 300_000), (600_000, 600_000)] {
        with_proposer(|_, world| {
            let mut proposer = Proposer::new(b"key".to_vec(), Operation::default(), true, 600_000);
            let mut effects = Vec::new();
            while let Some(next) = proposer.next_tick() {
                world.now = next.max(arrival);
                proposer.tick(world, &mut effects);
            }
            assert_eq!((world.now, &effects[0]), (refusal, &BUSY));
        });
    }
}

#[test]
fn end_of_the_wait_refuses_only_an_operation_that_is_queued() {
    with_proposer(|running, world| {
        let effects = &mut Vec::new();
        assert!(!running.end_wait());
        running.tick(world, effects);
        let mut queued = Proposer::new(b"key".to_vec(), Operation::default(), true, 10_000_000);
        queued.tick(world, effects);
        assert_eq!((queued.next_tick(), effects.len()), (Some(5_000_000), 0));
        assert!(queued.end_wait());
        queued.tick(world, effects);
        assert_eq!(effects[..], [BUSY, Effect::Done]);
    });
}

fn outbid(proposer: &mut Proposer, world: &mut World<'_>, effects: &mut Vec<Effect>) {
    for from in [1, 2].map(NodeId) {
        proposer.on_response(from, Some(Reply::Outbid(999)), world, effects);
    }
}

#[test]
fn silent_leader_is_passed_later_only_behind_large_rounds_and_for_a_bounded_time() {
    for (bytes, expected_millis) in [(60_000, 1000), (4_000_000, 4200)] {
        with_proposer(|_, world| {
            world.me = NodeId(9);
            let (mut proposer, mut effects) = (start_write(world, 1, &mut Vec::new()), Vec::new());
            while effects.is_empty() {
                world.now = proposer.next_tick().unwrap();
                let other =
                    Reply::Promise(Promise { copy: Some(vec![0; bytes]), ..Promise::default() });
                world.me = NodeId(0);
                start_set(world).on_response(NodeId(1), Some(other), world, &mut Vec::new());
                world.me = NodeId(9);
                proposer.tick(world, &mut effects);
            }
            assert_eq!(world.now / 1000, expected_millis);
        });
    }
}

#[test]
fn silent_leader_is_not_passed_while_operations_wait_for_large_rounds() {
    with_proposer(|_, world| {
        world.me = NodeId(9);
        let (mut proposer, mut effects) = (start_write(world, 1, &mut Vec::new()), Vec::new());
        while effects.is_empty() {
            world.now = proposer.next_tick().unwrap();
            world.ballots.record_backlog(world.now.min(5_000_000));
            proposer.tick(world, &mut effects);
        }
        assert_eq!(world.now / 1000, 8200);
    });
}

#[test]
fn silent_leader_is_passed_later_behind_large_forwarded_writes_unless_it_is_suspected() {
    for (bytes, is_alive, expected_millis) in
        [(30_000, true, 1000), (40_000, true, 3000), (40_000, false, 1000)]
    {
        with_proposer(|_, world| {
            world.me = NodeId(9);
            for _ in 0..256 {
                let operation = to_operation(Write { body: vec![0; bytes], ..Write::default() });
                Proposer::new(vec![1], operation, false, 1 << 40).tick(world, &mut Vec::new());
            }
            let (mut proposer, mut effects) = (start_write(world, 1, &mut Vec::new()), Vec::new());
            assert!(!world.ballots.is_advancing(world.now));
            let leader = find_leader(&[1], (0..3).map(NodeId));
            let mut replicas = world.replicas.clone();
            replicas
                .replicas
                .iter_mut()
                .for_each(|it| it.alive = is_alive || Some(it.node) != leader);
            let world = &mut World { replicas: &replicas, ballots: world.ballots, ..*world };
            tick_until_effect(&mut proposer, world, &mut effects);
            assert_eq!(world.now / 1000, expected_millis);
        });
    }
}

#[test]
fn only_replica_that_is_busy_gets_a_round_again_only_in_the_first_half_of_the_time() {
    for (now, is_refused) in [(1 << 38, false), (1 << 39, true)] {
        with_one_replica(|world| {
            let (mut proposer, mut effects) = (start_write(world, 1, &mut Vec::new()), Vec::new());
            proposer.take_turn(world, &mut Vec::new());
            world.now = now;
            let refusal = Reply::Refused(ReplicaError::Busy);
            proposer.on_response(world.me, Some(refusal), world, &mut effects);
            assert_eq!(effects.first() == Some(&BUSY), is_refused);
        });
    }
}
