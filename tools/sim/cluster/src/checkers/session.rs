//! Session guarantees: a client reads its own acknowledged writes and what it has read before, if
//! the strict read quorum overlaps the replicas that have it.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownWrite {
    pub id: u64,
    /// Lower bound of the replicas that store the write.
    pub copies: u8,
}

/// Known writes of one client, by key.
#[derive(Debug, Clone, Default)]
pub struct Session {
    known: BTreeMap<Vec<u8>, BTreeMap<u64, u8>>,
}

impl Session {
    /// Records a write that the client made or read. A larger count of copies replaces a smaller
    /// one.
    pub fn record_write(&mut self, key: &[u8], known: KnownWrite) {
        let copies = self.known.entry(key.to_vec()).or_default().entry(known.id).or_default();
        *copies = known.copies.max(*copies);
    }

    /// Session guarantees end when replicas may have lost data.
    pub fn clear(&mut self) {
        self.known.clear();
    }

    /// Known writes that a strict read of `responses` of `replicas` should have returned.
    /// `is_explained` selects the writes that the read returned or that a later write covers.
    pub fn find_missed_writes(
        &self,
        key: &[u8],
        responses: u8,
        replicas: u8,
        is_explained: impl Fn(u64) -> bool,
    ) -> Vec<u64> {
        let known = self.known.get(key).into_iter().flatten();
        let must = known.filter(|(_, copies)| copies.saturating_add(responses) > replicas);
        must.map(|(id, _)| *id).filter(|id| !is_explained(*id)).collect()
    }
}
