//! Session guarantees: a client reads its own acknowledged writes and what it has read before, if
//! the strict read quorum overlaps the replicas that have it.

use std::collections::BTreeMap;

/// A write the client knows of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Known {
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
    pub fn learn(&mut self, key: &[u8], known: Known) {
        let copies = self.known.entry(key.to_vec()).or_default().entry(known.id).or_default();
        *copies = known.copies.max(*copies);
    }

    /// Call this after replicas may have lost data.
    pub fn forget(&mut self) {
        self.known.clear();
    }

    /// Known writes that a strict read of `responses` of `replicas` should have returned: not
    /// `shown`, and not covered by a later write.
    pub fn missed(
        &self,
        key: &[u8],
        (responses, replicas): (u8, u8),
        is_covered: impl Fn(u64) -> bool,
        shown: impl Fn(u64) -> bool,
    ) -> Vec<u64> {
        let known = self.known.get(key).into_iter().flatten();
        let must = known.filter(|(_, copies)| copies.saturating_add(responses) > replicas);
        must.map(|(id, _)| *id).filter(|id| !shown(*id) && !is_covered(*id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missed(session: &Session, responses: u8, shown: &[u64], covered: &[u64]) -> Vec<u64> {
        let read = (responses, 3);
        session.missed(b"k", read, |id| covered.contains(&id), |id| shown.contains(&id))
    }

    #[test]
    fn own_write_must_be_read_if_quorums_overlap() {
        let mut session = Session::default();
        session.learn(b"k", Known { id: 1, copies: 2 });
        assert!(missed(&session, 2, &[1], &[]).is_empty());
        assert!(missed(&session, 2, &[9], &[1]).is_empty(), "a later write replaced it");
        assert!(
            missed(&session, 1, &[], &[]).is_empty(),
            "the read may have reached only the third replica"
        );
        assert_eq!(missed(&session, 2, &[9], &[]), [1]);
    }

    #[test]
    fn value_read_once_must_stay_visible_to_read_of_all() {
        let mut session = Session::default();
        session.learn(b"k", Known { id: 5, copies: 1 });
        assert!(missed(&session, 2, &[], &[]).is_empty());
        assert_eq!(missed(&session, 3, &[], &[]), [5]);
        session.forget();
        assert!(missed(&session, 3, &[], &[]).is_empty());
    }

    #[test]
    fn larger_copy_count_wins() {
        let mut session = Session::default();
        session.learn(b"k", Known { id: 5, copies: 3 });
        session.learn(b"k", Known { id: 5, copies: 1 });
        assert_eq!(missed(&session, 1, &[], &[]), [5]);
    }
}
