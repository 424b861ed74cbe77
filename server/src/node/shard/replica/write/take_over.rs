//! An incomplete replica merges the copy of a complete one, and drops its ghosts.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::garbage::forget_siblings;
use coronet_ring::merge_all;
use coronet_ring::rpc::{ReplicaError, Reply};

use super::{CopyWriter, WriteOptions, update_replica};
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::shard::engine_key::{StoredEntry, to_leaf, to_partition};
use crate::node::shard::error::to_replica_error;
use crate::node::shard::object_view::decode_object;
use crate::node::shard::store::{KeySuspects, Logging, ObjectWrite, Store};

pub(in crate::node::shard::replica) fn start_take_over<E: NodeEnv>(
    store: &Rc<Store<E>>,
    options: WriteOptions<E>,
    engine_key: Vec<u8>,
    copy: Option<Vec<u8>>,
) {
    let env = store.context().env();
    let store = Rc::clone(store);
    env.spawn(TaskClass::Background, async move {
        let loaded = store.load_suspects(options.keyspace.id, &engine_key).await;
        update_replica(&store, engine_key, options, move |writer, key, stored| {
            let suspects = loaded.map_err(|error| to_replica_error(&error))?;
            writer.take_over_copy(StoredEntry { key, stored }, copy.as_deref(), &suspects)
        });
    });
}

impl<E: NodeEnv> CopyWriter<'_, E> {
    /// Whether the object of a write, which all replicas would merge, retains a stored suspect.
    #[cold]
    pub(super) fn can_pass_on_ghost(&self, entry: StoredEntry<'_>, object: &[u8]) -> bool {
        let [stored, object] =
            [entry.stored, Some(object)].map(|it| decode_object(it).unwrap_or_default());
        let mut retained = stored.siblings().filter(|old| {
            !old.tombstone
                && object.siblings().any(|new| new.dot == old.dot || (new.typed && old.typed))
        });
        self.store.is_incomplete_at(to_leaf(entry.key), &self.options.keyspace)
            && retained.any(|old| self.store.can_be_suspect(entry.key, &old))
    }

    fn take_over_copy(
        &self,
        StoredEntry { key, stored }: StoredEntry<'_>,
        copy: Option<&[u8]>,
        suspects: &KeySuspects,
    ) -> Result<Vec<u8>, ReplicaError> {
        let own = decode_object(stored).map_err(|_| ReplicaError::Corrupt)?;
        let complete = decode_object(copy).map_err(|_| ReplicaError::Invalid)?;
        let collected = self.store.collected().get(to_partition(key));
        let collected = collected.limit_to(self.store.garbage().stable_point());
        let seen = complete.context();
        let mut unseen = own.siblings().filter(|it| !seen.contains(it.dot));
        let values = unseen.clone().filter(|it| !it.tombstone && !seeded(Bug::GhostsKept));
        let ghosts: Vec<_> =
            values.filter(|it| suspects.can_be_ghost(it, &collected)).map(|it| it.dot).collect();
        if !ghosts.is_empty() {
            count(&self.context.counters().ghosts_dropped);
        } else if !self.context.is_write_target(to_leaf(key), self.options.keyspace.replication()) {
            // A fallback on a full disk must get to deliver its copies.
            self.context.send_reply(self.options.rpc_id, Reply::Stored);
            return Ok(stored.unwrap_or_default().to_vec());
        } else if let Some(incoming) = copy.or(stored) {
            return self.merge_object(key, stored, incoming.to_vec());
        }
        let is_replaced = unseen.all(|it| suspects.can_be_ghost(&it, &collected));
        let left = if is_replaced { Ok(None) } else { forget_siblings(&own, &ghosts) };
        let merged = left.and_then(|left| merge_all(left.as_deref().into_iter().chain(copy)));
        let object = merged.map_err(|_| ReplicaError::Corrupt)?.unwrap_or_default();
        let logging = match copy {
            None => Logging::Skipped,
            Some(_) => {
                self.store.choose_logging(&self.options.keyspace, key, complete.latest_hlc())
            }
        };
        self.store_copy(ObjectWrite::new(self.store.engine(), key, &object, stored), logging)?;
        Ok(object)
    }
}
