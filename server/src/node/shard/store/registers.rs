//! The registers and promises of conditional operations (`coronet_ring::consensus`).
//!
//! Their tree is created by the first round. A key is partition u16, keyspace u32, its generation
//! u64 and leaf u8, big endian. The key of a *note* goes on with the hash of its user key. The first sum of a partition is its *ceiling*.
//!
//! Invariant: no promise leaves this core before a ceiling above it is durable. A restart promises
//! the ceilings. Each open [doubt](super::doubts) has a held register or a note, so it outlasts a restart.

mod handover;
mod id;
mod recovery;
mod short;

pub(in crate::node::shard) use id::RegisterId;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::{
    CachedRead, Commit, Engine, Keyspace, KeyspaceOptions, ScanRange, Seq, SyncMode, WriteBatch,
};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::consensus::Promises;
use coronet_ring::leaves::LEAVES;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::register::{Ballot, Content, Register, RegisterRef};
use coronet_ring::rpc::step::StoreRole;
use coronet_ring::{KeyspaceId, ObjectRef, PartitionId, Subpartition};
use futures_util::lock::Mutex;

use self::id::{CHANGE_SLOTS, to_change_slot};
use self::short::{MAX_SHORT_AGE, SHORT_MARK, ShortProposals};
use super::committed::CommittedBallots;
use super::competition::Competition;
use super::doubts::{DoubtChange, Doubts, name_key};
use super::incomplete::IncompletePartitions;
use super::keyspaces::{Keyspaces, OpenKeyspace};
use super::write::UncommittedWrite;
use crate::node::NodeEnv;
use crate::node::map::{Map, new_map};
use crate::node::message::MAX_RECORD_BYTES;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::{to_partition, to_user_key};
use crate::node::shard::error::to_replica_error;

pub(super) const REGISTERS: coronet_lsm::KeyspaceId = coronet_lsm::KeyspaceId(5);
/// A partition's ceiling is written once in 16 million rounds.
const CEILING_STEP: Ballot = 1 << 24;

type Result<T> = std::result::Result<T, ReplicaError>;

fn convert<T>(result: coronet_lsm::Result<T>) -> Result<T> {
    result.map_err(|error| to_replica_error(&error))
}

fn decode(stored: Option<&[u8]>) -> Result<Register> {
    stored.map_or_else(|| Some(Register::default()), Register::decode).ok_or(ReplicaError::Corrupt)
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
    /// The proposal is a [difference](short).
    is_short: bool,
}

impl<'a> RegisterUpdate<'a> {
    pub fn new(id: RegisterId, register: RegisterRef<'a>, role: StoreRole) -> Self {
        RegisterUpdate {
            id,
            register,
            role,
            name: name_key(id.keyspace, register.key),
            is_overtaken: false,
            is_short: false,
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
    short: ShortProposals,
    committed: CommittedBallots,
    doubts: Doubts,
    competition: Competition,
    /// Reused for small registers.
    batch: Cell<WriteBatch>,
}

impl<E: NodeEnv> Registers<E> {
    pub(super) async fn open(
        context: &Rc<Context<E>>,
        engine: &Engine<E>,
        incomplete: &IncompletePartitions<E>,
    ) -> coronet_lsm::Result<Self> {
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
            short: ShortProposals::default(),
            committed: CommittedBallots::new(),
            doubts: Doubts::new(),
            competition: Competition::new(),
            batch: Cell::default(),
        };
        registers.recover(incomplete).await.map(|()| registers)
    }

    pub(super) fn tick(&self, now: Nanos) {
        self.competition.tick(now);
        // After a failure, the next tick tries again.
        let _ = self.store_whole(|_, since| now.since(since) >= MAX_SHORT_AGE);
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
        self.read_cached(id)
    }

    /// `None` unless the register is in memory. Includes a write that is not durable yet.
    fn read_cached(&self, id: RegisterId) -> Option<Register> {
        if let Some(whole) = self.short.find(id) {
            return Some(Register::clone(&whole));
        }
        match self.tree.get()?.get_latest_cached(&id.encode(), decode).ok()? {
            CachedRead::Done(register) => register.ok(),
            CachedRead::NeedsIo(_) => None,
        }
    }

    /// [`Self::read_cached`] for a direct round, which does not need the key of a committed register.
    pub fn find_latest(&self, id: RegisterId) -> Option<Register> {
        let known = self.committed.find(id).map(Register::new_bare);
        known.or_else(|| self.read_cached(id))
    }

    /// The register, if it has a proposal of this ballot that has arrived as a difference.
    pub fn find_expanded(&self, id: RegisterId, ballot: Ballot) -> Option<Rc<Register>> {
        self.short.find(id).filter(|whole| whole.ballot == ballot)
    }

    fn find_ballot(&self, id: RegisterId) -> Option<Ballot> {
        self.short.find(id).map(|it| it.ballot).or_else(|| Some(self.find_latest(id)?.ballot))
    }

    pub async fn load(&self, id: RegisterId) -> Result<()> {
        if self.committed.find(id).is_some() {
            return Ok(());
        }
        convert(self.tree()?.get_with(&id.encode(), |_| ()).await)
    }

    /// Includes a write that is not durable yet.
    pub async fn read(&self, id: RegisterId) -> Result<Register> {
        if let Some(whole) = self.short.find(id) {
            return Ok(Register::clone(&whole));
        }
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
            && self.find_ballot(id).is_none_or(|stored| stored > ballot);
        RegisterUpdate { is_overtaken, ..RegisterUpdate::new(id, register, role) }
    }

    pub fn write(&self, update: &RegisterUpdate<'_>) -> Result<UncommittedWrite> {
        let RegisterUpdate { id, register, .. } = *update;
        let mut batch = self.batch.take();
        batch.clear();
        self.stage(&mut batch, update);
        let is_deletion =
            |it| !update.is_short && ObjectRef::skim(it).is_ok_and(|it| it.is_deleted());
        if register.find_proposal().is_none_or(is_deletion) {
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

    /// [`Self::write`] for a proposal that is the difference of `object` from the present copy.
    pub fn write_short(
        &self,
        update: &RegisterUpdate<'_>,
        object: Vec<u8>,
    ) -> Result<UncommittedWrite> {
        let is_deletion = ObjectRef::skim(&object).is_ok_and(|it| it.is_deleted());
        let whole = update.register.to_register().with_proposal(object);
        if is_deletion || !self.short.has_room() {
            return self.write(&RegisterUpdate { register: whole.encode().decode(), ..*update });
        }
        let written = self.write(&RegisterUpdate { is_short: true, ..*update })?;
        self.short.insert(update.id, whole, self.context.env().now());
        Ok(written)
    }

    /// Call before the copy of a key changes. `update` is written together with the copy.
    #[inline(always)]
    pub(super) fn release_base(
        &self,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        update: Option<&RegisterUpdate<'_>>,
    ) -> coronet_lsm::Result<()> {
        if self.short.is_empty() || update.is_some_and(|it| !it.is_overtaken) {
            return Ok(());
        }
        self.release_key(keyspace, engine_key)
    }

    #[inline(never)]
    fn release_key(
        &self,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
    ) -> coronet_lsm::Result<()> {
        let key = to_user_key(engine_key);
        let id = RegisterId::new(keyspace, to_partition(engine_key), key);
        match self.short.find(id).filter(|it| it.key == key && !seeded(Bug::ShortProposalLosesBase))
        {
            Some(whole) => self.replace_short(id, &whole),
            None => Ok(()),
        }
    }

    /// Stores the selected short registers whole. `is_selected` also gets the time of their write.
    fn store_whole(
        &self,
        is_selected: impl Fn(RegisterId, Nanos) -> bool,
    ) -> coronet_lsm::Result<()> {
        let selected = self.short.list(is_selected).into_iter();
        let mut selected = selected.filter_map(|id| Some((id, self.short.find(id)?)));
        selected.try_for_each(|(id, whole)| self.replace_short(id, &whole))
    }

    fn replace_short(&self, id: RegisterId, whole: &Register) -> coronet_lsm::Result<()> {
        let mut batch = new_batch();
        batch.put(&id.encode(), whole.encode().decode().as_bytes());
        batch.accept_when_full();
        drop(self.engine.write(&batch, SyncMode::Durable)?);
        mark(Mark::ShortProposalStoredWhole);
        self.short.remove(id);
        Ok(())
    }

    /// A full disk takes the steps that let a stored proposal or a doubt end.
    pub(super) fn stage(&self, batch: &mut WriteBatch, update: &RegisterUpdate<'_>) {
        let RegisterUpdate { id, register, role, name, is_overtaken, is_short } = *update;
        let all = self.open.borrow();
        let open = all.get(&id);
        batch.in_keyspace(REGISTERS);
        if is_short {
            batch.put(&id.encode(), &[&[SHORT_MARK], register.as_bytes()].concat());
        } else if !is_overtaken {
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
        let RegisterUpdate { id, register, role, name, is_overtaken, .. } = *update;
        let now = self.context.env().now();
        if !is_overtaken {
            self.writes[usize::from(id.leaf)].update(|count| count + 1);
            self.committed.record(id, Some(register));
            self.short.remove(id);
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
        self.short.remove(id);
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
