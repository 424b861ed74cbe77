//! The history of writes, and what a crash may leave of it.
//!
//! The engine guarantees that a *prefix of the WAL* survives, without gaps or phantoms. The prefix
//! covers every durable write that was acknowledged or read; after the death of the process alone,
//! also every such buffered write.

use std::collections::BTreeMap;

use super::recreated::RecreatedKeyspace;
use coronet_lsm::{Error, Millis, Seq, SyncMode};

/// What readers see: keys (see `super::to_model_key`) with their values.
pub type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// What is stored, expired values included.
type State = BTreeMap<Vec<u8>, StoredValue>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredValue {
    pub value: Vec<u8>,
    pub expires_at: Millis,
}

/// The value that a reader sees at `now`.
fn read_visible_value(stored: Option<&StoredValue>, now: Millis) -> Option<&[u8]> {
    stored.filter(|stored| stored.expires_at > now).map(|stored| &*stored.value)
}

/// A put, or a delete (`None`).
pub type Op = (Vec<u8>, Option<StoredValue>);

/// How a run of the engine ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Power failure: writes that were not synced survive in part.
    Power,
    /// The process was killed: everything written to the page cache survives.
    Process,
    /// The engine was closed: every write survives.
    Closed,
}

pub struct Batch {
    pub ops: Vec<Op>,
    durability: SyncMode,
    is_acked: bool,
    /// A reader has returned a value of this batch.
    is_seen: bool,
}

impl Batch {
    fn is_required_after(&self, end: End) -> bool {
        match end {
            End::Closed => true,
            End::Process => self.is_acked || self.is_seen,
            End::Power => self.durability == SyncMode::Durable && (self.is_acked || self.is_seen),
        }
    }
}

/// The history of one run of the engine, on top of the state that the previous run left.
#[derive(Default)]
pub struct Model {
    base: State,
    history: Vec<Batch>,
    first_failed: Option<usize>,
    newest_seq: Seq,
    /// Number of batches in all runs; makes every value unique.
    pub total: u64,
    pub recreated: RecreatedKeyspace,
}

impl Model {
    /// Adds a batch that was written to the WAL; returns its index in the history.
    pub fn record_write(&mut self, ops: Vec<Op>, durability: SyncMode, seq: Seq) -> usize {
        assert!(seq > self.newest_seq, "{seq:?} was assigned after {:?}", self.newest_seq);
        self.newest_seq = seq;
        self.total += 1;
        self.history.push(Batch { ops, durability, is_acked: false, is_seen: false });
        self.history.len() - 1
    }

    /// Records the result of the commit of batch `at`.
    pub fn record_result(&mut self, at: usize, result: Result<Seq, Error>) {
        match result {
            Ok(_) => {
                if let Some(failed) = self.first_failed {
                    assert!(at < failed, "write {at} acknowledged although write {failed} failed");
                }
                self.history[at].is_acked = true;
            }
            Err(_) => {
                assert!(!self.history[at].is_acked);
                self.first_failed = Some(self.first_failed.map_or(at, |first| first.min(at)));
            }
        }
    }

    /// Number of batches in this run.
    pub fn len(&self) -> usize {
        self.history.len()
    }

    pub fn count_acked(&self) -> usize {
        self.history.iter().filter(|batch| batch.is_acked).count()
    }

    /// Length of the prefix that is visible to every reader that starts now.
    pub fn committed_len(&self) -> usize {
        self.history.iter().rposition(|batch| batch.is_acked).map_or(0, |at| at + 1)
    }

    /// Length of the prefix that must survive.
    pub fn required_len(&self, end: End) -> usize {
        self.history.iter().rposition(|batch| batch.is_required_after(end)).map_or(0, |at| at + 1)
    }

    /// Checks the result of a get that started at `now`, when `committed` batches were committed.
    /// Marks the batch it has read as seen.
    pub fn check_get(&mut self, key: &[u8], value: Option<&[u8]>, committed: usize, now: Millis) {
        let before = self.history[..committed].iter().rev().flat_map(|b| b.ops.iter().rev());
        let oldest = before
            .filter(|(written, _)| written == key)
            .map(|(_, stored)| stored.as_ref())
            .next()
            .unwrap_or_else(|| self.base.get(key));
        let oldest = read_visible_value(oldest, now).map(<[u8]>::to_vec);
        if oldest.as_deref() == value {
            return;
        }
        let shown = self.history[committed..].iter_mut().find(|batch| {
            let last = batch.ops.iter().rev().find(|(written, _)| written == key);
            last.is_some_and(|(_, stored)| read_visible_value(stored.as_ref(), now) == value)
        });
        match shown {
            // An absent value does not identify which of several deletes was read.
            Some(batch) => batch.is_seen |= value.is_some(),
            None => panic!(
                "get {} returned {}, expected {} or a later value",
                String::from_utf8_lossy(key),
                describe_value(value),
                describe_value(oldest.as_deref())
            ),
        }
    }

    /// Checks a full scan whose snapshot was taken at `now`, when between `from` and `to` batches
    /// were visible.
    pub fn check_scan(&self, contents: &Contents, from: usize, to: usize, now: Millis) {
        if self.find_prefix(contents, from, to, now).is_none() {
            panic!(
                "scan shows no prefix in {from}..={to}: {}",
                self.describe_differences(contents, from, now)
            );
        }
    }

    /// Checks the contents after a restart at `now`, and starts the history of the next run from
    /// them.
    pub fn check_recovered(&mut self, contents: &Contents, end: End, now: Millis) {
        let from = self.required_len(end);
        let to = self.history.len();
        let Some(upto) = self.find_prefix(contents, from, to, now) else {
            panic!(
                "after {end:?} {} entries are no prefix of {from}..={to} writes ({} acked): {}",
                contents.len(),
                self.count_acked(),
                self.describe_differences(contents, from, now)
            );
        };
        // Several prefixes may give these contents. They stay equal, because values are unique and
        // expired entries stay expired.
        self.base = self.replay_prefix(upto);
        self.base.retain(|_, stored| stored.expires_at > now);
        self.history.clear();
        self.first_failed = None;
    }

    /// Every key that was ever written or found.
    pub fn collect_keys(&self) -> Vec<Vec<u8>> {
        let written = self.history.iter().flat_map(|batch| &batch.ops).map(|(key, _)| key);
        let mut keys: Vec<_> = self.base.keys().chain(written).cloned().collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// What readers see at `now` after the first `upto` batches.
    pub fn compute_contents(&self, upto: usize, now: Millis) -> Contents {
        let shown = |(key, stored)| Some((key, read_visible_value(Some(&stored), now)?.to_vec()));
        self.replay_prefix(upto).into_iter().filter_map(shown).collect()
    }

    fn replay_prefix(&self, upto: usize) -> State {
        let mut state = self.base.clone();
        for (key, stored) in self.history[..upto].iter().flat_map(|batch| &batch.ops) {
            apply_op(&mut state, key, stored);
        }
        state
    }

    /// The shortest prefix within `from..=to` batches that gives `contents` at `now`.
    pub fn find_prefix(
        &self,
        contents: &Contents,
        from: usize,
        to: usize,
        now: Millis,
    ) -> Option<usize> {
        let mut state = self.replay_prefix(from);
        let mut wrong = state.keys().filter(|key| has_mismatch(&state, contents, key, now)).count()
            + contents.keys().filter(|key| !state.contains_key(*key)).count();
        for upto in from..=to {
            if wrong == 0 {
                return Some(upto);
            }
            for (key, stored) in self.history.get(upto).into_iter().flat_map(|batch| &batch.ops) {
                wrong -= usize::from(has_mismatch(&state, contents, key, now));
                apply_op(&mut state, key, stored);
                wrong += usize::from(has_mismatch(&state, contents, key, now));
            }
        }
        None
    }

    fn describe_differences(&self, contents: &Contents, from: usize, now: Millis) -> String {
        let state = self.compute_contents(from, now);
        let mut keys: Vec<&Vec<u8>> = state.keys().chain(contents.keys()).collect();
        keys.sort();
        keys.dedup();
        let wrong = keys.into_iter().filter(|key| state.get(*key) != contents.get(*key));
        let mut text = format!("differences to the state after {from} writes:");
        for key in wrong.take(12) {
            let writes: Vec<usize> = (0..self.history.len())
                .filter(|at| self.history[*at].ops.iter().any(|(written, _)| written == key))
                .collect();
            text.push_str(&format!(
                "\n  {}: expected {}, found {}, written by {writes:?}",
                String::from_utf8_lossy(key),
                describe_value(state.get(key).map(Vec::as_slice)),
                describe_value(contents.get(key).map(Vec::as_slice))
            ));
        }
        text
    }
}

fn has_mismatch(state: &State, contents: &Contents, key: &[u8], now: Millis) -> bool {
    read_visible_value(state.get(key), now) != contents.get(key).map(Vec::as_slice)
}

fn apply_op(state: &mut State, key: &[u8], stored: &Option<StoredValue>) {
    match stored {
        Some(stored) => state.insert(key.to_vec(), stored.clone()),
        None => state.remove(key),
    };
}

/// The start of a value, which identifies the write (see `workload::make_value`), and its length.
fn describe_value(value: Option<&[u8]>) -> String {
    match value {
        None => "nothing".into(),
        Some(value) => {
            let head = String::from_utf8_lossy(&value[..value.len().min(12)]).into_owned();
            format!("{head:?} ({} bytes)", value.len())
        }
    }
}
