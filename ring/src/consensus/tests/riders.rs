//! Rounds that several operations share.

use super::*;

fn queue_write(world: &mut World<'_>, request: &ConditionalWrite<'_>, token: u8) -> Proposer {
    queue_attempt(world, request, token, None)
}

fn queue_attempt(
    world: &mut World<'_>,
    request: &ConditionalWrite<'_>,
    token: u8,
    repetition: Option<Repetition>,
) -> Proposer {
    let operation = to_operation(Write {
        body: request.encode(),
        token: [token; 16],
        repetition,
        first_attempt: 1,
        max_value_bytes: 1 << 20,
        terms: Terms { can_share: true, ..Terms::default() },
        ..Write::default()
    });
    let mut proposer = Proposer::new(b"key".to_vec(), operation, true, 1 << 40);
    proposer.tick(world, &mut Vec::new());
    proposer
}

/// Runs a round of three swaps, of which two ride, up to its accept. Returns the proposal.
fn propose_with_riders(world: &mut World<'_>) -> (Proposer, Register) {
    let [mut holder, mut riders @ ..] = [1, 2, 3].map(|number| {
        let value = [number];
        let mut swap = ConditionalWrite::new(Condition::Always, Action::Put(&value));
        swap.returns_previous = true;
        queue_write(world, &swap, number)
    });
    assert!(riders.iter_mut().zip(1..).all(|(rider, id)| holder.take_rider(id, rider, 0)));
    let effects = &mut Vec::new();
    holder.take_turn(world, effects);
    (0..2).for_each(|it| holder.on_response(NodeId(it), promise(None), world, effects));
    let Step::Store { register, .. } = last_step(effects) else { panic!("{effects:?}") };
    (holder, register.to_register())
}

/// The check must hold, but not with the bug.
fn check_trap(bug: coronet_probe::Bug, holds: impl Fn(&mut World<'_>) -> bool) {
    assert!(with_proposer(|_, world| holds(world)));
    if cfg!(debug_assertions) {
        let _watch = coronet_probe::Watch::start(Some(bug));
        assert!(!with_proposer(|_, world| holds(world)), "{bug}");
    }
}

#[test]
fn next_round_gives_all_riders_the_results_of_the_proposal_that_it_finds() {
    check_trap(coronet_probe::Bug::SharedProposalMissed, |world| {
        let (mut holder, register) = propose_with_riders(world);
        let effects = &mut Vec::new();
        holder.take_turn(world, effects);
        let found = Reply::Promise(Promise { register, ..Promise::default() });
        (0..2).for_each(|it| holder.on_response(NodeId(it), Some(found.clone()), world, effects));
        for from in [0, 1, 0, 1] {
            holder.on_response(NodeId(from), Some(Reply::Stored), world, effects);
        }
        let previous = holder.take_fates().0.into_iter().map(|(_, fate)| match fate {
            Fate::Decided(Ok(Verdict { written: Some(_), found: Some(object), .. }), _) => {
                Some(crate::ObjectRef::decode(&object).unwrap().values().next()?.value[0])
            }
            _ => None,
        });
        previous.eq([Some(1), Some(2)])
    });
}

#[test]
fn riders_are_in_doubt_once_their_writes_are_proposed() {
    check_trap(coronet_probe::Bug::RiderNotInDoubt, |world| {
        let (mut holder, _) = propose_with_riders(world);
        world.now = 1 << 40;
        holder.tick(world, &mut Vec::new());
        matches!(holder.take_fates().0[..], [(1, Fate::InDoubt), (2, Fate::InDoubt)])
    });
}

#[test]
fn pause_for_a_rival_leaves_time_for_the_rider_with_the_first_deadline() {
    for (rider_deadline, pause) in [(10_000_000, 400_000), (1_000_000, 150_000)] {
        with_proposer(|_, world| {
            let effects = &mut Vec::new();
            let [mut holder, mut rider] = [10_000_000, rider_deadline].map(|deadline| {
                let mut read = Proposer::new(b"key".to_vec(), Operation::default(), true, deadline);
                read.tick(world, effects);
                read
            });
            assert!(holder.take_rider(1, &mut rider, 0));
            holder.take_turn(world, effects);
            for from in [0, 1].map(NodeId) {
                holder.on_response(from, promise(Some(8)), world, effects);
            }
            world.now = 400_000;
            // The first refusal makes the round ask all replicas.
            holder.on_response(NodeId(0), Some(Reply::Outbid(999)), world, effects);
            outbid(&mut holder, world, effects);
            assert_eq!(holder.next_tick(), Some(world.now + pause));
        });
    }
}

/// Offers a round 200 such writes, and starts it.
fn start_crowd(
    world: &mut World<'_>,
    request: &ConditionalWrite<'_>,
    repetition: Option<Repetition>,
    effects: &mut Vec<Effect>,
) -> Proposer {
    let mut proposers = (0..200).map(|number| queue_attempt(world, request, number, repetition));
    let mut holder = proposers.next().unwrap();
    for (mut rider, id) in proposers.zip(1..) {
        holder.take_rider(id, &mut rider, 0);
    }
    holder.take_turn(world, effects);
    holder
}

#[test]
fn round_takes_large_writes_by_the_bytes_that_it_copies() {
    let value = vec![7; 64 << 10];
    let store = |expiry| Some(create_object(&build_put(&value).with_expiry(expiry)));
    for (condition, returns_previous, repetition, copy, expected) in [
        (Condition::Always, false, None, None, 200),
        (Condition::Always, false, Some(Repetition::Retry), None, 102),
        (Condition::Always, true, None, None, 4),
        (Condition::Present, false, None, store(None), 200),
        (Condition::Present, false, None, store(Some(crate::Expiry(1))), 8),
        (Condition::Absent, false, None, None, 4),
    ] {
        with_proposer(|_, world| {
            let mut put = ConditionalWrite::new(condition, Action::Put(&value));
            put.returns_previous = returns_previous;
            let effects = &mut Vec::new();
            let mut holder = start_crowd(world, &put, repetition, effects);
            for from in 0..3 {
                let promise =
                    Promise { copy: copy.clone(), wall_micros: 2000, ..Promise::default() };
                holder.on_response(NodeId(from), Some(Reply::Promise(promise)), world, effects);
            }
            for from in [0, 1, 0, 1] {
                holder.on_response(NodeId(from), Some(Reply::Stored), world, effects);
            }
            let (fates, _) = holder.take_fates();
            // A key remembers only a few retries, and refuses the others as too old.
            let is_served = |result: &Result<_, _>| result.is_ok() || repetition.is_some();
            let decided =
                fates.iter().filter(|(_, it)| matches!(it, Fate::Decided(it, _) if is_served(it)));
            assert_eq!(1 + decided.count(), expected, "{condition:?}");
        });
    }
}

#[test]
fn rider_without_a_result_is_busy_after_half_of_its_time() {
    for (now, is_refused) in [(1 << 38, false), (1 << 39, true)] {
        with_proposer(|_, world| {
            let put = ConditionalWrite::new(Condition::Always, Action::Put(b"new"));
            let [mut holder, mut rider] = [1, 2].map(|token| queue_write(world, &put, token));
            assert!(holder.take_rider(1, &mut rider, 0));
            world.now = now;
            let mut effects = Vec::new();
            rider.end_ride(Fate::Undecided, world, &mut effects);
            assert_eq!(effects.first() == Some(&BUSY), is_refused);
            assert_eq!(rider.is_queued(), !is_refused);
        });
    }
}

#[test]
fn only_replica_gets_8_mib_of_overwrites_and_only_those_can_be_in_doubt() {
    with_one_replica(|world| {
        let (value, effects) = (vec![7; 1_000_000], &mut Vec::new());
        let put = ConditionalWrite::new(Condition::Always, Action::Put(&value));
        let mut holder = start_crowd(world, &put, None, effects);
        let Some(Effect::Send { request: Call::Decide(round), .. }) = effects.last() else {
            panic!("no round")
        };
        assert_eq!(round.operations.len(), 8);
        holder.on_response(world.me, None, world, effects);
        let (fates, _) = holder.take_fates();
        let (sent, unsent) = fates.split_at(7);
        assert!(sent.iter().all(|(_, it)| matches!(it, Fate::InDoubt)));
        assert_eq!(unsent.iter().filter(|(_, it)| matches!(it, Fate::Undecided)).count(), 192);
    });
}
