//! Linearizability of one key under the commands of Redis, by the search of [`linear`](super::linear).
//!
//! A value is a number; a set is one whose bits are its members. A lifetime counts from the moment
//! that decides its command, so the search also follows the earliest possible time. Reads can see the
//! old value after that moment, until the reply.

use std::collections::BTreeSet;

/// A history has at most so many calls.
pub(crate) const MAX_CALLS: usize = 64;
const MAX_STATES: usize = 2_000_000;
const NEVER: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Always,
    Absent,
    Present,
    Equal(i64),
}

/// Lifetimes have the unit of the times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// Returns the value.
    Get,
    /// Returns the new value. The lifetime applies if the key has none.
    Increment(Option<u64>),
    // The others return 1 if they have changed something, or else 0.
    Set(i64, Condition, Option<u64>),
    Delete(Condition),
    /// `None` removes the lifetime.
    Expire(Option<u64>),
    AddMember(u8),
    RemoveMember(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    pub command: Command,
    pub start: u64,
    /// `None`: the command may take effect at any time from `start` on, or never.
    pub end: Option<u64>,
    /// `None` if the reply does not say.
    pub result: Option<Option<i64>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// One bit per call.
    placed: u64,
    value: Option<i64>,
    /// The earliest and the latest time at which the value expires.
    expiry: (u64, u64),
    /// The last call has taken effect no earlier than this.
    now: u64,
    /// The same for the decision of the last call other than a read, and for the last expiry.
    decided: u64,
}

impl State {
    fn with_value(self, value: Option<i64>) -> State {
        State { value, expiry: if value.is_some() { self.expiry } else { (NEVER, NEVER) }, ..self }
    }

    /// The state after the call, unless it returns something else. `error`: that of the clocks.
    fn apply(self, call: &Call, error: u64) -> Option<State> {
        let to_expiry = |lifetime: Option<u64>| {
            let latest = |time| call.end.unwrap_or(NEVER).saturating_add(time + error);
            lifetime.map_or((NEVER, NEVER), |it| {
                ((self.decided + it).saturating_sub(error), latest(it))
            })
        };
        let is_met = |condition| match condition {
            Condition::Always => true,
            Condition::Absent => self.value.is_none(),
            Condition::Present => self.value.is_some(),
            Condition::Equal(expected) => self.value == Some(expected),
        };
        let number = self.value.unwrap_or(0);
        let is_lasting = self.expiry.0 == NEVER;
        let (next, result) = match call.command {
            Command::Get => (self, self.value),
            Command::Increment(lifetime) => {
                let expiry = if is_lasting { to_expiry(lifetime) } else { self.expiry };
                (State { value: Some(number + 1), expiry, ..self }, Some(number + 1))
            }
            Command::Set(value, condition, lifetime) if is_met(condition) => {
                (State { value: Some(value), expiry: to_expiry(lifetime), ..self }, Some(1))
            }
            Command::Delete(condition) if is_met(condition) => (self.with_value(None), Some(1)),
            Command::Expire(lifetime)
                if self.value.is_some() && (lifetime.is_some() || !is_lasting) =>
            {
                (State { expiry: to_expiry(lifetime), ..self }, Some(1))
            }
            Command::AddMember(bit) if number & 1 << bit == 0 => {
                (self.with_value(Some(number | 1 << bit)), Some(1))
            }
            Command::RemoveMember(bit) if number & 1 << bit != 0 => {
                (self.with_value(Some(number ^ 1 << bit).filter(|rest| *rest != 0)), Some(1))
            }
            _ => (self, Some(0)),
        };
        // A call in doubt that changes nothing might as well not take effect.
        let is_useful = call.end.is_some() || next != self;
        (is_useful && call.result.is_none_or(|found| found == result)).then_some(next)
    }
}

/// Describes the first call that no order can place. `error`: by how much an expiry may be off.
pub fn find_violation(calls: &[Call], error: u64) -> Option<String> {
    assert!(calls.len() <= MAX_CALLS);
    let start = State { placed: 0, value: None, expiry: (NEVER, NEVER), now: 0, decided: 0 };
    let mut seen = BTreeSet::from([start]);
    let mut stack = vec![start];
    let mut furthest = 0;
    while let Some(state) = stack.pop() {
        let open = || (0..calls.len()).filter(move |at| state.placed & 1 << at == 0);
        let first_end = open().filter_map(|at| calls[at].end).min()?;
        furthest = furthest.max(first_end);
        let mut candidates: Vec<_> = open().filter(|at| calls[*at].start <= first_end).collect();
        // The call that has ended first is tried first, and those in doubt last.
        candidates.sort_by_key(|at| std::cmp::Reverse(calls[*at].end.unwrap_or(NEVER)));
        for at in candidates {
            let now = state.now.max(calls[at].start);
            let is_read = calls[at].command == Command::Get;
            let decided = if is_read { state.decided } else { state.decided.max(calls[at].start) };
            let live = State { placed: state.placed | 1 << at, now, decided, ..state };
            let [now_after, decided] = [now, decided].map(|time| time.max(state.expiry.0));
            let expired = State { now: now_after, decided, ..live.with_value(None) };
            let possible = [(expired, expired.now <= first_end), (live, now <= state.expiry.1)];
            let before = possible.into_iter().filter(|(_, is_possible)| *is_possible);
            let after = before.filter_map(|(state, _)| state.apply(&calls[at], error));
            stack.extend(after.filter(|next| seen.insert(*next)));
        }
        if seen.len() > MAX_STATES {
            return Some(format!("undecided: the search exceeds {MAX_STATES} states"));
        }
    }
    let call = calls.iter().find(|call| call.end == Some(furthest))?;
    Some(format!("not linearizable: no order has {call:?}"))
}
