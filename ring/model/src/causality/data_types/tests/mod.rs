//! Replicas of one key, for single cases and for random histories.

mod apart;
mod cases;
mod exactness;
mod excerpts;
mod histories;
mod lifetimes;
mod splices;
mod together;
mod wear;

use std::cell::Cell;
use std::rc::Rc;

pub(super) use splices::can_splice;

use super::*;
use crate::causality::update::{self, Attempt, Change, ChangeError, WriteKind};
use crate::{CausalContext, Dot, merge_all};

#[derive(Clone)]
struct Replica {
    actor: Actor,
    copy: Option<Vec<u8>>,
    /// Microseconds, shared by all replicas; also the source of counters and tokens.
    clock: Rc<Cell<u64>>,
    can_have_imports: bool,
    surroundings: Surroundings,
    /// Microseconds by which the hybrid clock is ahead.
    hybrid_lead: u64,
}

/// These replicas apply every retry, which makes twins.
fn create_replicas<const N: usize>() -> [Replica; N] {
    let clock = Rc::new(Cell::new(1));
    std::array::from_fn(|at| Replica {
        actor: Actor(at as u64),
        copy: None,
        clock: Rc::clone(&clock),
        can_have_imports: false,
        surroundings: Surroundings::default(),
        hybrid_lead: 0,
    })
}

fn create_peers<const N: usize>() -> [Replica; N] {
    create_replicas().map(|mut replica| {
        replica.surroundings.has_peers = true;
        replica
    })
}

fn build_set(members: &[&str]) -> Option<TypedValue> {
    Some(TypedValue::Set(members.iter().map(|member| member.as_bytes().to_vec()).collect()))
}

fn build_issuer(last_dot: Dot, now: Hlc) -> Issuer {
    Issuer { last_dot, now, max_value_bytes: 20_000, can_have_imports: false }
}

fn build_mutation(encoded: &[u8]) -> Change<'_> {
    Change { kind: WriteKind::Mutation, value: Some(encoded), ..Change::default() }
}

fn increment_often(replica: &mut Replica, times: usize) {
    for _ in 0..times {
        replica.mutate(Mutation::increment(1)).unwrap();
    }
}

impl Replica {
    fn advance_clock(&self) -> u64 {
        self.clock.update(|now| now + 1);
        self.clock.get()
    }

    fn apply_change(&mut self, change: Change<'_>) -> Result<i64, ChangeError> {
        let now = Hlc::from_micros(self.advance_clock() + self.hybrid_lead);
        let surroundings = Surroundings { wall_micros: self.clock.get(), ..self.surroundings };
        let last_dot = Dot::new(self.actor, self.clock.get());
        let issuer =
            Issuer { can_have_imports: self.can_have_imports, ..build_issuer(last_dot, now) };
        let stored = self.copy.as_deref();
        let mut object = Vec::new();
        let applied = match is_typed_write(stored, &change) {
            true => splices::compare(&mut object, |into| {
                apply_in(stored, &change, issuer, surroundings, into)
            })?,
            false => update::apply(stored, &change, last_dot, now, &mut object)?,
        };
        applied.encode_reply(0, 0).unwrap();
        self.copy = Some(object);
        Ok(applied.result.unwrap_or_default())
    }

    fn mutate_with(
        &mut self,
        mutation: &Mutation,
        options: Change<'_>,
    ) -> Result<i64, ChangeError> {
        let kind = if options.kind.is_mutation() { options.kind } else { WriteKind::Mutation };
        self.apply_change(Change { kind, value: Some(&mutation.encode()), ..options })
    }

    fn mutate(&mut self, mutation: Mutation) -> Result<i64, ChangeError> {
        self.mutate_with(&mutation, Change::default())
    }

    /// The time of the first attempt is the token. If the clock has advanced, this is a retry.
    fn send_attempt(&mut self, mutation: &Mutation, first: u64) -> Result<i64, ChangeError> {
        let now = self.clock.get();
        let options = Change {
            kind: if now > first { WriteKind::RetriedMutation } else { WriteKind::Mutation },
            token: Some(&u128::from(first).to_le_bytes()),
            attempt: Some(Attempt { first, now, stable_point: 0 }),
            ..Change::default()
        };
        self.mutate_with(mutation, options)
    }

    fn read_context(&self) -> CausalContext {
        let mut bytes = Vec::new();
        match self.value() {
            Some(_) => self.object().encode_typed_context(0, 0, &mut bytes),
            None => self.object().encode_context(0, 0, &mut bytes),
        }
        CausalContext::decode(&bytes, 0, 0).unwrap()
    }

    fn delete_with(&mut self, context: &CausalContext) -> Result<i64, ChangeError> {
        self.apply_change(Change { context: Some(context), ..Change::default() })
    }

    fn merge_copy(&mut self, other: &Replica) {
        self.copy = merge_all(self.copy.iter().chain(&other.copy).map(Vec::as_slice)).unwrap();
    }

    fn object(&self) -> ObjectRef<'_> {
        self.copy.as_deref().map(|copy| ObjectRef::decode(copy).unwrap()).unwrap_or_default()
    }

    fn value(&self) -> Option<TypedValue> {
        excerpts::check_excerpts(&self.object(), self.clock.get() / 1000);
        read_value(&self.object(), self.clock.get() / 1000).unwrap()
    }
}

#[test]
fn hybrid_clock_that_is_ahead_drops_no_concurrent_increment_of_a_live_key() {
    let increment = |second: u64| {
        let value = Mutation::increment(1).encode();
        let ttl = Some(std::time::Duration::from_secs(40));
        let change = Change { ttl, ..build_mutation(&value) };
        let now = Hlc::from_micros(3_600_000_000 + second);
        let issuer = build_issuer(Dot::new(Actor(second), 0), now);
        let mut object = Vec::new();
        super::apply_at(None, &change, issuer, second * 1_000_000, &mut object).unwrap();
        object
    };
    let merged = crate::merge_all([&increment(1)[..], &increment(18)]).unwrap().unwrap();
    let value = super::read_value(&crate::ObjectRef::decode(&merged).unwrap(), 44_000);
    assert_eq!(value, Ok(Some(super::TypedValue::Counter(2))));
}
