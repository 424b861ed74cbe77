//! Counts the keys and values that clients have written to a keyspace, and those that are live.

use std::cell::Cell;

use coronet_lsm::EngineStats;
use coronet_ring::ObjectRef;

use super::keyspaces::OpenKeyspace;
use crate::node::NodeEnv;
use crate::node::counters::{ClientBytes, add};
use crate::node::shard::engine_key::to_user_key;

#[derive(Debug, Default)]
pub(in crate::node::shard) struct ClientData {
    written_bytes: Cell<u64>,
    live_bytes: Cell<u64>,
    /// The result of [`describe_tables`] at the last estimate of `live_bytes`.
    estimated_tables: Cell<[u64; 2]>,
}

impl ClientData {
    /// `value_bytes` are those of the value or mutation; 0 for a deletion.
    #[inline]
    pub fn record_write(&self, engine_key: &[u8], value_bytes: usize) {
        self.record_bytes(to_user_key(engine_key).len() + value_bytes);
    }

    pub fn record_merge(&self, key: &[u8], own: Option<&ObjectRef<'_>>, incoming: &ObjectRef<'_>) {
        self.record_bytes(measure_merge(key, own, incoming));
    }

    #[inline]
    pub fn record_bytes(&self, bytes: usize) {
        add(&self.written_bytes, bytes as u64);
    }

    pub fn snapshot(&self) -> ClientBytes {
        ClientBytes { written: self.written_bytes.get(), live: self.live_bytes.get() }
    }

    pub fn is_estimate_current(&self, stats: &EngineStats) -> bool {
        self.estimated_tables.get() == describe_tables(stats)
    }
}

/// The bytes of the writes of `incoming` that this replica lacked. The state of a typed value has
/// earlier mutations too, so only the change of its size counts.
pub(in crate::node::shard) fn measure_merge(
    engine_key: &[u8],
    own: Option<&ObjectRef<'_>>,
    incoming: &ObjectRef<'_>,
) -> usize {
    let known = || own.into_iter().flat_map(ObjectRef::siblings);
    let unknown = incoming.siblings().filter(|new| known().all(|old| old.dot != new.dot));
    let bytes = unknown.map(|new| {
        let state = known().find(|old| old.typed && new.typed).map_or(0, |old| old.value.len());
        to_user_key(engine_key).len() + new.value.len().abs_diff(state)
    });
    bytes.sum()
}

/// Changes with every flush, and when data is dropped.
fn describe_tables(stats: &EngineStats) -> [u64; 2] {
    [stats.flush_bytes, stats.table_bytes]
}

impl<E: NodeEnv> OpenKeyspace<E> {
    /// After a failed read the last estimate stays; the scrub reports the damage.
    pub async fn estimate_live_bytes(&self) {
        let tree = self.tree.writable();
        let tables = describe_tables(&tree.stats());
        if let Ok(bytes) = tree.estimate_live_bytes(measure_object).await {
            self.client_data.live_bytes.set(bytes);
        }
        self.client_data.estimated_tables.set(tables);
    }
}

fn measure_object(engine_key: &[u8], object: &[u8]) -> usize {
    let object = ObjectRef::decode(object).unwrap_or_default();
    let values = object.values().map(|sibling| sibling.value.len()).reduce(|a, b| a + b);
    values.map_or(0, |bytes| to_user_key(engine_key).len() + bytes)
}
