//! Collects the retired actors of keys that never rest.
//!
//! A replica *observes* which entries of a worn key's vector are idle, and records the key as
//! garbage. When that cycle is collected, these entries reject no ghost any more, whatever was
//! written since. The replica then drops them from every object that it stores for the key, until
//! the other replicas have done so too. A restart forgets all observations, which only delays this.

use std::collections::BTreeMap;

use super::garbage::collect_active_actors;
use crate::causality::object::{self, ObjectError, ObjectRef};
use crate::{Actor, Cycle, Dot, KeyspaceId, VersionVector, data_types};

/// A key with more actors is *worn*.
pub const MAX_UNWORN_ACTORS: usize = 16;

/// The only node of a cluster has no ghosts. From this many actors on it waits for no cycles.
pub const MAX_ACTORS_OF_ONLY_NODE: usize = 200;

/// Leaves 1/4 of the entries of a stored vector to merges.
pub const MAX_WRITE_ACTORS: usize = 49_152;

/// Beyond this memory a core observes no further keys.
const MAX_WATCH_BYTES: usize = 2 << 20;
const WATCH_OVERHEAD_BYTES: usize = 256;
const MAX_WATCH_CYCLES: u64 = 64;

const SETTLED_MARK_BITS: u64 = 0x5e77_1ed0_5e77_1ed0;

/// The vector entry which says that every copy has the write `step`. It spreads by merges.
pub(crate) fn to_settled_mark(step: Dot) -> Dot {
    Dot { actor: Actor(step.actor.0 ^ SETTLED_MARK_BITS), ..step }
}

/// What may change in a key's vector once every copy has seen the observed object.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    idle: VersionVector,
    /// A step in the consolidation of a typed value.
    step: Option<Dot>,
}

impl Observation {
    pub fn new(object: &ObjectRef<'_>) -> Self {
        let active = collect_active_actors(object);
        let idle = object.vector_entries().filter(|entry| !active.contains(&entry.actor));
        Observation { idle: idle.collect(), step: data_types::find_unsettled_step(object) }
    }

    fn has_work(&self) -> bool {
        !self.idle.is_empty() || self.step.is_some()
    }

    pub fn is_idle(&self, entry: Dot) -> bool {
        self.idle.contains(entry)
    }

    /// Encodes a later object of the key without the entries that have stayed idle.
    pub fn strip_object(&self, object: &ObjectRef<'_>) -> Result<Vec<u8>, ObjectError> {
        let active = collect_active_actors(object);
        let mut context = object.context();
        context.retain_entries(|entry| !self.idle.contains(entry) || active.contains(&entry.actor));
        let mark = self.step.map(to_settled_mark).filter(|mark| active.contains(&mark.actor));
        mark.into_iter().for_each(|mark| context.observe_through(mark));
        let siblings: Vec<_> = object.siblings().collect();
        let mut stripped = Vec::new();
        object::encode(&context, &siblings, &object.superseded(), &mut stripped)?;
        Ok(stripped)
    }
}

#[derive(Debug)]
struct Watch {
    observed_in: Cycle,
    observed: Observation,
    settled: Option<Observation>,
    bytes: usize,
}

/// The worn keys that one core observes.
#[derive(Debug, Default)]
pub struct WornKeys {
    watches: BTreeMap<(KeyspaceId, Vec<u8>), Watch>,
    bytes: usize,
    cycle: Cycle,
}

impl WornKeys {
    pub fn enter_cycle(&mut self, cycle: Cycle) {
        self.cycle = cycle;
        self.watches.retain(|_, watch| cycle.0.abs_diff(watch.observed_in.0) < MAX_WATCH_CYCLES);
        self.bytes = self.watches.values().map(|watch| watch.bytes).sum();
    }

    pub fn find_settled(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<&Observation> {
        self.watches.get(&(keyspace, key.to_vec()))?.settled.as_ref()
    }

    /// The key's garbage of the cycle `collected` is due, but the key has changed to `object`.
    /// Returns whether a new observation begins: the caller must then record the key as garbage.
    pub fn observe_key(
        &mut self,
        keyspace: KeyspaceId,
        key: &[u8],
        object: &ObjectRef<'_>,
        collected: Cycle,
    ) -> bool {
        let id = (keyspace, key.to_vec());
        if self.watches.get(&id).is_some_and(|watch| collected < watch.observed_in) {
            return false;
        }
        let ended = self.watches.remove(&id);
        self.bytes -= ended.as_ref().map_or(0, |watch| watch.bytes);
        let settled = ended.filter(|it| it.observed_in == collected).map(|it| it.observed);
        let settled = settled.filter(Observation::has_work);
        let is_worn = object.vector_entries().count() > MAX_UNWORN_ACTORS;
        // Includes the settled entries. So they are dropped for two observations, and a replica
        // that is one observation behind cannot bring them back.
        let observed = match is_worn && (settled.is_some() || self.bytes < MAX_WATCH_BYTES) {
            true => Observation::new(object),
            false => Observation::default(),
        };
        if settled.is_none() && !observed.has_work() {
            return false;
        }
        let entries = settled.iter().chain([&observed]).map(|it| size_of_val(it.idle.entries()));
        let bytes = WATCH_OVERHEAD_BYTES + key.len() + entries.sum::<usize>();
        self.bytes += bytes;
        self.watches.insert(id, Watch { observed_in: self.cycle, observed, settled, bytes });
        true
    }
}
