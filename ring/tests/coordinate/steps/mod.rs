//! Second steps, touches and pinned tokens, on the copies of one key.

mod ancestors;
mod reservations;
mod retries;
mod token_ages;
mod twins;

use coronet_ring::causality::merge::merge_all;
use coronet_ring::causality::repetition::Repetition;
use coronet_ring::causality::second_step::{FirstStep, SecondStep};
use coronet_ring::causality::token_clock::{ClockId, TokenClock};
use coronet_ring::causality::touch;
use coronet_ring::causality::update::{
    AppliedChange, Attempt, Change, ChangeError, WriteKind, apply,
};
use coronet_ring::leaves::compute_digest;
use coronet_ring::rpc::Note;
use coronet_ring::{Actor, Conflicts, Dot, Expiry, Hlc, ObjectRef, Token, select_visible};

use crate::rng::Rng;

/// Microseconds.
const NOW: u64 = 1_000_000_000;

#[derive(Clone)]
struct Replica {
    last_dot: Dot,
    stored: Option<Vec<u8>>,
    clock: u64,
    /// By `clock`.
    started_at: u64,
}

fn start_replicas() -> [Replica; 3] {
    [1, 2, 3].map(|n| Replica {
        last_dot: Dot { actor: Actor(n), counter: 0 },
        stored: None,
        clock: NOW,
        started_at: 0,
    })
}

/// The token is the value, too.
fn build_blind(token: &Token) -> Change<'_> {
    Change { value: Some(token), token: Some(token), ..Change::default().with_replace(true) }
}

impl Replica {
    fn write(
        &mut self,
        change: &Change<'_>,
        repetition: Option<Repetition>,
    ) -> Result<AppliedChange, ChangeError> {
        let (stored, mut object) = (self.stored.as_deref(), Vec::new());
        self.clock += 1;
        let applied =
            apply(stored, change, self.last_dot, Hlc::from_micros(self.clock), &mut object)?;
        if let Some(repetition) = repetition {
            let uptime = self.clock - self.started_at;
            let reading = ClockId::new(self.started_at, self.last_dot.actor).read(uptime);
            let now = TokenClock::new(self.clock, reading, uptime < 60_000_000);
            repetition.guard_write(stored, (change, &applied), now, &mut object)?;
        }
        self.stored = Some(object);
        Ok(applied)
    }

    fn put(&mut self, value: u8) {
        self.write(&build_blind(&[value; 16]), None).unwrap();
    }

    fn touch(&mut self, read: &Replica, expiry: Expiry) -> Result<(), ChangeError> {
        let context = Some(&read.object().context());
        let change = Change {
            kind: WriteKind::Mutation,
            context,
            ..Change::default().with_expiry(Some(expiry))
        };
        let mut object = Vec::new();
        touch::apply(self.stored.as_deref(), &change, self.last_dot, self.clock, &mut object)?;
        self.stored = Some(object);
        Ok(())
    }

    /// The first step of a blind write of 2, and the copy that it leaves.
    fn start_blind(&mut self, token: Option<&'static Token>) -> (FirstStep<'static>, Replica) {
        let change = Change { token, ..build_blind(&[2; 16]) };
        let first = FirstStep::describe(&change, &self.write(&change, None).unwrap()).unwrap();
        (first, self.clone())
    }

    fn replace(&mut self, read: &Replica, value: u8) {
        let context = Some(&read.object().context());
        self.write(&Change { context, ..build_blind(&[value; 16]).with_replace(false) }, None)
            .unwrap();
    }

    fn take_second_step(&mut self, first: FirstStep<'_>, copies: [&Replica; 2]) {
        copies.iter().for_each(|copy| self.merge(copy));
        let step = SecondStep::new(first, &copies.map(Replica::bytes), self.clock).unwrap();
        let mut object = Vec::new();
        step.apply(self.bytes(), self.last_dot, &mut object).unwrap();
        self.stored = Some(object);
    }

    fn merge(&mut self, other: &Replica) {
        self.stored =
            merge_all(self.stored.iter().chain(&other.stored).map(Vec::as_slice)).unwrap();
    }

    fn bytes(&self) -> &[u8] {
        self.stored.as_deref().unwrap()
    }

    fn object(&self) -> ObjectRef<'_> {
        ObjectRef::decode(self.bytes()).unwrap()
    }

    fn read(&self, conflicts: Conflicts) -> Vec<u8> {
        select_visible(&self.object(), conflicts, self.clock / 1000).map(|it| it.value[0]).collect()
    }
}

/// A blind write with W = 2: the state of its issuer and of the other replica after each message.
struct Flight<'a> {
    nodes: [usize; 2],
    first: Option<FirstStep<'a>>,
    states: Vec<Replica>,
    acknowledged_before: Vec<u8>,
}

/// Runs 5 writes in a random interleaving; `check` gets each quorum's values and the superseded ones.
fn interleave_writes(seed: u64, skew: usize, check: impl Fn(&[u8], &[u8])) {
    let mut rng = Rng(seed);
    let mut replicas = start_replicas();
    replicas.iter_mut().for_each(|replica| replica.clock += rng.draw_below(skew) as u64);
    let tokens = [0, 1, 2, 3, 4].map(|value| [value; 16]);
    let mut flights = tokens.map(|_| {
        let issuer = rng.draw_below(3);
        let nodes = [issuer, (issuer + 1 + rng.draw_below(2)) % 3];
        Flight { nodes, first: None, states: Vec::new(), acknowledged_before: Vec::new() }
    });
    let (mut acknowledged, mut superseded, mut at) = (Vec::new(), Vec::new(), 0);
    while acknowledged.len() < tokens.len() {
        replicas.iter_mut().for_each(|replica| replica.clock += 10);
        at = if rng.is_hit(50) { at } else { rng.draw_below(tokens.len()) };
        let flight = &mut flights[at];
        let replica = &mut replicas[flight.nodes[flight.states.len() % 2]];
        match &flight.states[..] {
            [] => {
                let change = build_blind(&tokens[at]);
                flight.first = FirstStep::describe(&change, &replica.write(&change, None).unwrap());
                flight.acknowledged_before.clone_from(&acknowledged);
            }
            [applied] | [_, _, applied] => replica.merge(applied),
            [applied, report] => replica.take_second_step(flight.first.unwrap(), [applied, report]),
            _ => continue,
        }
        flight.states.push(replica.clone());
        if flight.states.len() == 4 {
            acknowledged.push(tokens[at][0]);
            superseded.extend(&flight.acknowledged_before);
        }
        for node in (0..3).filter(|_| !acknowledged.is_empty()) {
            let mut quorum = replicas[node].clone();
            quorum.merge(&replicas[(node + 1) % 3]);
            check(&quorum.read(Conflicts::Siblings), &superseded);
        }
    }
}

#[test]
fn blind_writes_supersede_earlier_ones_and_leave_a_value_in_any_interleaving() {
    for (seed, skew) in (0..5000).zip([1, 1_000_000].into_iter().cycle()) {
        interleave_writes(seed, skew, |values, superseded| {
            assert!(!values.is_empty(), "seed {seed}");
            assert!(!values.iter().any(|value| superseded.contains(value)), "seed {seed}");
        });
    }
}

#[test]
fn second_step_does_not_undo_the_deletion_of_its_write() {
    let [mut a, mut b, _] = start_replicas();
    b.put(1);
    let (first, applied) = a.start_blind(Some(&[2; 16]));
    b.merge(&applied);
    a.write(&Change::default(), None).unwrap();
    a.take_second_step(first, [&applied, &b]);
    assert!(a.object().is_deleted());
}

#[test]
fn second_step_lets_no_successor_of_its_write_win_over_a_newer_write() {
    for successor_is_local in [true, false] {
        let [mut a, mut b, mut c] = start_replicas();
        let change = build_blind(&[1; 16]);
        let first = FirstStep::describe(&change, &a.write(&change, None).unwrap()).unwrap();
        let applied = a.clone();
        c.merge(&applied);
        if successor_is_local { &mut a } else { &mut c }.put(2);
        b.clock += 100;
        b.write(&Change::default(), None).unwrap();
        b.merge(&applied);
        // Stands for the report of the third replica.
        a.merge(&c);
        a.take_second_step(first, [&applied, &b]);
        assert_eq!(a.read(Conflicts::LastWriteWins), [1]);
    }
}

#[test]
fn touch_loses_against_a_concurrent_write_or_deletion() {
    for change in [Change::default(), build_blind(&[2; 16])] {
        let [mut a, mut b, _] = start_replicas();
        a.put(1);
        b.merge(&a);
        a.clock += 5_000_000;
        a.touch(&b, Expiry(NOW)).unwrap();
        b.write(&change, None).unwrap();
        a.merge(&b);
        for conflicts in [Conflicts::Siblings, Conflicts::LastWriteWins] {
            assert_eq!(a.read(conflicts), Vec::from_iter(change.value.map(|_| 2)));
        }
    }
}

#[test]
fn later_touch_wins_and_changes_the_digest() {
    let [mut a, mut b, mut c] = start_replicas();
    a.put(1);
    for expiry in [Expiry(NOW), Expiry(2 * NOW), Expiry(NOW / 2), Expiry::NEVER] {
        assert_eq!(c.touch(&a, expiry), Err(ChangeError::Changed));
        c.merge(&a);
        b.merge(&a);
        b.touch(&a, expiry).unwrap();
        assert_ne!(
            compute_digest(0, a.bytes(), NOW / 1000),
            compute_digest(0, b.bytes(), NOW / 1000)
        );
        a.merge(&b);
        assert_eq!(a.bytes(), b.bytes());
        assert_eq!(Vec::from_iter(a.object().values().map(|value| value.expiry)), [expiry]);
        // A replica may still have the lasting value.
        assert_eq!((a.object().len(), a.object().expiry()), (2, Expiry::NEVER));
    }
}

#[test]
fn pinned_token_is_recognized_and_hides_its_twin_after_many_writes() {
    for repetition in [Repetition::Failover, Repetition::Retry, Repetition::GivenToken] {
        let [mut a, mut cut_off, _] = start_replicas();
        cut_off.put(1);
        a.write(&build_blind(&[1; 16]), Some(repetition)).unwrap();
        for value in 2..100 {
            a.clock += 60_000_000;
            let context = Some(&a.object().context());
            a.write(&Change { context, ..build_blind(&[value; 16]) }, None).unwrap();
        }
        a.put(1);
        a.merge(&cut_off);
        assert_eq!(a.read(Conflicts::Siblings), [99]);
    }
}

#[test]
fn twin_is_hidden_although_the_next_issuer_had_neither_attempt() {
    let [mut a, mut b, mut c] = start_replicas();
    a.put(1);
    let written = b.write(&build_blind(&[1; 16]), Some(Repetition::Retry)).unwrap();
    c.write(&Change { context: Some(&written.context), ..Change::default() }, None).unwrap();
    b.merge(&c);
    a.merge(&b);
    assert!(a.object().is_deleted());
}

#[test]
fn retry_whose_token_may_be_forgotten_is_refused() {
    let [mut a, ..] = start_replicas();
    (1..10).for_each(|value| a.put(value));
    let attempt = Some(Attempt { first: NOW, now: a.clock, stable_point: 0 });
    let retry = Change { attempt, ..build_blind(&[1; 16]) };
    assert_eq!(a.write(&retry, Some(Repetition::Retry)), Err(ChangeError::TooOld));
}

#[test]
fn preface_and_pinned_token_have_fixed_bytes() {
    let [mut a, ..] = start_replicas();
    let change = build_blind(&[1; 16]);
    let applied = a.write(&change, Some(Repetition::Retry)).unwrap();
    let [one, hlc, first] = [1, applied.hlc.0, NOW + 1].map(u64::to_le_bytes);
    let hash = xxhash_rust::xxh3::xxh3_64(&[1; 16]).to_le_bytes();
    let pinned = [&[4, 25, 0, 0, 0][..], &[0; 8], &hash, &hlc, &[0]].concat();
    let readings = [&[9, 16, 0, 0, 0, 1, 0][..], &one, &[0, 0], &4600_u32.to_le_bytes()].concat();
    assert!(a.bytes().ends_with(&[pinned, readings].concat()));
    let mut written = Vec::new();
    Note::after_first_step(FirstStep::describe(&change, &applied).unwrap()).write(&mut written);
    assert_eq!(written, [&[255, 4][..], &one, &one, &hlc, &first, &[0; 4]].concat());
}

#[test]
fn context_from_between_the_steps_of_a_write_without_token_supersedes_its_twin() {
    let [mut issuer, mut other, _] = start_replicas();
    other.put(1);
    let (first, between) = issuer.start_blind(None);
    other.merge(&between);
    issuer.take_second_step(first, [&between, &other]);
    assert_eq!(issuer.read(Conflicts::Siblings), [2]);
    issuer.replace(&between, 3);
    assert_eq!(issuer.read(Conflicts::Siblings), [3]);
}

#[test]
fn context_from_between_the_steps_supersedes_the_twin_after_the_first_dot_is_gone() {
    for token in [None, Some(&[2; 16])] {
        let [mut issuer, mut other, mut deleter] = start_replicas();
        other.put(1);
        let (first, between) = issuer.start_blind(token);
        other.merge(&between);
        deleter.merge(&between);
        deleter.write(&Change::default(), None).unwrap();
        issuer.take_second_step(first, [&between, &other]);
        issuer.merge(&deleter);
        issuer.replace(&between, 3);
        assert_eq!(issuer.read(Conflicts::Siblings), [3]);
    }
}

#[test]
fn twin_of_a_write_that_a_concurrent_one_has_replaced_is_hidden_after_a_later_one() {
    for has_context in [false, true] {
        let [mut a, mut cut_off, _] = start_replicas();
        cut_off.put(1);
        a.write(&build_blind(&[1; 16]), Some(Repetition::Failover)).unwrap();
        a.put(2);
        let seen = a.object().context();
        let attempt = Some(Attempt { first: a.clock + 1, now: a.clock + 1, stable_point: 0 });
        let context = has_context.then_some(&seen);
        let later = Change { context, attempt, ..build_blind(&[3; 16]).with_replace(!has_context) };
        a.write(&later, None).unwrap();
        a.merge(&cut_off);
        assert_eq!(a.read(Conflicts::Siblings), [3]);
    }
}

/// Transfers and rebuilds skip an object whose digest is 0.
#[test]
fn expired_object_has_a_digest_while_it_guards_against_older_writes() {
    let expiring = build_blind(&[2; 16]).with_expiry(Some(Expiry(NOW / 1000 + 1)));
    let [mut plain, mut pinned, mut replacing] = start_replicas();
    plain.write(&expiring, None).unwrap();
    let mut given = pinned.clone();
    given.write(&expiring, Some(Repetition::GivenToken)).unwrap();
    pinned.write(&expiring, Some(Repetition::Retry)).unwrap();
    replacing.put(1);
    replacing.write(&expiring, None).unwrap();
    let is_listed = |millis| {
        [&plain, &pinned, &replacing, &given]
            .map(|it| compute_digest(0, it.bytes(), NOW / 1000 + millis) != 0)
    };
    assert_eq!(is_listed(60_000), [false, true, true, true]);
    assert_eq!(is_listed(80_000), [false, false, true, true]);
}

#[test]
fn link_of_a_twin_has_fixed_bytes_and_ends_with_it() {
    let [mut issuer, mut other, _] = start_replicas();
    other.put(1);
    let (first, between) = issuer.start_blind(Some(&[2; 16]));
    other.merge(&between);
    issuer.take_second_step(first, [&between, &other]);
    other.merge(&issuer);
    let link = [&[6, 32, 0, 0, 0], [1, 2, 1, 1].map(u64::to_le_bytes).as_flattened()].concat();
    assert!(other.bytes().ends_with(&link));
    other.put(3);
    issuer.merge(&other);
    assert!(!issuer.bytes().ends_with(&link));
}
