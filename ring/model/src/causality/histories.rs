//! Random histories of one key, checked against a model.
//!
//! The model has plain sets of writes: those that each replica and each client has seen, and those
//! that the author of each write had seen. A value must survive exactly if no author had seen it,
//! however often its write was repeated, and through which replicas.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::context::CausalContext;
use super::dot::Dot;
use super::hlc::Hlc;
use super::merge::{MergeOutcome, merge, merge_all};
use super::object::{Object, ObjectRef, Token};
use super::update::{Attempt, Change, apply};
use crate::causality::rules::WriteRules;
use crate::ids::Actor;

const REPLICAS: usize = 4;
const CLIENTS: usize = 3;

/// Writes, each identified by its `Write::number`.
type WriteSet = BTreeSet<u64>;

#[derive(Debug, Clone)]
enum Step {
    Read {
        client: usize,
        replica: usize,
    },
    Put {
        client: usize,
        replica: usize,
    },
    Delete {
        client: usize,
        replica: usize,
    },
    BlindPut {
        replica: usize,
    },
    Replace {
        replica: usize,
    },
    /// Sends one of the last 4 writes again.
    Repeat {
        back: usize,
        replica: usize,
    },
    Sync {
        from: usize,
        to: usize,
    },
    Pause {
        seconds: u64,
    },
}

fn generate_step() -> impl Strategy<Value = Step> {
    let c = 0..CLIENTS;
    let r = 0..REPLICAS;
    prop_oneof![
        3 => (c.clone(), r.clone()).prop_map(|(client, replica)| Step::Read { client, replica }),
        6 => (c.clone(), r.clone()).prop_map(|(client, replica)| Step::Put { client, replica }),
        1 => (c, r.clone()).prop_map(|(client, replica)| Step::Delete { client, replica }),
        2 => r.clone().prop_map(|replica| Step::BlindPut { replica }),
        4 => (0..4_usize, r.clone()).prop_map(|(back, replica)| Step::Repeat { back, replica }),
        4 => (r.clone(), r).prop_map(|(from, to)| Step::Sync { from, to }),
    ]
}

/// Like [`generate_step`], plus writes that replace siblings their client has not seen.
fn generate_replacing_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        9 => generate_step(),
        1 => (0..REPLICAS).prop_map(|replica| Step::Replace { replica }),
    ]
}

/// Mostly replacing and repeated writes, so that writes often replace each other in circles.
fn generate_contested_step() -> impl Strategy<Value = Step> {
    let r = 0..REPLICAS;
    prop_oneof![
        2 => r.clone().prop_map(|replica| Step::Replace { replica }),
        1 => (0..CLIENTS, r.clone()).prop_map(|(client, replica)| Step::Put { client, replica }),
        1 => (0..CLIENTS, r.clone()).prop_map(|(client, replica)| Step::Read { client, replica }),
        6 => (0..4_usize, r.clone()).prop_map(|(back, replica)| Step::Repeat { back, replica }),
        3 => (r.clone(), r).prop_map(|(from, to)| Step::Sync { from, to }),
    ]
}

/// Like [`generate_replacing_step`], plus pauses after which tokens are forgotten.
fn generate_slow_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        9 => generate_replacing_step(),
        1 => (1..90_u64).prop_map(|seconds| Step::Pause { seconds }),
    ]
}

/// A write as its client sends it.
#[derive(Debug, Clone)]
struct Write {
    number: u64,
    context: Option<CausalContext>,
    /// Writes that the client had seen before this one.
    past: WriteSet,
    delete: bool,
    replace: bool,
    sent_at: u64,
}

#[derive(Default)]
struct World {
    stored: [Option<Vec<u8>>; REPLICAS],
    replica_seen: [WriteSet; REPLICAS],
    clients: [(CausalContext, WriteSet); CLIENTS],
    writes: BTreeMap<u64, Write>,
    issued: u64,
    /// Simulated time in microseconds.
    now: u64,
}

impl World {
    fn from_steps(steps: &[Step]) -> World {
        let mut world = World::default();
        steps.iter().for_each(|step| world.run_step(step));
        world
    }

    fn run_step(&mut self, step: &Step) {
        self.now += 1000;
        match *step {
            Step::Read { client, replica } => {
                let Some(stored) = &self.stored[replica] else { return };
                let context = ObjectRef::decode(stored).unwrap().context();
                self.clients[client] = (context, self.replica_seen[replica].clone());
            }
            Step::Put { client, replica } => self.issue_write(Some(client), replica, false, false),
            Step::Delete { client, replica } => {
                self.issue_write(Some(client), replica, true, false)
            }
            Step::BlindPut { replica } => self.issue_write(None, replica, false, false),
            Step::Replace { replica } => self.issue_write(None, replica, false, true),
            Step::Repeat { back, replica } => {
                let write = self.writes.values().rev().nth(back).cloned();
                write.map(|write| self.send_write(&write, replica));
            }
            Step::Sync { from, to } => self.sync_copy(from, to),
            Step::Pause { seconds } => self.now += seconds * 1_000_000,
        }
    }

    fn issue_write(&mut self, client: Option<usize>, replica: usize, delete: bool, replace: bool) {
        let (context, past) = match client {
            Some(client) => self.clients[client].clone(),
            None => Default::default(),
        };
        let number = self.writes.len() as u64 + 1;
        let context = client.is_some().then_some(context);
        let write = Write { number, context, past, delete, replace, sent_at: self.now };
        let Some((context, is_alone)) = self.send_write(&write, replica) else { return };
        if let Some(client) = client {
            let mut seen = write.past;
            seen.insert(number);
            let seen = if is_alone { self.replica_seen[replica].clone() } else { seen };
            self.clients[client] = (context, seen);
        }
    }

    /// Returns the client's next context and whether the write left no other sibling. `None`: the
    /// replica refused the write.
    fn send_write(&mut self, write: &Write, replica: usize) -> Option<(CausalContext, bool)> {
        // All keys of a replica share its counter, so the counters of one key have gaps.
        self.issued += 3;
        let me = Dot::new(Actor(replica as u64), self.issued);
        let value = write.number.to_le_bytes();
        let token = to_token(write.number);
        let change = Change {
            kind: Default::default(),
            value: (!write.delete).then_some(&value[..]),
            context: write.context.as_ref(),
            token: Some(&token),
            attempt: Some(Attempt { first: write.sent_at, now: self.now, stable_point: 0 }),
            ttl: None,
            rules: WriteRules { replace: write.replace, expiry: None, if_unchanged: false },
        };
        let stored = self.stored[replica].as_deref();
        let now = Hlc::from_micros(self.now);
        let mut bytes = Vec::new();
        let applied = apply(stored, &change, me, now, &mut bytes).ok()?;
        if !applied.is_retry {
            let known = self.writes.entry(write.number).or_insert_with(|| write.clone());
            if write.replace {
                known.past.extend(&self.replica_seen[replica]);
            }
            self.replica_seen[replica].extend(&known.past);
            self.replica_seen[replica].insert(write.number);
        }
        self.stored[replica] = Some(bytes);
        Some((applied.context, applied.siblings == 1))
    }

    fn sync_copy(&mut self, from: usize, to: usize) {
        let Some(incoming) = self.stored[from].clone() else { return };
        let mut bytes = Vec::new();
        match merge(self.stored[to].as_deref(), &incoming, &mut bytes).unwrap() {
            MergeOutcome::Unchanged => {}
            MergeOutcome::Replaced | MergeOutcome::Combined => self.stored[to] = Some(bytes),
        }
        let seen = self.replica_seen[from].clone();
        self.replica_seen[to].extend(seen);
    }

    fn copies(&self) -> Vec<&[u8]> {
        self.stored.iter().flatten().map(Vec::as_slice).collect()
    }

    /// Whether the merge of all copies stays within the limit on superseded tokens.
    fn has_all_tokens(&self) -> bool {
        let all = merge_all(self.copies()).unwrap();
        all.is_none_or(|all| {
            ObjectRef::decode(&all).unwrap().superseded().forgotten() == Hlc::default()
        })
    }

    /// The values that no write's author had seen.
    fn predict_values(&self) -> Vec<Token> {
        let seen: WriteSet = self.writes.values().flat_map(|write| &write.past).copied().collect();
        let values = self.writes.values().filter(|write| !write.delete);
        values.map(|write| write.number).filter(|n| !seen.contains(n)).map(to_token).collect()
    }
}

fn to_token(number: u64) -> Token {
    u128::from(number).to_be_bytes()
}

/// The tokens of the values, each once.
fn collect_value_tokens(bytes: &[u8]) -> Vec<Token> {
    let object = ObjectRef::decode(bytes).unwrap();
    let tokens: BTreeSet<Token> = object.values().map(|sibling| *sibling.token.unwrap()).collect();
    tokens.into_iter().collect()
}

proptest! {
    #[test]
    fn siblings_are_exactly_the_writes_not_superseded(
        mut steps in prop::collection::vec(generate_step(), 1..60),
    ) {
        steps.retain(|step| !matches!(step, Step::Repeat { .. }));
        let world = World::from_steps(&steps);
        if let Some(all) = merge_all(world.copies()).unwrap() {
            prop_assert_eq!(collect_value_tokens(&all), world.predict_values());
        }
    }

    /// The token of a repeated write is known only where the write was superseded, so an old value
    /// may return, but no value is lost.
    #[test]
    fn repeated_writes_lose_no_value(steps in prop::collection::vec(generate_slow_step(), 1..60)) {
        let world = World::from_steps(&steps);
        if let Some(all) = merge_all(world.copies()).unwrap() {
            let values = collect_value_tokens(&all);
            prop_assert!(world.predict_values().iter().all(|token| values.contains(token)));
        }
    }

    /// Writes may have superseded each other in a circle, each on another replica.
    #[test]
    fn merged_copies_keep_a_sibling(
        steps in prop::collection::vec(generate_contested_step(), 1..30),
        merges in prop::collection::vec((0..REPLICAS, 0..REPLICAS), 0..20),
    ) {
        let mut world = World::from_steps(&steps);
        merges.iter().for_each(|(from, to)| world.sync_copy(*from, *to));
        let all = merge_all(world.copies()).unwrap();
        for copy in world.copies().into_iter().chain(all.as_deref()) {
            prop_assert!(!collect_value_tokens(copy).is_empty());
        }
    }

    #[test]
    fn merge_is_commutative_associative_idempotent(
        steps in prop::collection::vec(
            prop_oneof![generate_step(), generate_contested_step()], 1..12,
        ),
    ) {
        let world = World::from_steps(&steps);
        prop_assume!(world.has_all_tokens());
        let copies = world.copies();
        for a in &copies {
            for b in &copies {
                let ab = merge_all([*a, *b]).unwrap().unwrap();
                for c in &copies {
                    let bc = merge_all([*b, *c]).unwrap().unwrap();
                    prop_assert_eq!(merge_all([&ab[..], *c]), merge_all([*a, &bc[..]]));
                }
            }
        }
    }

    /// The histories include pauses after which tokens are forgotten.
    #[test]
    fn merge_covers_both_copies_in_either_order(
        steps in prop::collection::vec(generate_slow_step(), 1..60),
    ) {
        let world = World::from_steps(&steps);
        for a in world.copies() {
            prop_assert_eq!(merge_all([a, a]).unwrap().unwrap(), a);
            for b in world.copies() {
                let ab = merge_all([a, b]).unwrap().unwrap();
                prop_assert_eq!(&ab, &merge_all([b, a]).unwrap().unwrap());
                prop_assert!(merge(Some(&ab), a, &mut Vec::new()) == Ok(MergeOutcome::Unchanged));
                prop_assert!(merge(Some(a), &ab, &mut Vec::new()) != Ok(MergeOutcome::Combined));
            }
        }
    }

    /// In whatever order replicas exchange their copies, two rounds make them equal.
    #[test]
    fn two_sync_rounds_make_copies_equal(
        steps in prop::collection::vec(generate_slow_step(), 1..60),
    ) {
        let mut world = World::from_steps(&steps);
        for _ in 0..2 {
            for from in 0..REPLICAS {
                (0..REPLICAS).for_each(|to| world.sync_copy(from, to));
            }
        }
        let copies = world.copies();
        prop_assert!(copies.iter().all(|copy| *copy == copies[0]));
        prop_assert!(copies.iter().all(|copy| !ObjectRef::decode(copy).unwrap().is_empty()));
    }

    #[test]
    fn copies_with_equal_knowledge_have_equal_bytes(
        steps in prop::collection::vec(generate_step(), 1..60),
    ) {
        let world = World::from_steps(&steps);
        for a in world.copies() {
            for b in world.copies() {
                let known = |copy| {
                    let object = ObjectRef::decode(copy).unwrap();
                    let repeated = object.siblings().filter(|sibling| sibling.repeated);
                    let repeated: Vec<_> = repeated.map(|sibling| sibling.dot).collect();
                    (object.context(), object.superseded(), repeated)
                };
                prop_assert_eq!(known(a) == known(b), a == b);
            }
        }
    }

    #[test]
    fn siblings_are_sorted_and_in_the_context(
        steps in prop::collection::vec(generate_step(), 1..60),
    ) {
        for copy in World::from_steps(&steps).copies() {
            let object = Object::decode(copy).unwrap();
            prop_assert!(object.siblings.is_sorted_by_key(|sibling| sibling.dot));
            prop_assert!(object.siblings.iter().all(|s| object.context.contains(s.dot)));
        }
    }
}

/// A client reads and writes while another writes blindly in between. With plain version vectors
/// instead of dots every round would add a sibling.
#[test]
fn interleaved_blind_writes_leave_two_siblings() {
    let mut world = World::default();
    for _ in 0..101 {
        world.run_step(&Step::Read { client: 0, replica: 0 });
        world.run_step(&Step::BlindPut { replica: 0 });
        world.run_step(&Step::Put { client: 0, replica: 0 });
    }
    assert_eq!(collect_value_tokens(world.stored[0].as_ref().unwrap()).len(), 2);
}

/// Two clients write in turn, each with the context of its own last write.
#[test]
fn interleaved_writes_without_reads_leave_two_siblings() {
    let mut world = World::default();
    for round in 0..101 {
        world.run_step(&Step::Put { client: 0, replica: round % REPLICAS });
        world.run_step(&Step::Put { client: 1, replica: round % REPLICAS });
    }
    let all = merge_all(world.copies()).unwrap().unwrap();
    assert_eq!(collect_value_tokens(&all).len(), 2);
}

/// Write 6 comes with a context that has seen 3 and 4, but without the tokens that the copy with 4
/// has. So the repeated 3 replaces it, and then each copy knows that the last value of another one
/// was superseded.
#[test]
fn writes_that_superseded_each_other_in_a_circle_keep_a_value() {
    let mut world = World::default();
    for step in [
        Step::Replace { replica: 2 },
        Step::Replace { replica: 0 },
        Step::Replace { replica: 3 },
        Step::Replace { replica: 3 },
        Step::Repeat { back: 3, replica: 1 },
        Step::Read { client: 0, replica: 3 },
        Step::Replace { replica: 1 },
        Step::Put { client: 0, replica: 0 },
        Step::Repeat { back: 3, replica: 1 },
        Step::Repeat { back: 3, replica: 0 },
        Step::Sync { from: 3, to: 1 },
        Step::Sync { from: 0, to: 3 },
        Step::Sync { from: 2, to: 3 },
        Step::Sync { from: 1, to: 2 },
    ] {
        world.run_step(&step);
    }
    assert!(!collect_value_tokens(&merge_all(world.copies()).unwrap().unwrap()).is_empty());
}
