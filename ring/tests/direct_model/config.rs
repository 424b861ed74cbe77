//! The requests and faults of one search.

use super::flaws::Flaw;
use super::store::{Ballot, Key, Object, PLAIN_WRITE};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Put,
    /// Writes if the key is absent.
    Create,
    /// Writes if the key has its first value, and that has not expired.
    Extend,
    /// A round that a client or the sweeper has asked for. Other reads are in `reads`.
    Read,
}

/// What the coordinator of a request knows of the move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topology {
    Old,
    Moving,
    New,
}

/// One round, which may begin at any time. A retry is another request.
#[derive(Debug, Clone, Copy)]
pub struct Request {
    pub is_direct: bool,
    pub ballot: Ballot,
    pub intent: Intent,
    pub key: Key,
    pub topology: Topology,
}

pub const fn direct(ballot: Ballot, intent: Intent) -> Request {
    Request { is_direct: true, ballot, intent, key: 0, topology: Topology::Old }
}

pub const fn proposer(ballot: Ballot, intent: Intent) -> Request {
    Request { is_direct: false, ..direct(ballot, intent) }
}

impl Request {
    pub const fn on_other_key(self) -> Self {
        Request { key: 1, ..self }
    }

    pub const fn knowing(self, topology: Topology) -> Self {
        Request { topology, ..self }
    }
}

/// What can happen beside the rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// One replica syncs in steps of its own, and crashes any number of times.
    Crash,
    /// Any one replica loses its disk, and is rebuilt.
    LostDisk,
    /// A new replica takes the place of another.
    Move,
    /// One plain write of the first key.
    PlainWrite,
    /// Any replica merges the first key's copy of any other.
    Repair,
    /// The first key begins with a value, whose expiry each clock passes in a step of its own.
    Expiry,
    /// One replica has missed that value.
    MissedValue,
}

#[derive(Debug, Clone, Copy)]
pub struct Config<'a> {
    pub replicas: usize,
    pub requests: &'a [Request],
    pub events: &'a [Event],
    pub flaw: Option<Flaw>,
}

impl Config<'_> {
    pub fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    pub fn allows(&self, event: Event) -> bool {
        self.events.contains(&event)
    }

    pub fn count_nodes(&self) -> usize {
        self.replicas + usize::from(self.allows(Event::Move))
    }

    pub fn count_majority(&self) -> usize {
        self.replicas / 2 + 1
    }

    /// False for a direct round that the design rules out.
    pub fn can_run(&self, request: Request) -> bool {
        !request.is_direct
            || ((self.replicas <= 3 || self.has(Flaw::DirectAmongFive))
                && (request.topology != Topology::Moving || self.has(Flaw::DirectDuringMove)))
    }

    /// The object with all writes that the key can get.
    pub fn list_writes(&self, key: Key) -> Object {
        let ordered = self.requests.iter().enumerate().filter(|(_, it)| it.key == key);
        ordered.fold(if key == 0 { PLAIN_WRITE } else { 0 }, |all, (round, _)| all | 1 << round)
    }
}
