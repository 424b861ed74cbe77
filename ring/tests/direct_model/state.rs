//! The state of the whole model. Only positions in `State::replicas` tell two replicas apart.

use super::config::{Config, Event, Intent, Request, Topology};
use super::flaws::Flaw;
use super::replica::{Handover, Part, Place, Replica};
use super::store::{Ballot, Content, FIRST_VALUE, MAX_ROUNDS, Object, Register};

const MAX_NODES: usize = 5;

/// A step that a round has sent can still arrive in each later phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Phase {
    #[default]
    Idle,
    Preparing,
    Voting,
    Releasing,
    Replied,
}

/// How a round gets its votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Plan {
    /// It has yet to decide, or stores nothing.
    #[default]
    None,
    Direct {
        previous: Ballot,
        has_expired: bool,
        has_sent_choice: bool,
    },
    Accept,
    /// It changes nothing.
    Commit {
        has_object: bool,
        has_release: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Round {
    pub phase: Phase,
    pub plan: Plan,
    /// The object that it has found, and its own write if it has made one.
    pub object: Object,
    /// For the checks: the writes that were acknowledged at its start, and that it has not found.
    pub missed: Object,
    /// Its reply is "absent".
    pub is_absent: bool,
}

/// What clients have sent or can have learned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct History {
    /// The writes that have their reply, or that an ordered read can have returned.
    pub acknowledged: Object,
    /// The writes in the objects that a majority has voted for.
    pub chosen: Object,
    /// The writes that are acknowledged, or were visible in any copy.
    pub applied: Object,
    /// The object of the plain write; 0 before it is issued.
    pub plain: Object,
    pub has_lost_disk: bool,
    pub has_moved: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    replicas: [Replica; MAX_NODES],
    len: usize,
    pub rounds: [Round; MAX_ROUNDS],
    pub history: History,
}

impl State {
    pub fn new(config: &Config<'_>) -> Self {
        let mut replicas = [Replica::default(); MAX_NODES];
        replicas[0].can_crash = config.allows(Event::Crash);
        if config.allows(Event::Expiry) {
            let holders = config.replicas - usize::from(config.allows(Event::MissedValue));
            for replica in &mut replicas[..holders] {
                replica.latest.merge(0, FIRST_VALUE);
                replica.sync(config);
            }
        }
        if config.allows(Event::Move) {
            replicas[..config.replicas].iter_mut().for_each(|it| it.handover = Handover::Unlisted);
            replicas[config.replicas - 1].place = Place::Leaving;
            replicas[config.replicas].place = Place::Joining;
            replicas[config.replicas].handover = Handover::Target;
        }
        let (rounds, history) = Default::default();
        State { replicas, len: config.count_nodes(), rounds, history }
    }

    pub fn replicas(&self) -> &[Replica] {
        &self.replicas[..self.len]
    }

    pub fn replicas_mut(&mut self) -> &mut [Replica] {
        &mut self.replicas[..self.len]
    }

    /// During a move, of both replica sets.
    pub fn has_majority(
        &self,
        topology: Topology,
        config: &Config<'_>,
        counts: impl Fn(&Replica) -> bool,
    ) -> bool {
        let has_majority_of = |set| {
            let counted = self.replicas().iter().filter(|it| it.is_in(set) && counts(it));
            counted.count() >= config.count_majority()
        };
        match topology {
            Topology::Old | Topology::New => has_majority_of(topology),
            Topology::Moving => {
                has_majority_of(Topology::Old)
                    && (has_majority_of(Topology::New) || config.has(Flaw::MoveCountsOldSetOnly))
            }
        }
    }

    /// Forgets the responses to the round's last step.
    pub fn enter(&mut self, round: usize, phase: Phase) {
        self.rounds[round].phase = phase;
        for part in self.replicas_mut().iter_mut().map(|it| &mut it.parts[round]) {
            *part = Part { role: part.role, ..Part::default() };
        }
    }

    pub fn reply(&mut self, round: usize) {
        self.enter(round, Phase::Replied);
        self.history.acknowledged |= self.rounds[round].object & !FIRST_VALUE;
    }
}

impl Request {
    pub fn build_register(self, content: Content) -> Register {
        Register { ballot: self.ballot, content, key: self.key }
    }

    pub fn is_met_by(self, current: Object, has_expired: bool) -> bool {
        match self.intent {
            Intent::Put => true,
            Intent::Create => is_absent(current, has_expired),
            Intent::Extend => current == FIRST_VALUE && !has_expired,
            Intent::Read => false,
        }
    }
}

pub fn is_absent(object: Object, has_expired: bool) -> bool {
    object == 0 || (object == FIRST_VALUE && has_expired)
}
