//! The engine of a data core, and everything that changes together with an object.
//!
//! [`Store::write_object`] stores every object of a client or a replica. Its batch also has the sum
//! of the leaf (`sums`), the entry of the `feed`, the candidate for collection (`garbage`), the
//! hint (`hints`) and the expiry marker (`expiring`). The same step updates the `journal` for
//! relays and the record of fallback copies (`leftovers`). The write then waits for its group
//! commit (`commits`). Only the pages of transfers and rebuilds take another way (`ingestion`).
//!
//! Invariants: only this module writes to the engine; other components get the views of `reader`.
//! Updates of one key run one after the other (`key_locks`). A dot is never issued twice (`dots`).
//! A partition is marked `incomplete` before its damaged keys are dropped (`quarantine`).

mod client_data;
mod commits;
mod committed;
mod competition;
mod disk_watch;
mod dots;
mod doubts;
mod expiring;
mod feed;
mod formats;
mod garbage;
mod hints;
mod incomplete;
mod ingestion;
mod journal;
mod key_locks;
mod keyspaces;
mod latest;
mod leftovers;
pub(crate) mod migrate;
pub(super) mod prefix_scan;
mod quarantine;
mod reader;
mod registers;
mod revisions;
mod successors;
mod summaries;
mod sums;

mod write;

pub(super) use client_data::measure_merge;
pub(super) use commits::{ClientAck, CommitWaiter, LoneVerdict, ReplicaWrite};
pub(super) use dots::{KeyIssuer, NotApplied, WornKey, build_delta, is_worn};
pub(super) use doubts::{Awaited, Doubts, OverdueDoubt};
pub(super) use feed::{FeedLogs, Logging, decode_entry_key, encode_entry_key};
pub(super) use garbage::{Candidate, FORGOTTEN_CYCLE, ForgottenRecords, build_cycle_range};
pub(super) use hints::{HintLocation, decode_hint, encode_hint_key};
pub(super) use incomplete::{KeySuspects, Marker, SuspectScope};
pub(super) use key_locks::{KeyUpdate, UpdateId, is_slow_to_update};
pub(super) use keyspaces::{KeyspaceStamp, Keyspaces, OpenKeyspace};
pub(super) use leftovers::PartitionSet;
pub(super) use reader::{
    ENTRIES_PER_YIELD, EngineReader, TreeReader, build_listing_options, build_scan_options,
    to_leaf_mask,
};
pub(super) use registers::{RegisterId, RegisterUpdate};
pub(super) use sums::{ObjectWrite, TallyRef, weigh_object};
pub(super) use write::{BatchOptions, UncommittedWrite};

use std::cell::RefCell;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::{Engine, Millis, WriteBatch};
use coronet_probe::{Bug, seeded};
use coronet_ring::region::message::KeyPage;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::{CoreId, Cycle, Hlc, KeyspaceId, PartitionId, SiblingRef, Subpartition};
use futures_util::future::join;

use crate::node::NodeEnv;
use crate::node::message::ClusterTime;
use crate::node::monitor::CoreCondition;
use crate::node::overload::transit::WaitingReads;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::{to_partition, to_user_key};
use commits::CommitQueue;
use competition::Competition;
use disk_watch::DiskWatch;
use dots::{Actors, CONFIRMATION_TIMEOUT, Dots};
use expiring::ExpiringKeyspaces;
use garbage::{CANDIDATES, CollectedBounds, GarbageIndex};
use hints::{HINTS, HintCounts, HintStore};
use incomplete::{IncompletePartitions, delete_suspects};
use ingestion::Ingestions;
use journal::Journal;
use key_locks::KeyLocks;
use leftovers::Leftovers;
use quarantine::Quarantine;
use registers::Registers;
use sums::{Ledger, Upkeep};

/// Pause between two checks whether the writes in flight have become visible.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A partition that is written without a pause for 5,000 polls (at least 5 s), or whose writes do
/// not commit, is left for the next round.
const MAX_COMMIT_POLLS: usize = 5000;
/// A slower ordered read of an absent key takes a round.
const PURGE_DELAY: Millis = Millis(3000);

pub(super) struct Store<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    reader: EngineReader<E>,
    engine_dir: PathBuf,
    dots: Rc<Dots<E>>,
    waiting_reads: WaitingReads<E>,
    /// Reused, so that a write does not allocate.
    batch: RefCell<WriteBatch>,
    durable_commits: CommitQueue<CommitWaiter>,
    buffered_commits: CommitQueue<CommitWaiter>,
    key_locks: KeyLocks<E>,
    ingestions: Ingestions<E>,
    keyspaces: Rc<Keyspaces<E>>,
    ledger: Rc<Ledger<E>>,
    upkeep: Upkeep,
    journal: Journal,
    leftovers: Leftovers,
    incomplete: Rc<IncompletePartitions<E>>,
    quarantine: Quarantine<E>,
    registers: Registers<E>,
    hints: HintStore<E>,
    hint_counts: Rc<HintCounts<E>>,
    garbage: Rc<GarbageIndex<E>>,
    collected: CollectedBounds<E>,
    expiring: Rc<ExpiringKeyspaces>,
    wal_watch: DiskWatch,
    probe_watch: DiskWatch,
}

impl<E: NodeEnv> Store<E> {
    /// Opens the engine in `dir`, which is created if it does not exist.
    pub async fn open(context: &Rc<Context<E>>, dir: &Path) -> coronet_lsm::Result<Self> {
        let env = context.env();
        let config = context.config();
        let engine =
            Engine::open(env.clone(), dir, formats::to_opening_options(&config.engine)).await?;
        engine.keep_expired_for(CONFIRMATION_TIMEOUT);
        engine.set_purge_delay(PURGE_DELAY);
        // The keyspace of the hints is created last, so it shows that the engine has been in use.
        let is_engine_lost = !config.is_new_node && engine.keyspace(HINTS).is_err();
        let own = context.own_partitions();
        let actors = Actors::new(env.clone(), config.incarnation, own.clone());
        let incomplete = IncompletePartitions::open(
            engine.clone(),
            own,
            is_engine_lost,
            config.incarnation.into(),
        )
        .await?;
        let incomplete = Rc::new(incomplete);
        let garbage = Rc::new(GarbageIndex::open(&engine).await?);
        let expiring = Rc::new(ExpiringKeyspaces::default());
        let hints = HintStore::open(engine.clone(), &expiring).await?;
        let dots = Rc::new(Dots::new(context, &engine, &garbage, &expiring, actors));
        let keyspaces = Rc::new(Keyspaces::new(context, engine.clone(), &incomplete)?);
        let ledger = Rc::new(Ledger::new(context, &engine));
        let cores = usize::from(config.cores) + usize::from(config.control_cores);
        Ok(Store {
            context: Rc::clone(context),
            reader: EngineReader::new(engine.clone()),
            engine_dir: dir.to_owned(),
            waiting_reads: WaitingReads::new(env.clone(), cores),
            batch: RefCell::default(),
            durable_commits: CommitQueue::default(),
            buffered_commits: CommitQueue::default(),
            key_locks: KeyLocks::new(),
            ingestions: Ingestions::new(),
            journal: Journal::default(),
            registers: Registers::open(context, &engine, &incomplete).await?,
            leftovers: Leftovers::default(),
            quarantine: Quarantine::new(
                context,
                &engine,
                &keyspaces,
                &incomplete,
                &garbage,
                &dots,
                &ledger,
            ),
            collected: CollectedBounds::new(context, &garbage, engine.keyspace(CANDIDATES)?),
            hint_counts: Rc::new(HintCounts::new(context, &engine)),
            upkeep: Upkeep::default(),
            wal_watch: DiskWatch::default(),
            probe_watch: DiskWatch::default(),
            ledger,
            engine,
            dots,
            keyspaces,
            incomplete,
            hints,
            garbage,
            expiring,
        })
    }

    /// Syncs the WAL and closes the engine.
    pub async fn close(&self) -> coronet_lsm::Result<()> {
        self.ledger.flush_log();
        let result = self.engine.close().await;
        self.durable_commits.close();
        self.buffered_commits.close();
        result
    }

    pub fn adopt_time(&self, time: ClusterTime) {
        let before = self.engine.wall_micros();
        self.dots.adopt_time(time);
        self.upkeep.record_step(before, self.engine.wall_micros());
    }

    /// `on_timeout` receives each waiter whose deadline has passed, and returns what still waits.
    pub fn tick(
        self: &Rc<Self>,
        now: Nanos,
        on_timeout: impl Fn(CommitWaiter) -> Option<CommitWaiter>,
    ) {
        self.upkeep.tick(self, now);
        self.keyspaces.tick();
        self.registers.tick(now);
        self.wal_watch.observe(self.engine.find_running_wal_io(), now);
        self.probe_watch.observe(self.context.env().find_running_disk_probe(), now);
        for line in self.engine.take_incidents() {
            self.context.env().log(&line);
        }
        for queue in [&self.durable_commits, &self.buffered_commits] {
            queue.expire_waiters(now, &on_timeout);
        }
    }

    pub fn context(&self) -> &Context<E> {
        &self.context
    }

    pub fn engine(&self) -> &EngineReader<E> {
        &self.reader
    }

    pub fn engine_dir(&self) -> &Path {
        &self.engine_dir
    }

    pub fn keyspaces(&self) -> &Rc<Keyspaces<E>> {
        &self.keyspaces
    }

    pub fn ledger(&self) -> &Ledger<E> {
        &self.ledger
    }

    pub fn dots(&self) -> &Dots<E> {
        &self.dots
    }

    pub fn garbage(&self) -> &GarbageIndex<E> {
        &self.garbage
    }

    pub fn collected(&self) -> &CollectedBounds<E> {
        &self.collected
    }

    pub fn incomplete(&self) -> &IncompletePartitions<E> {
        &self.incomplete
    }

    pub fn quarantine(&self) -> &Quarantine<E> {
        &self.quarantine
    }

    pub fn latest(&self) -> latest::Latest<'_, E> {
        latest::Latest(self)
    }

    pub fn registers(&self) -> &Registers<E> {
        &self.registers
    }

    #[inline(always)]
    pub fn doubts(&self) -> &Doubts {
        self.registers.doubts()
    }

    pub fn competition(&self) -> &Competition {
        self.registers.competition()
    }

    /// Whether this replica's part in an ordered read of `since`, in milliseconds, may be "absent".
    pub fn confirm_absence(
        &self,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        since: u64,
    ) -> bool {
        keyspace.tree.writable().is_absent_since(engine_key, Millis(since))
            && !self.doubts().is_open(keyspace.id, to_user_key(engine_key))
    }

    /// Reads what a direct round compares into the cache. After a failure, that finds it missing.
    pub async fn load_for_round(
        &self,
        keyspace: &OpenKeyspace<E>,
        id: RegisterId,
        engine_key: &[u8],
    ) {
        let _ = join(self.registers.load(id), keyspace.tree.load(engine_key)).await;
    }

    pub fn hints(&self) -> &HintStore<E> {
        &self.hints
    }

    pub fn hint_counts(&self) -> &Rc<HintCounts<E>> {
        &self.hint_counts
    }

    pub fn leftovers(&self) -> &Leftovers {
        &self.leftovers
    }

    /// Returns a stored object once it may be sent to the core `to`.
    pub fn read_for_core(
        &self,
        tree: &TreeReader<E>,
        key: &[u8],
        to: CoreId,
    ) -> impl Future<Output = coronet_lsm::Result<Option<Vec<u8>>>> {
        self.waiting_reads.read(tree.writable(), key, to)
    }

    /// The suspects if this process has started on an older copy of its disk.
    pub fn restored_scope(&self, marked_at: Option<Hlc>) -> SuspectScope {
        let successors = Some(self.dots.actors().successor_range());
        SuspectScope::Restored { last: self.incomplete.started_after(), successors, marked_at }
    }

    pub async fn load_suspects(
        &self,
        keyspace: KeyspaceId,
        engine_key: &[u8],
    ) -> coronet_lsm::Result<KeySuspects> {
        let scope = self.incomplete.find_suspects(to_partition(engine_key));
        KeySuspects::load(&self.engine, scope, keyspace, engine_key).await
    }

    /// Deletes the records of suspects while no partition is incomplete.
    pub async fn delete_suspects(&self) -> coronet_lsm::Result<()> {
        delete_suspects(self.context.env(), &self.engine, &self.incomplete).await
    }

    /// Every loss retires the actor of its partition, so the current one has issued no suspect.
    pub fn can_be_suspect(&self, engine_key: &[u8], value: &SiblingRef<'_>) -> bool {
        value.dot.actor != self.dots.actors().get(to_partition(engine_key))
            && self.incomplete.can_be_suspect(engine_key, value)
    }

    pub fn stop_journal(&self) {
        self.journal.stop_recording();
    }

    /// Whether other replicas must serve reads in place of this one.
    #[inline]
    pub fn is_incomplete(&self, partition: PartitionId, keyspace: &OpenKeyspace<E>) -> bool {
        self.incomplete.contains(partition)
            && self.context.replica_sets().has_other_copies(partition, keyspace.replication())
            && !seeded(Bug::EmptyReplicaAnswers)
    }

    /// Also for a fallback copy of a key that has a single replica.
    pub fn is_incomplete_at(&self, leaf: Subpartition, keyspace: &OpenKeyspace<E>) -> bool {
        self.incomplete.contains(leaf.partition)
            && (self.is_incomplete(leaf.partition, keyspace)
                || !self.context.is_replica(leaf, keyspace.replication()))
    }

    pub fn check_cycle(&self, cycle: Cycle) -> Result<(), ReplicaError> {
        match self.garbage.is_outdated(cycle) {
            true => Err(ReplicaError::Outdated),
            false => Ok(()),
        }
    }

    pub fn read_journal(&self, cursor: &[u8]) -> Result<KeyPage, ReplicaError> {
        let mut page = self.journal.read_page(self.context.env(), &self.engine, cursor)?;
        for keyspace in self.keyspaces.all() {
            if keyspace.settings.ttl.is_some() || self.expiring.contains(keyspace.id) {
                page.expiring.push(keyspace.id);
            }
        }
        Ok(page)
    }

    /// Waits until reads see all writes so far. Returns false after about 5 s.
    pub async fn wait_for_commits(&self) -> bool {
        let written = self.engine.last_seq();
        for _ in 0..MAX_COMMIT_POLLS {
            if self.engine.visible_seq() >= written || self.engine.check_writable().is_err() {
                break;
            }
            self.context.env().sleep(COMMIT_POLL_INTERVAL).await;
        }
        self.engine.visible_seq() >= written
    }

    pub fn assess_condition(&self) -> CoreCondition {
        let is_hanging = self.wal_watch.is_hanging() || self.probe_watch.is_hanging();
        match self.engine.check_writable() {
            Err(error) if !error.is_disk_full() => CoreCondition::Failed,
            _ if is_hanging => CoreCondition::DiskHanging,
            Err(_) => CoreCondition::DiskFull,
            Ok(()) if !self.context.has_placement() || self.keyspaces.is_applying() => {
                CoreCondition::Starting
            }
            Ok(()) => CoreCondition::Serving,
        }
    }
}
