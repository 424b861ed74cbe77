//! Replicas of one key, for single cases and for random histories.

mod cases;
mod histories;

use std::cell::Cell;
use std::rc::Rc;

use super::*;
use crate::causality::update::{self, Attempt, Change, ChangeError, WriteKind};
use crate::{Dot, merge_all};

#[derive(Clone)]
struct Replica {
    actor: Actor,
    copy: Option<Vec<u8>>,
    /// Microseconds, shared by all replicas; also the source of counters and tokens.
    clock: Rc<Cell<u64>>,
    can_have_imports: bool,
}

fn create_replicas<const N: usize>() -> [Replica; N] {
    let clock = Rc::new(Cell::new(1));
    std::array::from_fn(|at| Replica {
        actor: Actor(at as u64),
        copy: None,
        clock: Rc::clone(&clock),
        can_have_imports: false,
    })
}

impl Replica {
    fn advance_clock(&self) -> u64 {
        self.clock.update(|now| now + 1);
        self.clock.get()
    }

    fn apply_change(&mut self, change: Change<'_>) -> Result<i64, ChangeError> {
        let now = Hlc::from_micros(self.advance_clock());
        let last_dot = Dot::new(self.actor, self.clock.get());
        let issuer = Issuer {
            last_dot,
            now,
            max_value_bytes: 20_000,
            can_have_imports: self.can_have_imports,
        };
        let stored = self.copy.as_deref();
        let mut object = Vec::new();
        let applied = match is_typed_write(stored, &change) {
            true => apply(stored, &change, issuer, &mut object)?,
            false => update::apply(stored, &change, last_dot, now, &mut object)?,
        };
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

    fn merge_copy(&mut self, other: &Replica) {
        self.copy = merge_all(self.copy.iter().chain(&other.copy).map(Vec::as_slice)).unwrap();
    }

    fn object(&self) -> ObjectRef<'_> {
        self.copy.as_deref().map(|copy| ObjectRef::decode(copy).unwrap()).unwrap_or_default()
    }

    fn value(&self) -> Option<TypedValue> {
        read_value(&self.object(), self.clock.get() / 1000).unwrap()
    }
}

#[test]
fn hybrid_clock_that_is_ahead_drops_no_concurrent_increment_of_a_live_key() {
    let increment = |second: u64| {
        let value = Mutation::increment(1).encode();
        let ttl = Some(std::time::Duration::from_secs(40));
        let change =
            Change { kind: WriteKind::Mutation, value: Some(&value), ttl, ..Change::default() };
        let now = Hlc::from_micros(3_600_000_000 + second);
        let last_dot = Dot::new(Actor(second), 0);
        let issuer = Issuer { last_dot, now, max_value_bytes: 20_000, can_have_imports: false };
        let mut object = Vec::new();
        super::apply_at(None, &change, issuer, second * 1_000_000, &mut object).unwrap();
        object
    };
    let merged = crate::merge_all([&increment(1)[..], &increment(18)]).unwrap().unwrap();
    let value = super::read_value(&crate::ObjectRef::decode(&merged).unwrap(), 44_000);
    assert_eq!(value, Ok(Some(super::TypedValue::Counter(2))));
}
