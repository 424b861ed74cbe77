//! One replica: its promise, its log, and its part in each round.

use super::config::{Config, Topology};
use super::flaws::Flaw;
use super::reads::Answers;
use super::store::{Ballot, Content, KEYS, MAX_ROUNDS, Object, Register, Store};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Promise {
    pub register: Register,
    pub copy: Object,
    pub has_doubt: bool,
    pub has_expired: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Role {
    #[default]
    Voter,
    Decider,
    /// A decider that has chosen, or no longer may.
    FormerDecider,
    /// A source of the decider's rebuild, which refuses the proposal.
    Fenced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Part {
    pub role: Role,
    pub promise: Option<Promise>,
    /// The replica has taken the round's present step, and responds after its next sync.
    pub is_unsynced: bool,
    /// The coordinator counts that response.
    pub is_counted: bool,
    /// For the checks: the replica has synced the step, even if it has lost its disk since.
    pub has_synced: bool,
}

impl Part {
    pub fn is_decider(&self) -> bool {
        matches!(self.role, Role::Decider | Role::FormerDecider)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Place {
    #[default]
    Staying,
    Leaving,
    Joining,
}

/// The course of a rebuild or transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Handover {
    #[default]
    Idle,
    Target,
    /// A source whose registers come next.
    Unlisted,
    /// A source whose copies come next.
    Listed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Replica {
    pub promised: Ballot,
    pub latest: Store,
    pub synced: Store,
    /// Other replicas sync at the end of each step, and never crash.
    pub can_crash: bool,
    /// By key, the highest ballot of a choice or release since the last sync.
    pub unsynced_releases: [Ballot; KEYS],
    pub has_unsynced_choice: bool,
    /// The clock has passed the expiry of the first value.
    pub has_expired: bool,
    pub place: Place,
    pub handover: Handover,
    pub is_incomplete: bool,
    pub knows_move: bool,
    pub parts: [Part; MAX_ROUNDS],
    pub answers: Answers,
}

impl Replica {
    pub fn is_in(&self, topology: Topology) -> bool {
        !matches!(
            (self.place, topology),
            (Place::Joining, Topology::Old) | (Place::Leaving, Topology::New)
        )
    }

    pub fn can_vote(&self, topology: Topology, config: &Config<'_>) -> bool {
        let is_outdated = topology == Topology::Old && self.knows_move;
        self.is_in(topology)
            && (!self.is_incomplete || config.has(Flaw::EmptyReplicaVotes))
            && (!is_outdated || config.has(Flaw::OldTopologyVotes))
    }

    /// What reads and repair see.
    pub fn visible(&self, config: &Config<'_>) -> &Store {
        if config.has(Flaw::UnsyncedCopyShown) { &self.latest } else { &self.synced }
    }

    pub fn promise(&mut self, ballot: Ballot) {
        self.promised = self.promised.max(ballot);
    }

    pub fn write_chosen(&mut self, register: Register, object: Object, config: &Config<'_>) {
        self.promise(register.ballot);
        self.latest.write_chosen(register, object, config);
        let released = &mut self.unsynced_releases[usize::from(register.key)];
        *released = register.ballot.max(*released);
    }

    pub fn respond(&mut self, round: usize, config: &Config<'_>) {
        self.parts[round].is_unsynced = true;
        self.parts[round].is_counted |= config.has(Flaw::VoteNotSynced);
    }

    pub fn sync(&mut self, config: &Config<'_>) {
        self.synced = self.latest;
        self.has_unsynced_choice = false;
        for part in self.parts.iter_mut().filter(|it| it.is_unsynced) {
            (part.is_unsynced, part.is_counted, part.has_synced) = (false, true, true);
        }
        if self.unsynced_releases != [0; KEYS] {
            self.answers.resume(std::mem::take(&mut self.unsynced_releases), &self.synced, config);
        }
    }

    /// The promise stays, because a durable ceiling covers it.
    pub fn crash(&mut self, config: &Config<'_>) {
        if config.has(Flaw::RestartEndsDoubt) {
            self.synced.notes = [0; KEYS];
            if let Content::Held(object) = self.synced.register.content {
                self.synced.register.content = Content::Proposed(object);
            }
        }
        if config.has(Flaw::RestartEndsPromise) {
            self.promised = self.synced.register.ballot;
        }
        self.latest = self.synced;
        (self.unsynced_releases, self.has_unsynced_choice) = ([0; KEYS], false);
        self.parts.iter_mut().for_each(|part| part.is_unsynced = false);
        self.end_own_rounds();
    }

    pub fn end_own_rounds(&mut self) {
        for part in self.parts.iter_mut().filter(|it| it.role == Role::Decider) {
            part.role = Role::FormerDecider;
        }
    }
}
