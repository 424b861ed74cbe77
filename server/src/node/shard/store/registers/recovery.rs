//! Takes up the proposals and doubts of earlier processes.

use coronet_lsm::{ScanRange, apply_difference};
use coronet_probe::{Bug, seeded};
use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::register::{Content, Register, RegisterRef};

use super::short::SHORT_MARK;
use super::{Open, RegisterId, Registers, Result, convert};
use crate::node::NodeEnv;
use crate::node::shard::engine_key::build_engine_key;
use crate::node::shard::store::build_scan_options;
use crate::node::shard::store::doubts::{DoubtChange, name_key};
use crate::node::shard::store::incomplete::{IncompletePartitions, Marker};
use crate::node::shard::store::keyspaces::to_engine_id;

impl<E: NodeEnv> Registers<E> {
    /// Call while the engine keeps expired entries, and before any write of a copy.
    pub(super) async fn recover(
        &self,
        incomplete: &IncompletePartitions<E>,
    ) -> coronet_lsm::Result<()> {
        let (mut partitions, mut short) = (self.context.own_partitions(), Vec::new());
        // A partition with a damaged register becomes incomplete, and then answers no read anyway.
        while self.has_tree()
            && !partitions.is_empty()
            && self.find_open(&mut partitions.start, &mut short).await.is_err()
        {
            partitions.start += 1;
        }
        for (id, register) in short {
            match self.expand(id, &register).await {
                Some(object) => {
                    self.short.insert(id, register.with_proposal(object), self.context.env().now())
                }
                None => self.drop_lost(id, &register, incomplete).await?,
            }
        }
        // After a failure, a tick tries again.
        let _ = self.store_whole(|_, _| true);
        Ok(())
    }

    /// Finds the proposals and notes of earlier processes, from the partition on that it has reached.
    async fn find_open(
        &self,
        partition: &mut u16,
        short: &mut Vec<(RegisterId, Register)>,
    ) -> Result<()> {
        let range = ScanRange { start: partition.to_be_bytes().to_vec(), ..ScanRange::default() };
        let (mut scan, now) = (convert(self.tree()?.scan(range).await)?, self.context.env().now());
        while let Some((key, value)) = scan.entry() {
            let shortened = value.strip_prefix(&[SHORT_MARK]);
            let (id, register) = RegisterId::decode(key)
                .zip(RegisterRef::decode(shortened.unwrap_or(value)))
                .ok_or(ReplicaError::Corrupt)?;
            short.extend(shortened.map(|_| (id, register.to_register())));
            *partition = id.partition.0;
            if register.content() == Content::Committed {
                self.committed.record(id, Some(register));
            } else {
                let name = name_key(id.keyspace, register.key);
                let change = match register.content() {
                    _ if seeded(Bug::RestartEndsDoubt) => None,
                    Content::Held { cycle, .. } => Some(DoubtChange::Held(cycle)),
                    Content::Noted => Some(DoubtChange::Noted),
                    _ => None,
                };
                change.into_iter().for_each(|it| {
                    self.doubts.raise((name, register.ballot), (id, register.key), it, now)
                });
                if register.find_proposal().is_some() {
                    self.open
                        .borrow_mut()
                        .insert(id, Open { since: now, held: register.is_held().then_some(name) });
                }
            }
            convert(scan.advance().await)?;
        }
        Ok(())
    }

    /// The proposed object of a short register. Its base may have expired while the node was down.
    async fn expand(&self, id: RegisterId, register: &Register) -> Option<Vec<u8>> {
        let key = build_engine_key(id.partition, &register.key).to_vec();
        let range = ScanRange { end: Some([&key[..], &[0]].concat()), start: key };
        let mut options = build_scan_options(range);
        options.include_expired = !seeded(Bug::ExpiredBaseLost);
        let tree = self.engine.keyspace(to_engine_id(id.keyspace)).ok()?;
        let scan = tree.scan(options).await.ok()?;
        apply_difference(scan.entry()?.1, register.find_proposal()?.0)
    }

    /// Treats a short register without its base like a damaged one, unless its keyspace is gone.
    async fn drop_lost(
        &self,
        id: RegisterId,
        register: &Register,
        incomplete: &IncompletePartitions<E>,
    ) -> coronet_lsm::Result<()> {
        if self.engine.keyspace(to_engine_id(id.keyspace)).is_ok() {
            incomplete.insert([id.partition].into_iter(), &Marker::for_ranges(Vec::new())).await?;
            self.context.env().log(&format!(
                "an unfinished ordered write of partition {} has lost the value that it changes; \
                 other replicas restore it; check the disk and the clock",
                id.partition.0
            ));
        }
        // After a failure, the next start finds the register again.
        let _ = self.write_note(id, &register.key, register.ballot).and_then(|()| self.delete(id));
        Ok(())
    }
}
