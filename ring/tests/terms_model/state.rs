//! The state of one key on all replicas, and what its clients know.

use super::config::{Config, Flaw};

pub const MAX_REPLICAS: usize = 5;
/// Term 0 stands for the rounds before a migration.
pub const TERMS: usize = 5;
/// The first ballot of a term proposes a listed record again; the other two are for requests.
pub const BALLOTS_PER_TERM: u8 = 3;
pub const BALLOTS: u8 = TERMS as u8 * BALLOTS_PER_TERM;

/// A move replaces this replica of three by [`JOINING`].
pub const LEAVING: usize = 2;
pub const JOINING: usize = 3;

/// 0 means none.
pub type Ballot = u8;
/// Bit n stands for ballot n.
pub type Ballots = u16;
/// Bit n stands for replica n.
pub type Nodes = u8;
/// The writes that an object has seen: bit n is the one first sent with ballot n.
pub type Object = u16;

pub const PLAIN_WRITE: Object = 1;

pub fn term_of(ballot: Ballot) -> u8 {
    ballot / BALLOTS_PER_TERM
}

pub fn list_ballots(set: Ballots) -> impl DoubleEndedIterator<Item = Ballot> {
    (1..(Ballots::BITS - set.leading_zeros()) as u8).filter(move |it| set >> it & 1 == 1)
}

pub fn ballots_above(ballot: Ballot) -> Ballots {
    Ballots::MAX << (ballot + 1)
}

/// Which replica sets a majority needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Stage {
    #[default]
    Old,
    Joint,
    New,
}

impl Stage {
    pub fn members(self, config: &Config) -> Nodes {
        let old = (1 << config.replicas) - 1;
        match self {
            Stage::Old => old,
            Stage::Joint => old | 1 << JOINING,
            Stage::New => old & !(1 << LEAVING) | 1 << JOINING,
        }
    }

    pub fn is_majority(self, config: &Config, nodes: Nodes) -> bool {
        let is_enough =
            |it: Stage| (nodes & it.members(config)).count_ones() as usize > config.replicas / 2;
        match self {
            Stage::Joint if config.has(Flaw::MoveCountsOldSetOnly) => is_enough(Stage::Old),
            Stage::Joint if config.has(Flaw::MoveCountsNewSetOnly) => is_enough(Stage::New),
            Stage::Joint => is_enough(Stage::Old) && is_enough(Stage::New),
            _ => is_enough(self),
        }
    }
}

/// How a replica's clock judges the expiry of the initial value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Clock {
    #[default]
    Alive,
    Expired,
    /// The clock is before the expiry, but the replica may have called the value expired earlier.
    Behind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Replica {
    pub term: u8,
    /// Each chosen record up to this ballot is in the copies of a majority.
    pub settled: Ballot,
    /// The newest record in `copy`, until it is settled.
    pub applied: Ballot,
    pub held: Ballots,
    pub copy: Object,
    /// A record whose application is logged but not synced. All other fields are durable.
    pub unsynced: Ballot,
    pub clock: Clock,
    /// Set while the replica is being rebuilt: the highest term of the others at its loss.
    pub lost_in_term: Option<u8>,
}

impl Replica {
    /// The log is sequential, so a synced entry has to wait for the unsynced one before it.
    pub fn can_log(&self) -> bool {
        self.lost_in_term.is_none() && self.unsynced == 0
    }

    pub fn apply(&mut self, config: &Config, ballot: Ballot, object: Object) {
        self.copy =
            if config.has(Flaw::ReleaseOverwritesCopy) { object } else { self.copy | object };
        self.held &= ballots_above(ballot);
        if ballot > self.settled {
            self.applied = self.applied.max(ballot);
        }
    }

    pub fn settle(&mut self, config: &Config, ballot: Ballot) {
        self.settled = self.settled.max(ballot);
        if self.applied <= self.settled {
            self.applied = 0;
        }
        if config.has(Flaw::SettledDropsHeldRecord) {
            self.held &= ballots_above(self.settled);
        }
    }

    /// Whether copy and clock agree with what the leader has assumed.
    pub fn agrees_with(&self, config: &Config, record: &Record) -> bool {
        let is_clock_right = match record.kind {
            Kind::Extend => self.clock == Clock::Alive || config.has(Flaw::ExpiredValueExtended),
            Kind::Create => self.clock == Clock::Expired || config.has(Flaw::LeaderAloneEndsValue),
            Kind::Write | Kind::Barrier => true,
            Kind::Again => return true,
        };
        is_clock_right && (self.copy & !record.object == 0 || config.has(Flaw::CopyNotCompared))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Kind {
    /// Any write that depends on the copy but on no clock.
    #[default]
    Write,
    /// Makes the initial value last, if it is alive.
    Extend,
    /// Replaces the initial value, if it has expired.
    Create,
    /// Changes nothing. Its release ends the older held records.
    Barrier,
    /// Repeats an object that a majority has agreed with.
    Again,
}

/// What the leader knows of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Progress {
    #[default]
    Unsent,
    Sent {
        holders: Nodes,
    },
    /// The leader has given up. Followers may still receive and hold the record.
    Withdrawn,
    Chosen {
        appliers: Nodes,
    },
    /// A majority has applied it.
    Spread,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Record {
    pub progress: Progress,
    pub kind: Kind,
    pub object: Object,
    /// What clients knew when it was sent, and it lacks. Only the checks read this.
    pub missing: Object,
}

impl Record {
    pub fn is_chosen(&self) -> bool {
        matches!(self.progress, Progress::Chosen { .. } | Progress::Spread)
    }
}

/// What the promises of a term have listed so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Survey {
    pub promised: Nodes,
    pub settled: Ballot,
    pub applied: Ballot,
    pub held: [Ballots; MAX_REPLICAS],
    /// The listed records that each replica has been asked about.
    pub asked: [Ballots; MAX_REPLICAS],
    pub agreed: [Ballots; MAX_REPLICAS],
    /// The records that lack an ordered write of some copy: they are not chosen, or outdated.
    pub refuted: Ballots,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Phase {
    #[default]
    Unused,
    Asking(Survey),
    Leading,
    /// The leader has restarted. What it has sent may still arrive.
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Term {
    pub leader: u8,
    pub stage: Stage,
    pub phase: Phase,
}

/// The replies to a read so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Read {
    pub replied: Nodes,
    pub merged: Object,
    pub are_copies_equal: bool,
    pub alive: Nodes,
    pub expired: Nodes,
    /// What clients knew at its start and no reply has shown.
    pub missing: Object,
    pub follows_absent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum PlainWrite {
    #[default]
    Unsent,
    Sent {
        stored: Nodes,
        /// What clients knew at its start and no replica has reported; empty once it is sloppy.
        missing: Object,
    },
    Acknowledged,
}

/// What has happened so far. Only the checks and the limits of a search read this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct History {
    /// The writes that were acknowledged, or shown by an ordered request.
    pub known: Object,
    pub has_shown_absent: bool,
    pub has_shown_revived_value: bool,
    pub has_missed_write: bool,
    pub has_guessed: bool,
    /// The replicas whose clock has ever passed the expiry.
    pub expired: Nodes,
    pub lost: Nodes,
    pub requests: u8,
    pub reads: u8,
    pub faults: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct State {
    pub replicas: [Replica; MAX_REPLICAS],
    pub records: [Record; BALLOTS as usize],
    pub terms: [Term; TERMS],
    pub stage: Stage,
    pub read: Option<Read>,
    pub plain_write: PlainWrite,
    pub history: History,
}

impl State {
    pub fn record(&self, ballot: Ballot) -> &Record {
        &self.records[usize::from(ballot)]
    }

    pub fn record_mut(&mut self, ballot: Ballot) -> &mut Record {
        &mut self.records[usize::from(ballot)]
    }

    pub fn term(&self, term: u8) -> &Term {
        &self.terms[usize::from(term)]
    }

    pub fn term_mut(&mut self, term: u8) -> &mut Term {
        &mut self.terms[usize::from(term)]
    }

    pub fn sender_of(&self, ballot: Ballot) -> usize {
        self.term(term_of(ballot)).leader.into()
    }

    /// The replica as reads and repair see it: a release shows before its marker is synced.
    pub fn view(&self, config: &Config, at: usize) -> Replica {
        let mut replica = self.replicas[at];
        let record = self.record(replica.unsynced);
        if replica.unsynced != 0 && (record.is_chosen() || config.has(Flaw::UnsyncedRecordShown)) {
            replica.apply(config, replica.unsynced, record.object);
        }
        replica
    }
}
