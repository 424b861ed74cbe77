//! The expected state of each key of a single node.
//!
//! Each key has one writer, so its history is a sequence of attempts. An attempt without a response
//! is in doubt: it may take effect at any time until the process ends. A buffered write is in doubt
//! after a power failure.

use std::collections::{BTreeMap, BTreeSet};

/// How the only writer of a key writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteMode {
    /// Last write wins: each write replaces all siblings.
    Replace,
    /// Each write carries the causal context of the last response.
    Context,
    /// Writes carry no context: all siblings remain.
    Blind,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopKind {
    PowerFailure,
    /// The process was killed or stopped cleanly; the page cache survives.
    ProcessExit,
}

#[derive(Debug, Clone)]
struct Attempt {
    number: u64,
    /// `None`: a deletion.
    value: Option<Vec<u8>>,
    is_durable: bool,
    is_acked: bool,
}

#[derive(Debug)]
pub struct KeyModel {
    pub mode: WriteMode,
    /// Causal context of the last response; empty if there is none.
    pub context: Vec<u8>,
    /// Siblings found when this process started.
    base: BTreeSet<Vec<u8>>,
    attempts: Vec<Attempt>,
}

#[derive(Default)]
pub struct Model {
    pub keys: BTreeMap<Vec<u8>, KeyModel>,
    next: u64,
}

impl Model {
    /// # Panics
    /// If the key was never added.
    pub fn key(&mut self, key: &[u8]) -> &mut KeyModel {
        match self.keys.get_mut(key) {
            Some(model) => model,
            None => panic!("unknown key {}: add it first", String::from_utf8_lossy(key)),
        }
    }

    /// Adds a key unless it exists.
    pub fn add_key(&mut self, key: Vec<u8>, mode: WriteMode) {
        let fresh =
            || KeyModel { mode, context: Vec::new(), base: BTreeSet::new(), attempts: Vec::new() };
        self.keys.entry(key).or_insert_with(fresh);
    }

    /// Returns an id for a new attempt, unique in the simulation.
    pub fn issue_attempt_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Marks the acknowledged writes that `stop` may have lost as in doubt.
    pub fn on_stop(&mut self, stop: StopKind) {
        for key in self.keys.values_mut() {
            for attempt in &mut key.attempts {
                attempt.is_acked &= attempt.is_durable || stop == StopKind::ProcessExit;
            }
        }
    }
}

impl KeyModel {
    pub fn record_attempt(&mut self, number: u64, value: Option<Vec<u8>>, is_durable: bool) {
        self.attempts.push(Attempt { number, value, is_durable, is_acked: false });
    }

    pub fn record_ack(&mut self, number: u64) {
        for attempt in self.attempts.iter_mut().filter(|attempt| attempt.number == number) {
            attempt.is_acked = true;
        }
    }

    /// Removes an attempt that the node reported as not applied.
    pub fn record_refusal(&mut self, number: u64) {
        self.attempts.retain(|attempt| attempt.number != number);
    }

    pub fn attempt_count(&self) -> usize {
        self.attempts.len()
    }

    /// Whether the key has a value, whatever became of the attempts in doubt.
    pub fn is_certainly_present(&self) -> bool {
        let deleted = self.attempts.iter().any(|attempt| attempt.value.is_none());
        !deleted && (!self.base.is_empty() || self.attempts.iter().any(|attempt| attempt.is_acked))
    }

    /// # Panics
    /// If no outcome of the attempts explains the siblings in `shown`.
    pub fn check_siblings(&self, key: &[u8], shown: &[Vec<u8>]) {
        let distinct: BTreeSet<Vec<u8>> = shown.iter().cloned().collect();
        let fail = |why: &str| -> ! {
            panic!(
                "{} ({:?}): {why}: returned {:?}, base {:?}, attempts {:?}",
                String::from_utf8_lossy(key),
                self.mode,
                format_values(shown.iter()),
                format_values(self.base.iter()),
                self.attempts.iter().map(Attempt::describe).collect::<Vec<_>>()
            )
        };
        if distinct.len() != shown.len() {
            fail("the same write is returned twice");
        }
        let last = self.attempts.iter().rposition(|attempt| attempt.is_acked);
        if !distinct.iter().all(|value| self.is_known(value)) {
            fail("a returned value was never written");
        }
        if distinct.iter().any(|value| self.is_superseded(value, last)) {
            fail("a replaced value is returned");
        }
        if self.mode == WriteMode::Replace && distinct.len() > 1 {
            // An attempt in doubt replaces all siblings, so it never adds a second one.
            if !distinct.iter().all(|value| self.base.contains(value)) {
                fail("several siblings although each write replaces all");
            }
        }
        if self.is_write_missing(&distinct, last) {
            fail("an acknowledged write is missing");
        }
    }

    fn find_attempt(&self, value: &[u8]) -> Option<usize> {
        self.attempts.iter().position(|attempt| attempt.value.as_deref() == Some(value))
    }

    fn is_known(&self, value: &[u8]) -> bool {
        self.base.contains(value) || self.find_attempt(value).is_some()
    }

    /// Unless writes are blind, each acknowledged write hides the earlier acknowledged ones.
    fn is_superseded(&self, value: &[u8], last_acked: Option<usize>) -> bool {
        match (self.find_attempt(value), self.mode) {
            (_, WriteMode::Blind) => false,
            (Some(at), _) => self.attempts[at].is_acked && Some(at) != last_acked,
            (None, _) => last_acked.is_some(),
        }
    }

    fn attempts_in_doubt(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|attempt| !attempt.is_acked)
    }

    fn is_write_missing(&self, shown: &BTreeSet<Vec<u8>>, last: Option<usize>) -> bool {
        if self.mode == WriteMode::Blind {
            let acked = self.attempts.iter().filter(|attempt| attempt.is_acked);
            let must = self.base.iter().chain(acked.filter_map(|a| a.value.as_ref()));
            return must.into_iter().any(|value| !shown.contains(value));
        }
        let must: Vec<&Vec<u8>> = match last {
            Some(at) => self.attempts[at].value.iter().collect(),
            None => self.base.iter().collect(),
        };
        if must.iter().all(|value| shown.contains(*value)) {
            return false;
        }
        // An attempt in doubt may have replaced the missing value: any deletion, or a write that is
        // visible now.
        let deleted = self.attempts_in_doubt().any(|a| a.value.is_none());
        let replaced = self
            .attempts_in_doubt()
            .any(|a| a.value.as_ref().is_some_and(|value| shown.contains(value)));
        !(deleted || replaced)
    }

    /// Accepts what a restarted node returns as the new base.
    pub fn rebase(&mut self, key: &[u8], shown: &[Vec<u8>], context: &[u8]) {
        self.check_siblings(key, shown);
        self.base = shown.iter().cloned().collect();
        self.attempts.clear();
        self.context = context.to_vec();
    }
}

impl Attempt {
    fn describe(&self) -> String {
        let value = match &self.value {
            Some(value) => format_value(value),
            None => format!("delete {}", self.number),
        };
        let durability = if self.is_durable { "durable" } else { "buffered" };
        let state = if self.is_acked { "acknowledged" } else { "in doubt" };
        format!("{value} {durability} {state}")
    }
}

fn format_value(value: &[u8]) -> String {
    String::from_utf8_lossy(&value[..value.len().min(16)]).into_owned()
}

fn format_values<'a>(values: impl Iterator<Item = &'a Vec<u8>>) -> Vec<String> {
    values.map(|value| format_value(value)).collect()
}
