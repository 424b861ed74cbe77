//! Model of a keyspace that the workload creates and drops repeatedly.

use super::model::Contents;
use coronet_lsm::KeyspaceId;
use std::collections::BTreeSet;

pub const RECREATED: KeyspaceId = KeyspaceId(77);

/// Whether the keyspace may and must exist, and what it must contain.
#[derive(Debug, Default)]
pub struct RecreatedKeyspace {
    /// Number of times the keyspace was created. Each value contains the generation that wrote it.
    generation: u64,
    may_exist: bool,
    must_exist: bool,
    /// Keys with an acknowledged durable write in this generation.
    acked: BTreeSet<Vec<u8>>,
}

impl RecreatedKeyspace {
    /// The value of every entry of this generation.
    pub fn format_value(&self) -> String {
        format!("gen. {}", self.generation)
    }

    pub fn begin_create(&mut self) {
        if !self.may_exist {
            self.generation += 1;
        }
        self.may_exist = true;
    }

    /// Records that the creation is durable.
    pub fn confirm_create(&mut self) {
        self.must_exist = true;
    }

    pub fn record_write(&mut self, key: Vec<u8>) {
        self.acked.insert(key);
    }

    pub fn begin_drop(&mut self) {
        self.must_exist = false;
        self.acked.clear();
    }

    /// Records that the drop is durable.
    pub fn confirm_drop(&mut self) {
        self.may_exist = false;
    }

    /// Checks the contents of the keyspace; `found` is `None` if the keyspace does not exist.
    pub fn check_contents(&self, found: Option<&Contents>) {
        let Some(found) = found else {
            assert!(!self.must_exist, "the keyspace is lost: {self:?}");
            return;
        };
        assert!(self.may_exist, "the dropped keyspace exists: {self:?}");
        let expected = self.format_value();
        for (key, value) in found {
            let key = String::from_utf8_lossy(key);
            let value = String::from_utf8_lossy(value);
            assert!(value == expected, "{key} has {value}, not {expected}");
        }
        let lost = self.acked.iter().find(|key| !found.contains_key(*key));
        assert!(lost.is_none(), "an acknowledged write is lost: {lost:?} of {self:?}");
    }

    /// Checks the keyspace after a restart, and adopts its contents as the expected state.
    pub fn check_recovered(&mut self, found: Option<&Contents>) {
        self.check_contents(found);
        self.may_exist = found.is_some();
        self.must_exist = found.is_some();
        self.acked = found.into_iter().flat_map(|found| found.keys().cloned()).collect();
    }
}
