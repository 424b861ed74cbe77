//! Decides when the store drops damaged keys, so that other replicas restore them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_ring::{PartitionId, Subpartition};

use crate::node::NodeEnv;
use crate::node::shard::context::Context;
use crate::node::shard::store::{OpenKeyspace, Store};

/// Pause between two repairs. Each costs an incarnation, and a failing disk damages many blocks.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

pub(in crate::node::shard) struct DamageRepair<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    is_repairing_damage: Cell<bool>,
}

impl<E: NodeEnv> DamageRepair<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        DamageRepair {
            context: Rc::clone(context),
            store: Rc::clone(store),
            is_repairing_damage: Cell::default(),
        }
    }

    /// Starts to repair the quarantined ranges that other replicas can restore now.
    pub fn repair_damage(self: &Rc<Self>) {
        if self.is_repairing_damage.get()
            || self.context.is_draining()
            || self.store.keyspaces().is_applying()
        {
            return;
        }
        if !self.store.quarantine().has_damage() {
            return;
        }
        self.is_repairing_damage.set(true);
        let repair = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            let can_restore = |keyspace: &_, partition| repair.can_restore(keyspace, partition);
            if let Err(error) = repair.store.quarantine().drop_damaged_keys(can_restore).await {
                repair.context.env().log(&format!(
                    "cannot repair damaged keys: {error}; retrying in 10 s; check the disk"
                ));
            }
            repair.context.env().sleep(REPAIR_INTERVAL).await;
            repair.is_repairing_damage.set(false);
        });
    }

    /// A rebuild needs all other replicas. Without them the quarantine stays: it costs a few keys,
    /// not the partition.
    fn can_restore(&self, keyspace: &OpenKeyspace<E>, partition: PartitionId) -> bool {
        let sets = self.context.replica_sets();
        let replication = keyspace.replication();
        let mut rebuilt: Vec<_> = sets.split_partition(partition).collect();
        rebuilt.retain(|subpartition| sets.is_write_target(sets.me(), *subpartition, replication));
        if rebuilt.is_empty() {
            rebuilt.push(Subpartition::whole(partition)); // the damaged keys are fallback copies
        }
        rebuilt.into_iter().all(|subpartition| {
            let set = sets.get(subpartition, replication);
            set.replicas.len() > 1 && set.replicas.iter().all(|replica| replica.alive)
        })
    }
}
