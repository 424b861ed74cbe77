//! The states in which the rounds of decision 0076 can leave three replicas, after the migration.
//!
//! The round with ballot 1 has reached at most one replica, and the one with ballot 2 has not seen
//! it. Once a majority has committed that one, the register may have passed to another key.

use super::config::{Config, Flaw};
use super::state::{Ballot, Kind, Object, Progress, Record, Replica, State};

pub const ABANDONED: Ballot = 1;
const LAST: Ballot = 2;
const LAST_OBJECT: Object = 1 << LAST;

#[derive(Clone, Copy, PartialEq)]
enum Register {
    Empty,
    Proposed(Ballot),
    Committed,
    OtherKey { copy: Object },
}

const REGISTERS: [Register; 6] = [
    Register::Empty,
    Register::Proposed(ABANDONED),
    Register::Proposed(LAST),
    Register::Committed,
    Register::OtherKey { copy: LAST_OBJECT },
    Register::OtherKey { copy: 0 },
];

fn migrate(config: &Config, register: Register) -> Replica {
    let mut replica = Replica::default();
    match register {
        Register::Empty => {}
        Register::Proposed(_) if config.has(Flaw::RegistersDropped) => {}
        Register::Proposed(ballot) => replica.held = 1 << ballot,
        Register::Committed => replica.apply(config, LAST, LAST_OBJECT),
        Register::OtherKey { copy } => {
            replica.copy = copy;
            if !config.has(Flaw::RegisterOfOtherKeyIgnored) {
                replica.settled = LAST;
            }
        }
    }
    replica
}

pub fn list_states(config: &Config, empty: &State) -> Vec<State> {
    let triples = REGISTERS
        .into_iter()
        .flat_map(|a| REGISTERS.into_iter().flat_map(move |b| REGISTERS.map(|c| [a, b, c])));
    triples.filter_map(|registers| build_state(config, *empty, registers)).collect()
}

fn build_state(config: &Config, mut state: State, registers: [Register; 3]) -> Option<State> {
    let count = |register| registers.iter().filter(|it| **it == register).count();
    let other_key = [0, LAST_OBJECT].map(|copy| count(Register::OtherKey { copy }));
    let committed = count(Register::Committed) + other_key[1];
    let is_possible = count(Register::Proposed(ABANDONED)) <= 1
        && (committed == 0 || committed + count(Register::Proposed(LAST)) >= 2)
        && (other_key == [0, 0] || committed >= 2);
    is_possible.then_some(())?;
    for (replica, register) in state.replicas.iter_mut().zip(registers) {
        *replica = migrate(config, register);
    }
    for ballot in [ABANDONED, LAST] {
        let (progress, object) = (Progress::Withdrawn, 1 << ballot);
        *state.record_mut(ballot) = Record { progress, kind: Kind::Again, object, missing: 0 };
    }
    state.history.known = if committed >= 2 { LAST_OBJECT } else { 0 };
    Some(state)
}
