//! Decides how much of an object goes when its candidate is due.

use coronet_lsm::WriteBatch;
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::garbage::strip_garbage;
use coronet_ring::causality::token_clock::TokenClock;
use coronet_ring::rpc::listing::hash_object;
use coronet_ring::{Dot, ObjectRef};

use super::index::{Candidate, GarbageIndex, ObjectStamp};
use crate::node::NodeEnv;

/// The stored object of a candidate that is due.
pub(in crate::node::shard::store) struct DueObject<'a> {
    pub candidate: &'a Candidate,
    pub engine_key: &'a [u8],
    pub bytes: &'a [u8],
    pub object: ObjectRef<'a>,
}

impl DueObject<'_> {
    /// Records the object as a candidate of the current cycle.
    fn renew_candidate<E: NodeEnv>(&self, index: &GarbageIndex<E>, batch: &mut WriteBatch) {
        let stamp = ObjectStamp::new(&self.object);
        index.record_candidate(batch, self.candidate.keyspace, self.engine_key, stamp);
    }

    /// Releases up to 0.3.0 have hashed all of each object.
    fn is_unchanged(&self) -> bool {
        let digest = self.candidate.digest;
        digest == ObjectStamp::new(&self.object).digest || digest == hash_object(self.bytes)
    }

    /// The object to store instead, empty if nothing is left; `None` if it stays as it is.
    pub fn strip<E: NodeEnv>(
        &self,
        index: &GarbageIndex<E>,
        batch: &mut WriteBatch,
        has_stale_nodes: bool,
        now: TokenClock,
    ) -> Option<Vec<u8>> {
        if seeded(Bug::RewrittenKeyCollected) {
            return Some(Vec::new());
        }
        let is_unchanged = self.is_unchanged();
        // A stale node may mutate its old state, which then has a dot that is no ghost.
        if has_stale_nodes && self.object.siblings().any(|sibling| sibling.typed) {
            if is_unchanged {
                self.renew_candidate(index, batch);
            }
            return None;
        }
        match is_unchanged {
            // Short cycles end before an application's last repetition.
            true if self.object.superseded().can_be_repeated(now) => {
                self.renew_candidate(index, batch);
                None
            }
            true => strip_garbage(&self.object).ok().map(Option::unwrap_or_default),
            false => self.strip_retired_actors(index, batch),
        }
    }

    /// The dots of which no trace may be left, now or once the values expire. The others of a
    /// changed object can be recent.
    pub fn list_collected_dots(&self, stripped: &[u8]) -> Vec<Dot> {
        let is_unchanged = self.is_unchanged();
        let left = ObjectRef::decode(stripped).unwrap_or_default().context();
        let dots = self.object.vector_entries().chain(self.object.dot_entries());
        dots.filter(|dot| is_unchanged || !left.contains(*dot)).collect()
    }

    /// Advances the observation of a key that has changed. Returns its object without the retired
    /// actors, if an observation has ended.
    fn strip_retired_actors<E: NodeEnv>(
        &self,
        index: &GarbageIndex<E>,
        batch: &mut WriteBatch,
    ) -> Option<Vec<u8>> {
        let Candidate { keyspace, cycle, .. } = *self.candidate;
        let mut worn_keys = index.worn_keys.borrow_mut();
        if !worn_keys.observe_key(keyspace, self.engine_key, &self.object, cycle) {
            return None;
        }
        self.renew_candidate(index, batch);
        worn_keys.find_settled(keyspace, self.engine_key)?.strip_object(&self.object).ok()
    }
}
