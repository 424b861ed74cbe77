//! The registers and promises of conditional operations (`coronet_ring::consensus`).
//!
//! Their tree is created by the first round. A key is partition u16, keyspace u32, its generation
//! u64 and leaf u8, big endian. The first sum of a partition is its *ceiling*.
//!
//! Invariant: no promise leaves this core before a ceiling above it is durable. A restart promises
//! the ceilings.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::{
    CachedRead, Commit, Engine, Keyspace, KeyspaceOptions, ScanRange, Seq, SyncMode, WriteBatch,
};
use coronet_probe::{Bug, seeded};
use coronet_ring::consensus::Promises;
use coronet_ring::leaves::LEAVES;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::register::{Ballot, Register, RegisterRef};
use coronet_ring::rpc::step::RegisterPage;
use coronet_ring::{KeyspaceId, ObjectRef, PartitionId, Subpartition};
use futures_util::lock::Mutex;
use smallvec::SmallVec;

use super::keyspaces::{Keyspaces, OpenKeyspace};
use super::write::UncommittedWrite;
use crate::node::NodeEnv;
use crate::node::message::MAX_RECORD_BYTES;
use crate::node::shard::context::Context;
use crate::node::shard::error::to_replica_error;

pub(super) const REGISTERS: coronet_lsm::KeyspaceId = coronet_lsm::KeyspaceId(5);
/// A partition's ceiling is written once in 16 million rounds.
const CEILING_STEP: Ballot = 1 << 24;
/// With 100 writes that wait for their sync, one promise in 40 waits for the write of another leaf.
const CHANGE_SLOTS: usize = 16 * LEAVES;
/// The last register of a page may exceed it.
const MAX_PAGE_BYTES: usize = 1 << 20;

type Result<T> = std::result::Result<T, ReplicaError>;

fn convert<T>(result: coronet_lsm::Result<T>) -> Result<T> {
    result.map_err(|error| to_replica_error(&error))
}

fn decode(stored: Option<&[u8]>) -> Result<Register> {
    stored.map_or_else(|| Some(Register::default()), Register::decode).ok_or(ReplicaError::Corrupt)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node::shard) struct RegisterId {
    pub partition: PartitionId,
    pub keyspace: KeyspaceId,
    generation: u64,
    leaf: u8,
}

impl RegisterId {
    pub fn new<E: NodeEnv>(keyspace: &OpenKeyspace<E>, partition: PartitionId, key: &[u8]) -> Self {
        Self::of_leaf(keyspace, Subpartition::of_key(partition, key))
    }

    pub fn of_leaf<E: NodeEnv>(keyspace: &OpenKeyspace<E>, leaf: Subpartition) -> Self {
        let (partition, leaf) = (leaf.partition, leaf.first_leaf());
        RegisterId { partition, keyspace: keyspace.id, generation: keyspace.generation, leaf }
    }

    pub fn is_dropped<E: NodeEnv>(self, keyspaces: &Keyspaces<E>) -> bool {
        keyspaces.is_dropped(self.keyspace)
            || keyspaces.get(self.keyspace).is_some_and(|it| it.generation > self.generation)
    }

    pub(super) fn stage_register(self, batch: &mut WriteBatch, register: RegisterRef<'_>) {
        batch.in_keyspace(REGISTERS);
        batch.put(&self.encode(), register.as_bytes());
    }

    fn encode(self) -> [u8; 15] {
        let mut key = [self.leaf; 15];
        key[..2].copy_from_slice(&self.partition.0.to_be_bytes());
        key[2..6].copy_from_slice(&self.keyspace.0.to_be_bytes());
        key[6..14].copy_from_slice(&self.generation.to_be_bytes());
        key
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let mut reader = coronet_ring::bytes::Reader::new(key);
        Some(RegisterId {
            partition: PartitionId(u16::from_be_bytes(reader.array()?)),
            keyspace: KeyspaceId(u32::from_be_bytes(reader.array()?)),
            generation: u64::from_be_bytes(reader.array()?),
            leaf: reader.u8()?,
        })
    }
}

pub(in crate::node::shard) struct Registers<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    tree: OnceCell<Keyspace<E>>,
    creation: Mutex<()>,
    promises: RefCell<Promises>,
    /// By partition: at most its ceiling. Spares each step a search of the tree.
    known_ceilings: RefCell<Vec<Ballot>>,
    /// Counts the writes by leaf, over all partitions and keyspaces.
    writes: Vec<Cell<u64>>,
    /// By [slot](to_change_slot), the last write that a promise must await: of a register, a copy or a ceiling.
    last_changes: Box<[Cell<Seq>; CHANGE_SLOTS]>,
    /// Counts the pages that new replicas have asked for.
    listings: Cell<u64>,
    /// The registers that may have a proposal, and when each was last written or swept.
    open: RefCell<BTreeMap<RegisterId, Nanos>>,
    /// Reused for small registers.
    batch: Cell<WriteBatch>,
}

impl<E: NodeEnv> Registers<E> {
    pub(super) fn new(context: &Rc<Context<E>>, engine: &Engine<E>) -> Self {
        let tree = engine.keyspace(REGISTERS).map_or_else(|_| OnceCell::new(), OnceCell::from);
        let mut promises = Promises::default();
        if let Some(tree) = tree.get() {
            for partition in context.own_partitions() {
                promises.raise_floor(PartitionId(partition), tree.sum(partition, 0));
            }
        }
        Registers {
            context: Rc::clone(context),
            engine: engine.clone(),
            tree,
            creation: Mutex::new(()),
            promises: RefCell::new(promises),
            known_ceilings: RefCell::default(),
            writes: vec![Cell::new(0); LEAVES],
            last_changes: Box::new(std::array::from_fn(|_| Cell::new(Seq(0)))),
            listings: Cell::new(0),
            open: RefCell::default(),
            batch: Cell::default(),
        }
    }

    pub fn has_tree(&self) -> bool {
        self.tree.get().is_some()
    }

    pub async fn create_tree(&self) -> Result<()> {
        let _turn = self.creation.lock().await;
        if self.engine.keyspace(REGISTERS).is_err() {
            convert(self.engine.create_keyspace(REGISTERS, KeyspaceOptions::default()).await)?;
        }
        let tree = convert(self.engine.keyspace(REGISTERS))?;
        self.tree.get_or_init(|| tree);
        Ok(())
    }

    fn tree(&self) -> Result<&Keyspace<E>> {
        self.tree.get().ok_or(ReplicaError::Busy)
    }

    pub fn highest_ballot(&self) -> Ballot {
        self.promises.borrow().highest()
    }

    pub fn observe_ballot(&self, ballot: Ballot) {
        self.promises.borrow_mut().observe(ballot);
    }

    /// Makes the steps on these leaves, which follow at once, faster.
    pub fn prefetch(&self, keyspace: &OpenKeyspace<E>, leaves: &[Subpartition]) {
        let Some(tree) = self.tree.get() else { return };
        let promises = self.promises.borrow();
        leaves.iter().for_each(|leaf| promises.prefetch(keyspace.id, *leaf));
        let ids = leaves.iter().map(|leaf| RegisterId::of_leaf(keyspace, *leaf).encode());
        let ids: SmallVec<_, 16> = ids.collect();
        tree.prefetch_ends(&ids.iter().map(|id| &id[..]).collect::<SmallVec<_, 16>>());
    }

    /// Returns the previous promise. The new one is durable with the next sync of the WAL.
    pub fn promise(&self, id: KeyspaceId, leaf: Subpartition, ballot: Ballot) -> Result<Ballot> {
        self.raise_ceiling(leaf.partition, ballot)?;
        Ok(self.promises.borrow_mut().promise(id, leaf, ballot))
    }

    fn raise_ceiling(&self, partition: PartitionId, ballot: Ballot) -> Result<()> {
        let (mut known, at) = (self.known_ceilings.borrow_mut(), usize::from(partition.0));
        if known.get(at).is_some_and(|ceiling| ballot <= *ceiling) {
            return Ok(());
        }
        let ceiling = self.tree()?.sum(partition.0, 0);
        if ballot <= ceiling {
            let len = known.len().max(at + 1);
            known.resize(len, 0);
            known[at] = ceiling;
            return Ok(());
        }
        let mut batch = new_batch();
        batch.add(partition.0, 0, ballot.saturating_add(CEILING_STEP) - ceiling);
        batch.accept_when_full();
        let commit = convert(self.tree()?.write(&batch, SyncMode::Durable))?;
        self.last_changes.iter().for_each(|last| last.set(commit.seq()));
        Ok(())
    }

    #[inline]
    pub(super) fn record_change(&self, partition: PartitionId, leaf: u8, commit: &Commit) {
        self.last_changes[to_change_slot(partition, leaf)].set(commit.seq());
    }

    #[inline]
    pub(super) fn find_last_change(&self, leaf: Subpartition) -> Seq {
        self.last_changes[to_change_slot(leaf.partition, leaf.first_leaf())].get()
    }

    /// A full disk takes the next steps on such a register, so that its round can end.
    pub(super) fn has_proposal(&self, id: RegisterId) -> bool {
        self.open.borrow().contains_key(&id) && !seeded(Bug::FullDiskBlocksLeaf)
    }

    /// Whether the register is durable, with its ceiling and the copies of its leaf.
    pub fn is_durable(&self, id: RegisterId) -> bool {
        let last_change = self.last_changes[to_change_slot(id.partition, id.leaf)].get();
        self.engine.is_durable(last_change) || seeded(Bug::PromiseAwaitsNoSync)
    }

    /// The register, if it is in memory and [durable](Self::is_durable).
    pub fn find_durable(&self, id: RegisterId) -> Option<Register> {
        self.is_durable(id).then_some(())?;
        match self.tree.get()?.get_latest_cached(&id.encode(), decode).ok()? {
            CachedRead::Done(register) => register.ok(),
            CachedRead::NeedsIo(_) => None,
        }
    }

    /// Includes a write that is not durable yet.
    pub async fn read(&self, id: RegisterId) -> Result<Register> {
        decode(convert(self.tree()?.get_latest(&id.encode()).await)?.as_deref())
    }

    /// Like [`Self::read`], and nothing has written the register since.
    pub async fn read_for_update(&self, id: RegisterId) -> Result<Register> {
        let writes = &self.writes[usize::from(id.leaf)];
        loop {
            let before = writes.get();
            let register = self.read(id).await?;
            if writes.get() == before {
                return Ok(register);
            }
        }
    }

    pub fn write(&self, id: RegisterId, register: RegisterRef<'_>) -> Result<UncommittedWrite> {
        let proposal = register.find_proposal();
        let mut batch = self.batch.take();
        batch.clear();
        id.stage_register(&mut batch, register);
        if self.has_proposal(id)
            || proposal.is_none_or(|it| ObjectRef::skim(it).is_ok_and(|it| it.is_deleted()))
        {
            batch.accept_when_full();
        }
        let commit = convert(self.tree()?.write(&batch, SyncMode::Durable))?;
        if register.as_bytes().len() <= MAX_RECORD_BYTES {
            self.batch.set(batch);
        }
        self.record_change(id.partition, id.leaf, &commit);
        self.record_write(id, register);
        Ok(UncommittedWrite::durable(commit))
    }

    /// Follows the write of a [staged](RegisterId::stage_register) register.
    pub(super) fn record_write(&self, id: RegisterId, register: RegisterRef<'_>) {
        self.writes[usize::from(id.leaf)].update(|count| count + 1);
        match register.find_proposal() {
            Some(_) => self.open.borrow_mut().insert(id, self.context.env().now()),
            None => self.open.borrow_mut().remove(&id),
        };
    }

    pub fn delete(&self, id: RegisterId) -> Result<()> {
        let mut batch = new_batch();
        batch.delete(&id.encode());
        drop(convert(self.tree()?.write(&batch, SyncMode::Buffered))?);
        self.mark_closed(id);
        Ok(())
    }

    pub fn mark_closed(&self, id: RegisterId) {
        self.open.borrow_mut().remove(&id);
    }

    /// The registers that have been open for `age`, which then counts again.
    pub fn take_overdue(&self, age: Duration) -> Vec<RegisterId> {
        let now = self.context.env().now();
        let mut overdue = Vec::new();
        for (id, since) in self.open.borrow_mut().iter_mut() {
            if now.since(*since) >= age {
                *since = now;
                overdue.push(*id);
            }
        }
        overdue
    }

    /// Finds the proposals of earlier processes, and deletes the registers of dropped keyspaces.
    pub async fn scan_all(&self, keyspaces: &Keyspaces<E>) -> Result<()> {
        let mut scan = convert(self.tree()?.scan(ScanRange::default()).await)?;
        while let Some((key, value)) = convert(scan.next().await)? {
            let id = RegisterId::decode(&key).ok_or(ReplicaError::Corrupt)?;
            if id.is_dropped(keyspaces) {
                self.delete(id)?;
            } else if decode(Some(&value))?.find_proposal().is_some() {
                self.open.borrow_mut().entry(id).or_insert(self.context.env().now());
            }
            self.context.env().coop().await;
        }
        Ok(())
    }

    pub fn count_listings(&self) -> u64 {
        self.listings.get()
    }

    /// Has all promises and registers from before the call.
    pub async fn list(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        leaf: u8,
    ) -> Result<RegisterPage> {
        self.listings.update(|count| count + 1);
        let mut page = RegisterPage::default();
        if let Some(tree) = self.tree.get() {
            convert(self.engine.sync_wal().await)?;
            let start = RegisterId { leaf, ..RegisterId::new(keyspace, partition, &[]) }.encode();
            let range = ScanRange { start: start.to_vec(), ..ScanRange::prefix(&start[..14]) };
            let mut scan = convert(tree.scan(range).await)?;
            let mut bytes = 0;
            while let Some((key, value)) = convert(scan.next().await)? {
                if bytes >= MAX_PAGE_BYTES {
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
            if self.read_for_update(id).await?.ballot < register.ballot {
                drop(self.write(id, register.encode().decode())?);
            }
        }
        convert(self.engine.sync_wal().await)
    }
}

#[inline]
fn to_change_slot(partition: PartitionId, leaf: u8) -> usize {
    (usize::from(partition.0) * LEAVES + usize::from(leaf)) % CHANGE_SLOTS
}

fn new_batch() -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.in_keyspace(REGISTERS);
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn key_has_fixed_bytes() {
        let id = RegisterId {
            partition: PartitionId(1),
            keyspace: KeyspaceId(2),
            generation: 3,
            leaf: 4,
        };
        assert_eq!(RegisterId::decode(&pin_bytes("register.key", &id.encode())), Some(id));
        pin_bytes("register.keyspace", &REGISTERS.0.to_le_bytes());
    }
}
