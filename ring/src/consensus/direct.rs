//! A *direct round*: one replica decides a write on its own copy, and another one compares instead of
//! preparing.
//!
//! Among three replicas the two are a majority. If the second has the same register and copy,
//! its promise would have changed nothing, so it promises and accepts at once. With more replicas a
//! proposal could be stored although no majority has compared, and could then lack an acknowledged write.

use coronet_probe::{Bug, seeded};

use super::absence::{find_extended_expiry, find_head_to_confirm};
use super::action::Stamp;
use super::decision::decide_write;
use super::script::ScriptRunner;
use super::survey::find_base;
use super::{Action, Batch, ConditionalWrite};
use crate::causality::object::hash_head;
use crate::causality::replacement::Base;
use crate::causality::token_clock::TokenClock;
use crate::quorum::ReplicaSet;
use crate::rpc::operation::{Operation, Purpose, Verdict, Write};
use crate::rpc::register::{Ballot, Content, Register};
use crate::rpc::step::Premise;
use crate::{Actor, Dot, Hlc, Micros, ObjectRef};

pub const MAX_DIRECT_REPLICAS: usize = 3;

/// A write is not dated by a clock that is further ahead of the other replica's.
const MAX_CLOCK_LEAD: Micros = 100_000;

/// The replica that decides.
#[derive(Debug, Clone, Copy)]
pub struct Decider<'a> {
    /// Like that of [`Ballots`](super::Ballots), it issues only the dots of rounds.
    pub actor: Actor,
    pub ballot: Ballot,
    pub clock: TokenClock,
    pub stable_point: Hlc,
    pub runner: &'a dyn ScriptRunner,
    pub is_alone: bool,
}

#[derive(Debug)]
pub enum DirectEffect {
    /// The verdict holds once another replica has confirmed this head, as for a read.
    Read {
        head: u64,
    },
    Write {
        object: Vec<u8>,
        premise: Premise,
        base: Option<Base>,
        is_extension: bool,
    },
}

impl Operation {
    /// Whether this is a look, or the first attempt of a write, that needs no more than a majority of these replicas.
    pub fn can_be_direct(&self, set: &ReplicaSet) -> bool {
        self.write.as_ref().map_or(self.purpose == Purpose::Look, |it| {
            // Of two replicas, one alone answers a read that must see each write of both. It passes its doubts.
            it.repetition.is_none() && !it.terms.needs_spread() && set.replicas.len() != 2
        }) && (set.replicas.len() <= MAX_DIRECT_REPLICAS && set.moving.is_empty())
            && set.has_majority()
    }
}

impl Decider<'_> {
    /// `register` must be committed, and gets the ballot. `None` if the write needs a proposer. That
    /// includes each refusal, because this copy may be behind.
    pub fn decide(
        &self,
        write: &Write,
        (key_hash, copy): (u64, Option<&[u8]>),
        register: &mut Register,
    ) -> Option<(Verdict, DirectEffect)> {
        let Decider { actor, ballot, clock, stable_point, runner, is_alone } = *self;
        let now = clock.wall_micros / 1000;
        let stamp = Stamp {
            last_dot: Dot::new(actor, ballot - 1),
            clock,
            stable_point,
            must_reserve: !is_alone && !write.terms.is_linearizable,
            runner: Some(runner),
        };
        let current = copy.map_or(Ok(ObjectRef::default()), ObjectRef::decode).ok()?;
        let decision = decide_write(write, current, stamp, &mut register.refusals);
        let verdict = decision.result.ok().filter(|_| !decision.is_reservation)?;
        let Some(object) = decision.object else {
            let head = find_head_to_confirm(copy, now).or(is_alone.then_some(0))?;
            return Some((verdict, DirectEffect::Read { head }));
        };
        let premise = Premise {
            previous: std::mem::replace(&mut register.ballot, ballot),
            head: hash_head(copy),
            wall_micros: clock.wall_micros,
            is_time_unsteady: clock.is_unsteady,
        };
        let base = copy.and_then(|copy| find_base(key_hash, premise.head, copy, &object));
        let is_extension = copy.and_then(|copy| find_extended_expiry(copy, &object, now)).is_some()
            && write.can_extend();
        Some((verdict, DirectEffect::Write { object, premise, base, is_extension }))
    }
}

/// The comparisons of the replica that gets a proposal. All three must hold.
impl Premise {
    /// Then a majority has merged the last object of the leaf, and the register may pass on.
    pub fn fits_register(&self, register: &Register) -> bool {
        (register.ballot == self.previous && register.content == Content::Committed)
            || seeded(Bug::ProposalPassesRegister)
    }

    /// The two clocks must also agree on which of its values have expired.
    pub fn fits_copy(&self, copy: Option<&[u8]>, clock: TokenClock) -> bool {
        let [then, now] = [self.wall_micros, clock.wall_micros].map(|micros| micros / 1000);
        let is_same = |it: ObjectRef<'_>| {
            it.hash_head() == self.head
                && it.siblings().all(|it| it.expiry.has_passed(then) == it.expiry.has_passed(now))
        };
        copy.map_or_else(
            || self.head == hash_head(None),
            |bytes| ObjectRef::skim(bytes).is_ok_and(is_same),
        ) || seeded(Bug::ProposalPassesCopy)
    }

    /// Whether the write has about the timestamp, and retains the tokens, that this clock would ask for.
    pub fn fits_time(&self, clock: TokenClock, stable_point: Hlc) -> bool {
        self.wall_micros <= clock.wall_micros.saturating_add(MAX_CLOCK_LEAD)
            && Hlc::from_micros(self.wall_micros) > stable_point
            && (self.is_time_unsteady || !clock.is_unsteady)
    }
}

impl Write {
    /// Whether the head of the copy is enough to decide the write.
    pub fn ignores_values(&self) -> bool {
        ConditionalWrite::decode(&self.body).is_some_and(|it| it.ignores_values())
            && !self.terms.is_restore
    }

    /// Whether the verdict of a success has the replaced object, and not only a part of it.
    pub fn returns_whole_value(&self) -> bool {
        ConditionalWrite::decode(&self.body).is_none_or(|request| match request.action {
            Action::Batch(batch) => Batch::decode(batch).is_none_or(|it| it.selection.is_empty()),
            _ => request.returns_previous,
        })
    }
}
