//! The requests without a round: plain reads and writes, ordered reads, and conditions that fail.
//!
//! These take no steps. Instead each replica records the worst answer that it could have given at any
//! time. So one search covers any number of such requests, whose replies arrive at any times.

use super::config::{Config, Event, Topology};
use super::flaws::Flaw;
use super::replica::Replica;
use super::state::State;
use super::store::{Ballot, FIRST_VALUE, KEYS, Key, MAX_ROUNDS, Object, Store};

pub const WRITES: usize = MAX_ROUNDS + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Answers {
    /// The writes that an answer has lacked, although its request began after their acknowledgment.
    pub missed: Object,
    /// By write, the lowest ballot of a doubt that such a request waits for; 0 if none waits.
    parked: [Ballot; WRITES],
    /// Equal copies answer an ordered read, so these two do not add up to a majority.
    pub has_shown_no_copy: bool,
    pub has_shown_expired_copy: bool,
}

impl Answers {
    /// A parked request waits only for the doubt that it has met, even if a later one has begun.
    pub fn resume(&mut self, released: [Ballot; KEYS], store: &Store, config: &Config<'_>) {
        for (key, ballot) in (0..).zip(released) {
            for write in list_bits(config.list_writes(key) & !store.copy(key)) {
                if (1..=ballot).contains(&self.parked[write]) {
                    self.missed |= 1 << write;
                }
            }
        }
    }

    pub fn drop_parked(&mut self) {
        self.parked = [0; WRITES];
    }

    fn record(&mut self, lacking: Object, of_key: Object, doubt: Ballot) {
        if doubt == 0 {
            self.missed |= lacking;
        }
        for write in list_bits(of_key) {
            let parked = &mut self.parked[write];
            if (lacking & !self.missed) >> write & 1 == 0 {
                *parked = 0;
            } else if *parked == 0 {
                *parked = doubt;
            }
        }
    }
}

fn list_bits(object: Object) -> impl Iterator<Item = usize> {
    (0..WRITES).filter(move |write| object >> write & 1 == 1)
}

/// Follows each step.
pub fn observe(state: &mut State, config: &Config<'_>) {
    acknowledge_copies(state, config);
    let acknowledged = state.history.acknowledged;
    let serving = if state.history.has_moved { Topology::New } else { Topology::Old };
    for key in 0..KEYS as Key {
        let of_key = config.list_writes(key);
        for replica in state.replicas_mut() {
            if !replica.is_in(serving)
                || (replica.is_incomplete && !config.has(Flaw::EmptyReplicaVotes))
            {
                continue;
            }
            let (copy, doubt) =
                (replica.visible(config).copy(key), find_doubt(replica, key, config));
            replica.answers.record(acknowledged & of_key & !copy, of_key, doubt);
            if key == 0 && doubt == 0 && config.allows(Event::Expiry) {
                replica.answers.has_shown_no_copy |= copy == 0;
                replica.answers.has_shown_expired_copy |=
                    copy == FIRST_VALUE && replica.has_expired;
            }
        }
    }
}

/// A doubt begins with its write, and ends with the sync of the chosen object.
fn find_doubt(replica: &Replica, key: Key, config: &Config<'_>) -> Ballot {
    match config.flaw {
        Some(Flaw::ReadPassesDoubt) => 0,
        Some(Flaw::DoubtBeginsAtSync) => replica.synced.find_doubt(key),
        _ => (replica.synced.find_doubt(key).max(replica.latest.find_doubt(key)))
            .max(replica.unsynced_releases[usize::from(key)]),
    }
}

/// Once a majority has a write, an ordered read can return it, and a plain write has its reply.
fn acknowledge_copies(state: &mut State, config: &Config<'_>) {
    let list_writes = |it: &Replica| {
        it.visible(config).copies.iter().fold(0, |all, copy| all | copy) & !FIRST_VALUE
    };
    let shown = state.replicas().iter().fold(0, |all, it| all | list_writes(it));
    let newer = if state.history.has_moved { Topology::New } else { Topology::Moving };
    for write in list_bits(shown & !state.history.acknowledged) {
        let has_write = |it: &Replica| list_writes(it) >> write & 1 == 1;
        if state.has_majority(Topology::Old, config, |it| has_write(it) && !it.knows_move)
            || state.has_majority(newer, config, has_write)
            || config.has(Flaw::UnequalCopiesAnswer)
        {
            state.history.acknowledged |= 1 << write;
        }
    }
    state.history.applied |= shown | state.history.acknowledged;
}
