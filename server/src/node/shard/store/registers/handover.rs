//! Passes the registers of a partition to a new or rebuilt replica.

use coronet_lsm::ScanRange;
use coronet_ring::PartitionId;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::register::{Ballot, Content};
use coronet_ring::rpc::step::{RegisterPage, StoreRole};

use super::{RegisterId, RegisterUpdate, Registers, Result, convert, decode};
use crate::node::NodeEnv;
use crate::node::shard::store::keyspaces::OpenKeyspace;

/// The last register of a page may exceed it.
const MAX_PAGE_BYTES: usize = 1 << 20;

impl<E: NodeEnv> Registers<E> {
    /// Has all promises and registers from before the call.
    pub async fn list(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        leaf: u8,
    ) -> Result<RegisterPage> {
        self.competition.record_listing(partition);
        let mut page = RegisterPage::default();
        if let Some(tree) = self.tree.get() {
            let _pause = self.short.pause();
            convert(self.store_whole(|id, _| id.partition == partition))?;
            convert(self.engine.sync_wal().await)?;
            let start = RegisterId::new(keyspace, partition, &[]).with_leaf(leaf).encode();
            let range = ScanRange { start: start.to_vec(), ..ScanRange::prefix(&start[..14]) };
            let mut scan = convert(tree.scan(range).await)?;
            let mut bytes = 0;
            while let Some((key, value)) = convert(scan.next().await)? {
                // A page ends only before a register, which precedes the notes of its leaf.
                if bytes >= MAX_PAGE_BYTES && key.len() == start.len() {
                    page.next = RegisterId::decode(&key).ok_or(ReplicaError::Corrupt)?.leaf;
                    break;
                }
                bytes += value.len();
                page.registers.push(decode(Some(&value))?);
            }
        }
        page.highest = self.highest_ballot();
        Ok(page)
    }

    /// Durably takes over a page of another replica.
    pub async fn adopt(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        page: RegisterPage,
    ) -> Result<()> {
        self.create_tree().await?;
        self.raise_ceiling(partition, page.highest)?;
        self.promises.borrow_mut().raise_floor(partition, page.highest);
        for register in page.registers {
            let id = RegisterId::new(keyspace, partition, &register.key);
            if register.content == Content::Noted {
                self.write_note(id, &register.key, register.ballot)?;
            } else if self.read_ballot(id).await? < register.ballot {
                drop(self.write(&RegisterUpdate::new(
                    id,
                    register.encode().decode(),
                    StoreRole::Vote,
                ))?);
            } else if matches!(register.content, Content::Held { .. }) {
                // The newer register need not have its object.
                self.write_note(id, &register.key, register.ballot)?;
            }
        }
        convert(self.engine.sync_wal().await)
    }

    /// 0 for a damaged register, which that of any other replica replaces.
    async fn read_ballot(&self, id: RegisterId) -> Result<Ballot> {
        match self.read_for_update(id).await {
            Err(ReplicaError::Corrupt) => Ok(0),
            read => read.map(|register| register.ballot),
        }
    }
}
