//! The history of all clients, and what each response may therefore contain.
//!
//! Each write has an id that its value starts with. A write that carries a causal context covers
//! the writes its client had seen, and the writes those cover: `seen` is transitively closed. A
//! write may disappear only if a later write covers or replaces it (`supersede`), and must
//! disappear if a visible one covers it.

mod checks;
mod copies;
mod supersede;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::QuorumMode;
use coronet_ring::{Dot, KeyspaceId, NodeId};
use coronet_sim::Rng;

use super::activity::Activity;
use super::availability::{Disturbances, Ending, MajorityRequest};
use super::clocks::ClockErrors;
use crate::checkers::Op;
use crate::checkers::pbs::ReadAfterWrite;
use crate::checkers::session::{KnownWrite, Session};
use crate::checkers::staleness::{Setting, Staleness};
use crate::record::{EventKind, Lane, Recorder};

pub type WriteId = u64;

/// How clients write a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStyle {
    /// With causal contexts, sometimes blind: each sibling remains until a write covers it.
    Siblings,
    LastWriteWins,
    /// Each write reads, merges the siblings and adds one item; no item may get lost.
    Cart,
    /// One client writes durably and reads with strict majorities. With a single replica all
    /// clients write.
    Register,
}

/// What a client may expect of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRules {
    pub style: KeyStyle,
    pub keyspace: KeyspaceId,
    /// Values may be absent when this time has passed since their write.
    pub time_to_live: Option<Duration>,
    /// Each replica drops old values on its own.
    pub is_fifo: bool,
}

impl KeyRules {
    pub fn new(style: KeyStyle) -> KeyRules {
        KeyRules { style, keyspace: KeyspaceId::DEFAULT, time_to_live: None, is_fifo: false }
    }

    pub fn can_lose_values(&self) -> bool {
        self.is_fifo || self.time_to_live.is_some()
    }
}

/// What a client intends when it sends a write.
#[derive(Debug, Clone, Default)]
pub struct Intent {
    pub has_token: bool,
    /// The write supersedes every sibling on its issuing replica.
    pub replaces: bool,
    /// The issuing replica cannot be a fallback replica.
    pub is_strict: bool,
    /// The writes that its context covers.
    pub seen: BTreeSet<WriteId>,
    /// Its context stems from a read that counted a fallback replica.
    pub has_sloppy_context: bool,
}

/// Outcome of a write, as far as its client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// In progress, in doubt, or the response was lost.
    Unknown,
    Acknowledged(Acknowledgment),
    /// The node reported that the write was not applied.
    NotApplied,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgment {
    /// Arrival time of the response.
    pub at: Nanos,
    pub acks: u8,
    /// Whether `acks` includes fallback replicas.
    pub is_sloppy: bool,
    /// Whether the replicas synced the write before they acknowledged it.
    pub is_durable: bool,
    /// The write was sent once, and its coordinator had no time to try a second issuing replica.
    pub is_applied_once: bool,
    /// The coordinator of the write.
    pub by: NodeId,
}

#[derive(Debug, Clone)]
pub struct Write {
    pub key: Vec<u8>,
    pub is_delete: bool,
    /// Only writes with a token are retried.
    pub has_token: bool,
    /// The write supersedes every sibling on its issuing replica.
    pub replaces: bool,
    /// The earlier writes that this write covers.
    pub seen: BTreeSet<WriteId>,
    has_sloppy_context: bool,
    pub outcome: Outcome,
    /// Time of the first attempt.
    pub start_time: Nanos,
    value: Vec<u8>,
}

#[derive(Debug, Clone)]
pub struct ReadResult {
    /// Time of the request.
    pub since: Nanos,
    /// Nodes that responded.
    pub responses: u8,
    /// Whether `responses` includes fallback replicas.
    pub is_sloppy: bool,
    /// Lower bound of the replicas that hold the result: 1 unless the read was monotonic.
    pub copies: u8,
    /// The coordinator of the read.
    pub by: NodeId,
    pub is_hedged: bool,
    /// Time of the response.
    pub until: Nanos,
    pub ids: BTreeSet<WriteId>,
}

/// A read after a write of the same key where R + W <= N.
#[derive(Debug)]
struct StalenessSample {
    key: Vec<u8>,
    setting: Setting,
    access: ReadAfterWrite,
    is_stale: bool,
}

/// Content of a dot: value hash, timestamp, tombstone.
type DotContent = (u64, u64, bool);

#[derive(Default)]
pub struct History {
    pub writes: BTreeMap<WriteId, Write>,
    writes_by_key: BTreeMap<Vec<u8>, Vec<WriteId>>,
    /// Maps each write to the writes that cover it.
    covering_writes: BTreeMap<WriteId, Vec<WriteId>>,
    rules: BTreeMap<Vec<u8>, KeyRules>,
    dots: BTreeMap<(Vec<u8>, Dot), DotContent>,
    register_reads: BTreeMap<Vec<u8>, Vec<Op>>,
    /// Set in runs without faults, which measure staleness: typical one-way delay between nodes in
    /// microseconds, and late messages per million.
    pub staleness_conditions: Option<(u64, u32)>,
    staleness_samples: Vec<StalenessSample>,
    pub staleness: Staleness,
    /// Replicas of a key; while `is_resizing` and clients run, their upper bound.
    pub replicas: u8,
    /// N of the definitions of all keyspaces.
    pub defined_n: u8,
    /// N changes in this run. Registers check that majorities overlap nevertheless.
    pub is_resizing: bool,
    /// Whether the default quorum mode is strict.
    pub is_strict: bool,
    /// Whether Redis commands have one order per key.
    pub(super) is_resp_ordered: bool,
    /// The limit of the nodes, in seeds that write values near it.
    pub(super) max_value_bytes: Option<usize>,
    /// Writes without a context replace what the issuing replica has.
    pub blind_writes_replace: bool,
    /// Process ends; each may have lost buffered writes.
    pub process_ends: Vec<Nanos>,
    /// Whether reads of register keys are monotonic.
    pub has_monotonic_reads: bool,
    /// Disk replacements; each may have lost one copy of every key.
    pub disk_losses: Vec<Nanos>,
    /// Hosts whose disk may lose any copy now, until it is replaced.
    pub corrupt_disks: BTreeSet<usize>,
    /// All wall clocks follow virtual time in this run.
    pub has_exact_clocks: bool,
    pub(super) clock_errors: ClockErrors,
    /// Every disk lasts for the whole run.
    pub has_stable_disks: bool,
    /// Keys of the feed and the queue; they count in the sums of the default keyspace.
    pub other_keys: Vec<Vec<u8>>,
    pub hosts: usize,
    /// Changes of the topology that were attempted.
    pub topology_changes: usize,
    pub(super) first_topology_change: Option<Nanos>,
    /// Upper bound of the cycles of garbage collection while clients write.
    pub cycles: usize,
    pub disturbances: Disturbances,
    pub recorder: Option<Rc<Recorder>>,
    pub violations: Vec<String>,
    pub acknowledged: u64,
    pub reads: u64,
    pub activity: Activity,
}

/// The value of a write: its id and `len` bytes that are generated from the id.
pub fn build_value(id: WriteId, len: usize) -> Vec<u8> {
    let mut value = format!("{id}:").into_bytes();
    let start = value.len();
    value.resize(start + len, 0);
    Rng::new(id).fill(&mut value[start..]);
    value
}

/// The write id that a value starts with; zero if there is none.
pub fn parse_write_id(value: &[u8]) -> WriteId {
    let digits: Vec<u8> = value.iter().copied().take_while(u8::is_ascii_digit).take(20).collect();
    String::from_utf8_lossy(&digits).parse().unwrap_or(0)
}

pub fn format_key(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

impl History {
    pub fn add_key(&mut self, key: &[u8], rules: KeyRules) {
        self.rules.insert(key.to_vec(), rules);
    }

    pub fn keys(&self) -> Vec<Vec<u8>> {
        self.rules.keys().cloned().collect()
    }

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.rules.contains_key(key)
    }

    pub fn rules(&self, key: &[u8]) -> KeyRules {
        self.rules.get(key).copied().unwrap_or(KeyRules::new(KeyStyle::Siblings))
    }

    pub fn style(&self, key: &[u8]) -> KeyStyle {
        self.rules(key).style
    }

    pub fn write_count(&self, key: &[u8]) -> usize {
        self.writes_by_key.get(key).map_or(0, Vec::len)
    }

    /// Records a new write; returns its id and value. `content` makes the value from the id;
    /// without it the write deletes.
    pub fn begin_write(
        &mut self,
        key: &[u8],
        content: Option<impl FnOnce(WriteId) -> Vec<u8>>,
        intent: Intent,
        start_time: Nanos,
    ) -> (WriteId, Option<Vec<u8>>) {
        let id = self.writes.len() as u64 + 1;
        let value = content.map(|content| content(id));
        let Intent { has_token, replaces, is_strict, mut seen, has_sloppy_context } = intent;
        if replaces && is_strict {
            seen.extend(self.find_fully_replicated_writes(key));
        }
        seen.iter().for_each(|old| self.covering_writes.entry(*old).or_default().push(id));
        self.writes_by_key.entry(key.to_vec()).or_default().push(id);
        let write = Write {
            key: key.to_vec(),
            is_delete: value.is_none(),
            has_token,
            replaces,
            seen,
            has_sloppy_context,
            outcome: Outcome::Unknown,
            start_time,
            value: value.clone().unwrap_or_default(),
        };
        self.writes.insert(id, write);
        (id, value)
    }

    pub fn end_write(&mut self, id: WriteId, outcome: Outcome) {
        if matches!(outcome, Outcome::Acknowledged(_)) {
            self.acknowledged += 1;
        }
        if let Some(write) = self.writes.get_mut(&id) {
            write.outcome = outcome;
        }
    }

    /// The write and all writes it covers.
    pub fn collect_causal_past(&self, id: WriteId) -> BTreeSet<WriteId> {
        let mut all = self.writes.get(&id).map(|write| write.seen.clone()).unwrap_or_default();
        all.insert(id);
        all
    }

    pub fn report_violation(&mut self, key: &[u8], what: &str) {
        let line = format!("{}: {what}", format_key(key));
        if let Some(recorder) = &self.recorder {
            recorder.record_instant(EventKind::Failure, Lane::Client(0), || line.clone());
        }
        self.violations.push(line);
    }

    /// Maps values to writes. Reports values that were never written, belong to another key, or to
    /// a write that was not applied.
    pub fn identify_writes(&mut self, key: &[u8], values: &[Vec<u8>]) -> BTreeSet<WriteId> {
        let mut ids = BTreeSet::new();
        for value in values {
            let id = parse_write_id(value);
            let problem = match self.writes.get(&id) {
                Some(write) if write.key != key => Some("belongs to another key"),
                Some(write) if write.is_delete || write.value != *value => {
                    Some("is not what was written")
                }
                Some(write) if write.outcome == Outcome::NotApplied => {
                    Some("is visible although it was reported as \"not applied\"")
                }
                Some(_) => None,
                None => Some("was never written"),
            };
            if let Some(problem) = problem {
                self.report_violation(key, &format!("phantom: value {id} {problem}"));
            }
            if !ids.insert(id) {
                self.report_violation(key, &format!("value {id} is returned twice"));
            }
        }
        ids
    }

    pub fn is_last_write_wins(&self, key: &[u8]) -> bool {
        match self.style(key) {
            KeyStyle::LastWriteWins => true,
            KeyStyle::Register => self.replicas == 1 && !self.is_resizing,
            KeyStyle::Siblings | KeyStyle::Cart => false,
        }
    }

    /// Whether requests must set last write wins, because the keyspace returns siblings.
    pub fn is_last_write_requested(&self, key: &[u8]) -> bool {
        let rules = self.rules(key);
        self.is_last_write_wins(key)
            && (rules.keyspace == KeyspaceId::DEFAULT || rules.can_lose_values())
    }

    /// Whether a write with this context supersedes all that its issuing replica has.
    pub fn is_replacing_write(&self, key: &[u8], context: &[u8], is_delete: bool) -> bool {
        let is_blind = context.is_empty();
        self.is_last_write_wins(key) || (is_blind && (is_delete || self.blind_writes_replace))
    }

    /// Whether only replicas of the preference list count; `None` is the mode of the cluster.
    pub fn is_strict_mode(&self, mode: Option<QuorumMode>) -> bool {
        mode.map_or(self.is_strict, |mode| mode == QuorumMode::Strict)
    }

    /// Reports a request that had to succeed.
    /// Whether the write and the values that it may leave as siblings exceed the limit together.
    pub(super) fn can_exceed_limit(&self, id: WriteId) -> bool {
        let Some(write) = self.writes.get(&id).filter(|it| !it.replaces && !it.is_delete) else {
            return false;
        };
        let left = self.writes_of(&write.key).filter(|(other, _)| !write.seen.contains(other));
        let bytes: usize = left.map(|(_, other)| other.value.len()).sum();
        self.max_value_bytes.is_some_and(|limit| bytes > limit)
    }

    pub fn check_availability(&mut self, request: &MajorityRequest, ending: Ending, now: Nanos) {
        self.disturbances.notice_wal_refusals(now);
        let found = self.disturbances.find_violation(request, ending, now, self.min_replicas());
        found.iter().for_each(|what| self.report_violation(b"", what));
    }

    /// Records in the client's session that its own write is visible.
    pub fn record_own_write(&self, session: &mut Session, key: &[u8], id: WriteId) {
        let write = self.writes.get(&id).filter(|write| !write.is_delete);
        if let Some(Outcome::Acknowledged(ack)) = write.map(|write| write.outcome)
            && !ack.is_sloppy
        {
            session.record_write(key, KnownWrite { id, copies: ack.acks });
        }
    }

    pub fn write(&self, id: WriteId) -> Option<&Write> {
        self.writes.get(&id)
    }

    pub fn writes_of(&self, key: &[u8]) -> impl Iterator<Item = (&WriteId, &Write)> {
        let ids = self.writes_by_key.get(key).map(Vec::as_slice).unwrap_or_default();
        ids.iter().filter_map(|id| self.writes.get_key_value(id))
    }

    pub fn find_covering_writes(&self, id: WriteId) -> impl Iterator<Item = (&WriteId, &Write)> {
        let ids = self.covering_writes.get(&id).map(Vec::as_slice).unwrap_or_default();
        ids.iter().filter_map(|id| self.writes.get_key_value(id))
    }

    pub fn has_any_process_ended(&self) -> bool {
        !self.process_ends.is_empty()
    }

    /// Only a write with a token is retried, and may then get a second dot.
    pub fn has_one_dot(&self, id: WriteId) -> bool {
        self.writes.get(&id).is_some_and(|write| !write.has_token)
    }

    fn is_delete(&self, id: WriteId) -> bool {
        self.writes.get(&id).is_some_and(|write| write.is_delete)
    }
}
