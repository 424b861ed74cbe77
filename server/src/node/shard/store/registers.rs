//! The registers and promises of conditional operations (`coronet_ring::consensus`).
//!
//! Their tree is created by the first round. A key is partition u16, keyspace u32, its generation
//! u64 and leaf u8, big endian. The key of a *note* goes on with the hash of its user key. The first sum of a partition is its *ceiling*.
//!
//! Invariant: no promise leaves this core before a ceiling above it is durable. A restart promises
//! the ceilings. Each open [doubt](super::doubts) has a held register or a note, so it outlasts a restart.

use std::cell::{Cell, OnceCell, RefCell};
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
use coronet_ring::rpc::register::{Ballot, Content, Register, RegisterRef};
use coronet_ring::rpc::step::{RegisterPage, StoreRole};
use coronet_ring::{KeyspaceId, ObjectRef, PartitionId, Subpartition};
use futures_util::lock::Mutex;
use smallvec::SmallVec;

use super::committed::CommittedBallots;
use super::competition::Competition;
use super::doubts::{DoubtChange, Doubts, name_key};
use super::keyspaces::{Keyspaces, OpenKeyspace};
use super::write::UncommittedWrite;
use crate::node::NodeEnv;
use crate::node::map::{Map, new_map};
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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

    /// The first register of the partition, and the place of this one.
    pub(super) fn split_leaf(self) -> (Self, usize) {
        (RegisterId { leaf: 0, ..self }, self.leaf.into())
    }

    pub(super) fn to_slot(self) -> usize {
        to_change_slot(self.partition, self.leaf)
    }

    fn encode_note(self, name: u64) -> SmallVec<u8, 23> {
        self.encode().into_iter().chain(name.to_be_bytes()).collect()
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

/// A step that changes a register.
#[derive(Clone, Copy)]
pub(in crate::node::shard) struct RegisterUpdate<'a> {
    pub id: RegisterId,
    pub register: RegisterRef<'a>,
    role: StoreRole,
    /// Of the register's key.
    name: u64,
    /// A release that only ends a doubt, because a later round may have written the register.
    is_overtaken: bool,
}

impl<'a> RegisterUpdate<'a> {
    pub fn new(id: RegisterId, register: RegisterRef<'a>, role: StoreRole) -> Self {
        RegisterUpdate {
            id,
            register,
            role,
            name: name_key(id.keyspace, register.key),
            is_overtaken: false,
        }
    }

    fn is_chosen(&self) -> bool {
        self.role != StoreRole::Vote
    }

    /// The key whose held record the update would replace without ending its doubt.
    fn find_displaced(&self, open: Option<&Open>) -> Option<u64> {
        let is_continued =
            |name| name == self.name && (self.is_chosen() || self.register.is_held());
        open?.held.filter(|name| !self.is_overtaken && !is_continued(*name))
    }
}

/// A register that may have a proposal.
struct Open {
    /// When it was last written or swept.
    since: Nanos,
    /// The key, if the proposal is a held record.
    held: Option<u64>,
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
    open: RefCell<Map<RegisterId, Open>>,
    committed: CommittedBallots,
    doubts: Doubts,
    competition: Competition,
    /// Reused for small registers.
    batch: Cell<WriteBatch>,
}

impl<E: NodeEnv> Registers<E> {
    pub(super) async fn open(context: &Rc<Context<E>>, engine: &Engine<E>) -> Self {
        let tree = engine.keyspace(REGISTERS).map_or_else(|_| OnceCell::new(), OnceCell::from);
        let mut promises = Promises::default();
        if let Some(tree) = tree.get() {
            for partition in context.own_partitions() {
                promises.raise_floor(PartitionId(partition), tree.sum(partition, 0));
            }
        }
        let registers = Registers {
            context: Rc::clone(context),
            engine: engine.clone(),
            tree,
            creation: Mutex::new(()),
            promises: RefCell::new(promises),
            known_ceilings: RefCell::default(),
            writes: vec![Cell::new(0); LEAVES],
            last_changes: Box::new(std::array::from_fn(|_| Cell::new(Seq(0)))),
            open: RefCell::new(new_map()),
            committed: CommittedBallots::new(),
            doubts: Doubts::new(),
            competition: Competition::new(),
            batch: Cell::default(),
        };
        // A partition with a damaged register becomes incomplete, and then answers no read anyway.
        let mut partitions = context.own_partitions();
        while registers.has_tree()
            && !partitions.is_empty()
            && registers.find_open(&mut partitions.start).await.is_err()
        {
            partitions.start += 1;
        }
        registers
    }

    /// Finds the proposals and notes of earlier processes, from the partition on that it has reached.
    async fn find_open(&self, partition: &mut u16) -> Result<()> {
        let range = ScanRange { start: partition.to_be_bytes().to_vec(), ..ScanRange::default() };
        let (mut scan, now) = (convert(self.tree()?.scan(range).await)?, self.context.env().now());
        while let Some((key, value)) = scan.entry() {
            let (id, register) = RegisterId::decode(key)
                .zip(RegisterRef::decode(value))
                .ok_or(ReplicaError::Corrupt)?;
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

    #[inline(always)]
    pub(super) fn doubts(&self) -> &Doubts {
        &self.doubts
    }

    pub(super) fn competition(&self) -> &Competition {
        &self.competition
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
        let promises = self.promises.borrow();
        leaves.iter().for_each(|leaf| promises.prefetch(keyspace.id, *leaf));
    }

    /// Returns the previous promise. The new one is durable with the next sync of the WAL.
    pub fn promise(&self, id: KeyspaceId, leaf: Subpartition, ballot: Ballot) -> Result<Ballot> {
        self.raise_ceiling(leaf.partition, ballot)?;
        Ok(self.promises.borrow_mut().promise(id, leaf, ballot))
    }

    pub fn raise_ceiling(&self, partition: PartitionId, ballot: Ballot) -> Result<()> {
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

    /// Whether the register is durable, with its ceiling and the copies of its leaf.
    pub fn is_durable(&self, id: RegisterId) -> bool {
        let last_change = self.last_changes[to_change_slot(id.partition, id.leaf)].get();
        self.engine.is_durable(last_change) || seeded(Bug::PromiseAwaitsNoSync)
    }

    /// The register, if it is in memory and [durable](Self::is_durable).
    pub fn find_durable(&self, id: RegisterId) -> Option<Register> {
        self.is_durable(id).then_some(())?;
        self.read_cached(id, decode)?.ok()
    }

    /// `None` unless the register is in memory. Includes a write that is not durable yet.
    fn read_cached<T>(&self, id: RegisterId, read: impl FnOnce(Option<&[u8]>) -> T) -> Option<T> {
        match self.tree.get()?.get_latest_cached(&id.encode(), read).ok()? {
            CachedRead::Done(result) => Some(result),
            CachedRead::NeedsIo(_) => None,
        }
    }

    /// [`Self::read_cached`] for a direct round, which does not need the key of a committed register.
    pub fn find_latest(&self, id: RegisterId) -> Option<Register> {
        let known = self.committed.find(id).map(Register::new_bare);
        known.or_else(|| self.read_cached(id, decode)?.ok())
    }

    pub(super) async fn load(&self, id: RegisterId) -> Result<()> {
        if self.committed.find(id).is_some() {
            return Ok(());
        }
        convert(self.tree()?.get_with(&id.encode(), |_| ()).await)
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

    /// [`RegisterUpdate::new`] for a step that may be a release. Write it without an await.
    pub fn plan_update<'a>(
        &self,
        id: RegisterId,
        register: RegisterRef<'a>,
        role: StoreRole,
    ) -> RegisterUpdate<'a> {
        let ballot = register.ballot;
        let is_overtaken = role == StoreRole::Release
            && !self
                .promise(id.keyspace, Subpartition::of_key(id.partition, register.key), ballot)
                .is_ok_and(|promised| promised <= ballot)
            && self.find_latest(id).is_none_or(|it| it.ballot > ballot);
        RegisterUpdate { is_overtaken, ..RegisterUpdate::new(id, register, role) }
    }

    pub fn write(&self, update: &RegisterUpdate<'_>) -> Result<UncommittedWrite> {
        let RegisterUpdate { id, register, .. } = *update;
        let mut batch = self.batch.take();
        batch.clear();
        self.stage(&mut batch, update);
        if register
            .find_proposal()
            .is_none_or(|it| ObjectRef::skim(it).is_ok_and(|it| it.is_deleted()))
        {
            batch.accept_when_full();
        }
        let commit = convert(self.tree()?.write(&batch, SyncMode::Durable))?;
        if register.as_bytes().len() <= MAX_RECORD_BYTES {
            self.batch.set(batch);
        }
        self.record_change(id.partition, id.leaf, &commit);
        self.record_write(update, &commit);
        Ok(UncommittedWrite::durable(commit))
    }

    /// A full disk takes the steps that let a stored proposal or a doubt end.
    pub(super) fn stage(&self, batch: &mut WriteBatch, update: &RegisterUpdate<'_>) {
        let RegisterUpdate { id, register, role, name, is_overtaken } = *update;
        let all = self.open.borrow();
        let open = all.get(&id);
        batch.in_keyspace(REGISTERS);
        if !is_overtaken {
            batch.put(&id.encode(), register.as_bytes());
        }
        if let Some(displaced) = update.find_displaced(open) {
            self.doubts.inspect(displaced, |key, ballot, _| stage_note(batch, id, key, ballot));
        }
        let doubt = update
            .is_chosen()
            .then(|| self.doubts.inspect(name, |_, ballot, has_note| (ballot, has_note)))
            .flatten();
        match doubt {
            Some((ballot, true)) if ballot <= register.ballot => {
                batch.delete(&id.encode_note(name))
            }
            // No note has so short a key. The batch must not be empty.
            _ if is_overtaken => batch.delete(&id.encode()[..14]),
            _ => {}
        }
        let ends_something = open.is_some() || doubt.is_some() || role == StoreRole::Choice;
        if ends_something && !seeded(Bug::FullDiskBlocksLeaf) {
            batch.accept_when_full();
        }
    }

    /// Follows the write of a [staged](Self::stage) update.
    pub(super) fn record_write(&self, update: &RegisterUpdate<'_>, commit: &Commit) {
        let RegisterUpdate { id, register, role, name, is_overtaken } = *update;
        let now = self.context.env().now();
        if !is_overtaken {
            self.writes[usize::from(id.leaf)].update(|count| count + 1);
            self.committed.record(id, Some(register));
            let before = match register.find_proposal() {
                Some(_) => self
                    .open
                    .borrow_mut()
                    .insert(id, Open { since: now, held: register.is_held().then_some(name) }),
                None => {
                    self.competition.record_commit(id);
                    self.open.borrow_mut().remove(&id)
                }
            };
            update
                .find_displaced(before.as_ref())
                .into_iter()
                .for_each(|it| self.doubts.mark_noted(it));
        }
        let change = match (role, register.content()) {
            (_, Content::Held { cycle, .. }) => DoubtChange::Held(cycle),
            (StoreRole::Vote, _) => return,
            _ => DoubtChange::Chosen { seq: commit.seq(), is_choice: role == StoreRole::Choice },
        };
        self.doubts.raise((name, register.ballot), (id, register.key), change, now);
    }

    /// Begins a doubt, which is durable with the next sync of the WAL.
    pub fn write_note(&self, id: RegisterId, key: &[u8], ballot: Ballot) -> Result<()> {
        let name = name_key(id.keyspace, key);
        let ballot =
            self.doubts.inspect(name, |_, earlier, _| earlier.max(ballot)).unwrap_or(ballot);
        let mut batch = new_batch();
        stage_note(&mut batch, id, key, ballot);
        batch.accept_when_full();
        let commit = convert(self.tree()?.write(&batch, SyncMode::Durable))?;
        self.record_change(id.partition, id.leaf, &commit);
        self.doubts.raise((name, ballot), (id, key), DoubtChange::Noted, self.context.env().now());
        Ok(())
    }

    /// For a key that this node no longer serves. After a failure, the doubt returns with the next start.
    pub fn forget_doubt(&self, id: RegisterId, key: &[u8]) {
        let name = name_key(id.keyspace, key);
        self.doubts.forget(name);
        let _ = self.delete_entry(&id.encode_note(name));
    }

    fn delete_entry(&self, key: &[u8]) -> Result<()> {
        let mut batch = new_batch();
        batch.delete(key);
        convert(self.tree()?.write(&batch, SyncMode::Buffered)).map(drop)
    }

    pub fn delete(&self, id: RegisterId) -> Result<()> {
        self.delete_entry(&id.encode())?;
        self.committed.record(id, None);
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
        for (id, Open { since, .. }) in self.open.borrow_mut().iter_mut() {
            if now.since(*since) >= age {
                *since = now;
                overdue.push(*id);
            }
        }
        overdue.sort_unstable();
        overdue
    }

    /// Deletes the registers and notes of dropped keyspaces.
    pub async fn scan_all(&self, keyspaces: &Keyspaces<E>) -> Result<()> {
        self.committed.retain(|id| !id.is_dropped(keyspaces));
        let mut scan = convert(self.tree()?.scan(ScanRange::default()).await)?;
        while let Some((key, _)) = convert(scan.next().await)? {
            let id = RegisterId::decode(&key).ok_or(ReplicaError::Corrupt)?;
            if id.is_dropped(keyspaces) {
                self.delete_entry(&key)?;
                self.mark_closed(id);
            }
            self.context.env().coop().await;
        }
        Ok(())
    }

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
            convert(self.engine.sync_wal().await)?;
            let start = RegisterId { leaf, ..RegisterId::new(keyspace, partition, &[]) }.encode();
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
            } else if self.read_for_update(id).await?.ballot < register.ballot {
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
}

#[inline]
fn to_change_slot(partition: PartitionId, leaf: u8) -> usize {
    (usize::from(partition.0) * LEAVES + usize::from(leaf)) % CHANGE_SLOTS
}

fn stage_note(batch: &mut WriteBatch, id: RegisterId, key: &[u8], ballot: Ballot) {
    let note = Register::new_note(ballot, key).encode();
    batch.put(&id.encode_note(name_key(id.keyspace, key)), note.decode().as_bytes());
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
