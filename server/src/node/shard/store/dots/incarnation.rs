//! Detects that this node has lost writes, and renews its incarnation.
//!
//! A causal context or an object from another replica can cover dots of this node that its own copy
//! lacks: the data directory was restored from a backup, engine files are missing, or the operator
//! accepted the loss of a range. Those dots must not be issued again, so all cores continue under a
//! new incarnation. An object that expired, was collected or dropped by FIFO compaction is not a
//! lost write.
//!
//! The new incarnation need not be durable, because each start draws another one.

use coronet_lsm::Millis;
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::causality::amnesia;
use coronet_ring::causality::object::ObjectRef;
use coronet_ring::{Amnesia, CausalContext, CoreId, Dot, Expiry};

use super::Dots;
use crate::node::counters::count;
use crate::node::shard::engine_key::{StoredEntry, to_partition};
use crate::node::shard::store::keyspaces::OpenKeyspace;
use crate::node::{CoreMessage, NodeEnv};

impl<E: NodeEnv> Dots<E> {
    /// [`Self::detect_lost_writes`] for a merge, which has decoded both copies.
    #[inline]
    pub fn compare_own_dots(
        &self,
        keyspace: &OpenKeyspace<E>,
        key: &[u8],
        stored: Option<&ObjectRef<'_>>,
        incoming: &ObjectRef<'_>,
    ) {
        let me = self.actors.get(to_partition(key));
        let known = stored.map_or(0, |stored| stored.highest(me)).min(self.engine.last_seq().0);
        if incoming.highest(me) > known {
            let entry = StoredEntry { key, stored: stored.map(ObjectRef::as_bytes) };
            self.detect_lost_writes(keyspace, entry, &incoming.context(), Some(incoming));
        }
    }

    /// Checks what a client or replica has seen of a key against `entry`, the copy of this node.
    /// `incoming`: the object that a replica has sent. Call before the key is written.
    pub fn detect_lost_writes(
        &self,
        keyspace: &OpenKeyspace<E>,
        entry: StoredEntry<'_>,
        seen: &CausalContext,
        incoming: Option<&ObjectRef<'_>>,
    ) {
        let me = self.actors.get(to_partition(entry.key));
        if seen.highest(me) == 0 || seeded(Bug::OldIncarnation) {
            return;
        }
        let stored = entry.stored.and_then(|object| ObjectRef::decode(object).ok());
        let stored = stored.map(|object| object.context());
        // No dot of this node exceeds the engine's sequence number: each write advances both.
        match amnesia::detect(me, self.engine.last_seq().0, stored.as_ref(), seen) {
            Ok(()) => {}
            Err(Amnesia::Forgotten { dot, .. })
                if keyspace.can_have_dropped(find_expiry(dot, incoming), self.wall_millis())
                    || self.garbage.can_have_forgotten(dot.counter)
                    || self.expiring.contains(keyspace.id) => {}
            Err(lost) => {
                self.context.env().log(&format!(
                    "this node has lost writes ({lost}); it continues under a new incarnation; if \
                     its data directory was restored from a backup, follow docs/operating/BACKUP.md"
                ));
                self.renew_incarnation_on_all_cores();
            }
        }
    }

    fn wall_millis(&self) -> Millis {
        Millis(self.engine.wall_micros() / 1000)
    }

    /// The other cores may also have lost writes.
    fn renew_incarnation_on_all_cores(&self) {
        self.renew_incarnation();
        for core in
            (0..self.context.config().cores).map(CoreId).filter(|core| *core != self.context.me())
        {
            self.context.env().send(core, CoreMessage::RenewIncarnation);
        }
    }

    pub fn renew_incarnation(&self) {
        mark(Mark::IncarnationRenewed);
        count(&self.context.counters().incarnation_renewals);
        self.actors.retire_all();
    }
}

/// The expiry of the write, if the object still has it as a sibling.
fn find_expiry(dot: Dot, object: Option<&ObjectRef<'_>>) -> Option<Expiry> {
    let sibling = object?.siblings().find(|sibling| sibling.dot == dot)?;
    Some(sibling.expiry)
}
