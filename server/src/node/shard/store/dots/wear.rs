//! Keeps the version vector of a worn key within its limits; `coronet_ring::causality::retired`
//! has the rules.

use coronet_ring::causality::context::MAX_VECTOR_ENTRIES;
use coronet_ring::causality::object::count_actors;
use coronet_ring::causality::retired::{
    MAX_ACTORS_OF_ONLY_NODE, MAX_UNWORN_ACTORS, MAX_WRITE_ACTORS, Observation,
};
use coronet_ring::causality::update::AppliedChange;
use coronet_ring::data_types::Surroundings;
use coronet_ring::{CausalContext, KeyspaceId, ObjectError, ObjectRef, Topology};

use super::Dots;
use crate::node::NodeEnv;
use crate::node::shard::engine_key::to_partition;

#[inline]
pub(in crate::node::shard) fn is_worn(object: &[u8]) -> bool {
    count_actors(object) > MAX_UNWORN_ACTORS
}

/// A key whose new object or context may be [worn](is_worn).
pub(in crate::node::shard) struct WornKey<'a, E: NodeEnv> {
    pub dots: &'a Dots<E>,
    pub keyspace: KeyspaceId,
    /// Starts with the partition.
    pub key: &'a [u8],
}

impl<E: NodeEnv> WornKey<'_, E> {
    /// Drops the collected actors that a merge has brought back.
    #[cold]
    pub fn trim_object(&self, bytes: &mut Vec<u8>) -> Result<(), ObjectError> {
        let dots = self.dots;
        let object = ObjectRef::decode(bytes)?;
        let own_counter = object.vector().get(dots.actors.get(to_partition(self.key)));
        let worn_keys = dots.garbage.worn_keys();
        if !dots.context.has_peers() && count_actors(bytes) > MAX_ACTORS_OF_ONLY_NODE {
            *bytes = Observation::new(&object).strip_object(&object)?;
            dots.garbage.forget_dots(own_counter);
        } else if let Some(settled) = worn_keys.find_settled(self.keyspace, self.key) {
            *bytes = settled.strip_object(&object)?;
        }
        Ok(())
    }

    /// A client's context without the collected actors, for whose writes a removal would wait.
    pub(super) fn trim_context(
        &self,
        stored: Option<&[u8]>,
        context: &CausalContext,
    ) -> Option<CausalContext> {
        // A context of the greatest length tells by that length that it is incomplete.
        if !(MAX_UNWORN_ACTORS + 1..MAX_VECTOR_ENTRIES).contains(&context.vector().len()) {
            return None;
        }
        let worn_keys = self.dots.garbage.worn_keys();
        let settled = worn_keys.find_settled(self.keyspace, self.key)?;
        let stored = ObjectRef::decode(stored?).ok()?.vector();
        let mut trimmed = context.clone();
        trimmed.retain_entries(|entry| stored.contains(entry) || !settled.is_idle(entry));
        Some(trimmed)
    }

    /// Also trims the client's context, which its next write would bring back.
    #[cold]
    pub(super) fn trim_write(
        &self,
        bytes: &mut Vec<u8>,
        applied: &mut AppliedChange,
    ) -> Result<(), ObjectError> {
        let before = ObjectRef::decode(bytes)?.vector();
        self.trim_object(bytes)?;
        let after = ObjectRef::decode(bytes)?.vector();
        applied.context.retain_entries(|entry| after.contains(entry) || !before.contains(entry));
        check_actors(bytes, MAX_WRITE_ACTORS)
    }
}

fn check_actors(bytes: &[u8], limit: usize) -> Result<(), ObjectError> {
    let vector = count_actors(bytes);
    if vector <= limit {
        return Ok(());
    }
    let object = ObjectRef::decode(bytes)?;
    let value = object.siblings().map(|sibling| sibling.value.len()).max().unwrap_or(0);
    let dots = object.dot_entries().count();
    Err(ObjectError::TooLarge { siblings: object.len(), vector, dots, value })
}

impl<E: NodeEnv> Dots<E> {
    pub fn describe_surroundings(&self, keyspace: KeyspaceId, wall_micros: u64) -> Surroundings {
        Surroundings {
            wall_micros,
            has_peers: self.context.has_peers(),
            has_partners: self.context.has_partners(),
            has_stale_nodes: self
                .context
                .replica_sets()
                .topology()
                .is_some_and(Topology::has_stale_nodes),
            can_have_expired: self.expiring.contains(keyspace),
        }
    }
}
