//! The memtables of one keyspace: the active one, and immutable ones that wait for their flush.

use super::anchors::DeferredPatches;
use crate::block::Damage;
use crate::leaves::leaf_of_key;
use crate::memtable::{ChunkPool, RevisedEntry};
use crate::patch::apply_patch;
use crate::sums::{Addition, GroupSums, Sums};
use crate::version::WriteTimes;
use crate::write::{RecordChange, Revision};
use crate::{EntryRef, Memtable, Options, Seq, key_hash};
use coronet_probe::{Bug, seeded};
use std::cell::{Ref, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

#[derive(Clone)]
pub(crate) struct ImmutableMemtable {
    /// Empty if only sums changed.
    pub table: Rc<RefCell<Memtable>>,
    /// What the memtable's records add to the sums.
    pub deltas: Rc<Sums>,
    /// Sequence number of the oldest record.
    pub first: Seq,
    /// Sequence number of the newest record.
    pub last: Seq,
    pub written: WriteTimes,
}

/// What the active memtable holds.
#[derive(Clone, Copy)]
struct Span {
    first: Seq,
    last: Seq,
    /// Replayed entries carry their time in the WAL. For new ones only the time of the first is
    /// read, which saves a clock call per write.
    written: WriteTimes,
    /// Has entries that were not replayed, written up to now.
    is_live: bool,
}

/// When replay starts a new memtable.
#[derive(Clone, Copy)]
pub(crate) struct ReplayLimits {
    max_bytes: usize,
    /// Applies while fewer than `max_immutable` memtables wait for their flush.
    max_age: Option<Duration>,
    max_immutable: usize,
}

impl ReplayLimits {
    pub fn new(options: &Options, max_age: Option<Duration>) -> Self {
        ReplayLimits {
            max_bytes: options.memtable_bytes,
            max_age,
            max_immutable: options.max_immutable_memtables,
        }
    }
}

pub(crate) struct MemtableSet {
    active: Rc<RefCell<Memtable>>,
    /// `None` while the active memtable is empty.
    active_span: Option<Span>,
    /// What the records of the active memtable add to the sums.
    active_deltas: Sums,
    /// Oldest first.
    immutable: VecDeque<ImmutableMemtable>,
    /// Every addition but those in `active_deltas`, so that a write touches only one sum.
    settled_sums: Sums,
    /// Records and ingestions since the start.
    changes: u64,
    /// Belong to the active memtable; empty after the replay.
    deferred: DeferredPatches,
}

impl MemtableSet {
    /// Starts with an empty memtable, whose successors share the pool, and with the sums of the
    /// manifest.
    pub fn new(pool: Rc<ChunkPool>, sums: Sums) -> Self {
        MemtableSet {
            active: Rc::new(RefCell::new(Memtable::pooled(pool))),
            active_span: None,
            active_deltas: Sums::default(),
            immutable: VecDeque::new(),
            settled_sums: sums,
            changes: 0,
            deferred: DeferredPatches::default(),
        }
    }

    /// Inserts an entry with a higher sequence number than all before. `hash` is the [`key_hash`]
    /// of its key; `wall_micros` reads the wall clock. See [`Memtable::insert_newest`].
    #[inline]
    pub fn insert(
        &mut self,
        entry: &EntryRef<'_>,
        hash: u64,
        committed: Seq,
        wall_micros: impl FnOnce() -> u64,
    ) {
        self.active.borrow_mut().insert_newest(entry, hash, committed);
        self.extend_span(entry.seq, wall_micros);
    }

    /// Like [`Self::insert`]; see [`Memtable::insert_revision`].
    pub fn insert_revision(
        &mut self,
        (entry, revision): (RevisedEntry<'_>, Revision),
        committed: Seq,
        wall_micros: impl FnOnce() -> u64,
    ) {
        self.extend_span(entry.seq, wall_micros);
        self.active.borrow_mut().insert_revision(entry, revision, committed);
    }

    pub fn active(&self) -> Ref<'_, Memtable> {
        self.active.borrow()
    }

    /// Changes a sum. `seq` is higher than all before; `wall_micros` reads the wall clock.
    #[inline]
    pub fn add(&mut self, seq: Seq, addition: Addition, wall_micros: impl FnOnce() -> u64) {
        self.active_deltas.add(addition);
        self.extend_span(seq, wall_micros);
    }

    /// Changes the sums by deltas that are in the manifest already.
    pub fn add_durable(&mut self, deltas: &Sums) {
        self.settled_sums.add_all(deltas);
        self.changes += 1;
    }

    pub fn count_changes(&self) -> u64 {
        self.changes
    }

    /// Prefetches the sum that a write of `key` changes: that of its partition and leaf.
    #[inline(always)]
    pub fn prefetch_sum(&self, key: &[u8]) {
        let Some(partition) = key.first_chunk() else { return };
        self.active_deltas.prefetch(u16::from_be_bytes(*partition), leaf_of_key(key));
    }

    /// The parts that add up to the sums of a group, committed or not.
    pub fn list_summands(&self, group: u16) -> impl Iterator<Item = &GroupSums> {
        self.settled_sums.get(group).into_iter().chain(self.active_deltas.get(group))
    }

    #[inline]
    fn extend_span(&mut self, seq: Seq, wall_micros: impl FnOnce() -> u64) {
        self.changes += 1;
        let span = self.active_span.get_or_insert_with(|| {
            let now = wall_micros();
            let written = WriteTimes { oldest: now, newest: now };
            Span { first: seq, last: seq, written, is_live: true }
        });
        span.last = seq;
        span.is_live = true;
    }

    /// Inserts a record from the WAL that was written at `written_at`, in microseconds since the
    /// Unix epoch. Starts a new memtable when the active one reaches `limits`.
    pub fn replay_record(
        &mut self,
        seq: Seq,
        change: &RecordChange<'_>,
        written_at: u64,
        limits: ReplayLimits,
    ) -> Result<(), Damage> {
        if self.immutable.len() < limits.max_immutable && self.can_rotate_in_replay() {
            self.rotate_if_aged(limits.max_age, written_at);
        }
        match *change {
            _ if self.deferred.try_defer(seq, change) => {}
            RecordChange::Entry { kind, key, value } => {
                let entry = EntryRef { key, seq, kind, value };
                self.active.borrow_mut().insert_newest(&entry, key_hash(key), seq);
            }
            RecordChange::Patch { key, patch } => {
                let mut active = self.active.borrow_mut();
                let (kind, value) = apply_patch(active.find_base(key), patch)
                    .ok_or("is a patch that does not fit the previous value of its key")?;
                active.insert_revision(
                    RevisedEntry { key, seq, kind, value: value.into() },
                    Revision::Similar,
                    seq,
                );
            }
            RecordChange::Addition(addition) => self.active_deltas.add(addition),
        }
        let written = WriteTimes { oldest: written_at, newest: written_at };
        let span =
            self.active_span.get_or_insert(Span { first: seq, last: seq, written, is_live: false });
        span.last = seq;
        span.written = span.written.cover(written);
        if self.active_bytes() >= limits.max_bytes && self.can_rotate_in_replay() {
            self.rotate_memtable(written_at);
        }
        Ok(())
    }

    pub(super) fn take_deferred(&mut self) -> DeferredPatches {
        std::mem::take(&mut self.deferred)
    }

    pub(super) fn insert_deferred(&mut self, entry: EntryRef<'_>) {
        self.active.borrow_mut().insert_revision(entry.into(), Revision::Similar, entry.seq);
    }

    /// The WAL does not say where the memtables ended, so any revision may be the base of a later
    /// patch.
    fn can_rotate_in_replay(&self) -> bool {
        (!self.active().has_revisions() && self.deferred.is_empty())
            || seeded(Bug::ReplaySeparatesPatch)
    }

    /// Makes the active memtable immutable unless it is empty. `now` is the wall clock in
    /// microseconds since the Unix epoch.
    pub fn rotate_memtable(&mut self, now: u64) {
        if let Some(span) = self.active_span.take() {
            let mut written = span.written;
            if span.is_live {
                written.newest = written.newest.max(now);
            }
            let successor = self.active.borrow().successor();
            let table = std::mem::replace(&mut self.active, Rc::new(RefCell::new(successor)));
            let deltas = Rc::new(std::mem::take(&mut self.active_deltas));
            self.settled_sums.add_all(&deltas);
            self.immutable.push_back(ImmutableMemtable {
                table,
                deltas,
                first: span.first,
                last: span.last,
                written,
            });
        }
    }

    /// Makes the active memtable immutable if its oldest entry is at least `max_age` old.
    pub fn rotate_if_aged(&mut self, max_age: Option<Duration>, now: u64) {
        if max_age.is_some_and(|max| self.active_age(now).is_some_and(|age| age >= max)) {
            self.rotate_memtable(now);
        }
    }

    /// Age of the oldest entry in the active memtable by the wall clock `now`, in microseconds
    /// since the Unix epoch; `None` if the memtable is empty.
    pub fn active_age(&self, now: u64) -> Option<Duration> {
        let span = self.active_span.as_ref()?;
        Some(Duration::from_micros(now.saturating_sub(span.written.oldest)))
    }

    /// The oldest entry that is in no SSTable, or will be in none once the oldest immutable
    /// memtable is flushed.
    pub fn oldest_entry(&self, after_flush: bool) -> Option<Seq> {
        let immutable = self.immutable.iter().skip(usize::from(after_flush));
        immutable
            .map(|memtable| memtable.first)
            .chain(self.active_span.map(|span| span.first))
            .next()
    }

    /// The memtable to flush next.
    pub fn oldest_immutable(&self) -> Option<ImmutableMemtable> {
        self.immutable.front().cloned()
    }

    /// Newest entry of all immutable memtables.
    pub fn immutable_through(&self) -> Option<Seq> {
        self.immutable.back().map(|memtable| memtable.last)
    }

    pub fn immutable_count(&self) -> usize {
        self.immutable.len()
    }

    /// Removes the oldest immutable memtable, which is in an SSTable now.
    pub fn remove_flushed(&mut self) {
        self.immutable.pop_front();
    }

    #[inline]
    pub fn active_bytes(&self) -> usize {
        self.active.borrow().bytes()
    }

    /// Memory of all memtables.
    pub fn bytes(&self) -> usize {
        let immutable = self.immutable.iter().map(|memtable| memtable.table.borrow().bytes());
        immutable.sum::<usize>() + self.active_bytes()
    }

    #[inline]
    pub fn newest_first(&self) -> impl Iterator<Item = &Rc<RefCell<Memtable>>> {
        let immutable = self.immutable.iter().rev().map(|memtable| &memtable.table);
        std::iter::once(&self.active).chain(immutable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EntryKind;

    const MAX_AGE: Option<Duration> = Some(Duration::from_secs(10));
    const SECOND: u64 = 1_000_000;
    /// When the engine opened.
    const NOW: u64 = 1000 * SECOND;

    const PUT: RecordChange<'static> =
        RecordChange::Entry { kind: EntryKind::Put, key: b"key", value: b"value" };

    fn build_entry(seq: u64) -> EntryRef<'static> {
        EntryRef { key: b"key", seq: Seq(seq), kind: EntryKind::Put, value: b"value" }
    }

    fn replay_puts(seconds: &[u64], max_age: Option<Duration>) -> MemtableSet {
        let options = Options::tiny();
        let mut memtables =
            MemtableSet::new(ChunkPool::new(options.memtable_bytes), Sums::default());
        for (n, second) in seconds.iter().enumerate() {
            let limits = ReplayLimits::new(&options, max_age);
            memtables.replay_record(Seq(n as u64 + 1), &PUT, second * SECOND, limits).unwrap();
        }
        memtables
    }

    /// Oldest and newest write of each immutable memtable, in seconds.
    fn list_write_times(memtables: &MemtableSet) -> Vec<(u64, u64)> {
        let seconds = |memtable: &ImmutableMemtable| {
            let WriteTimes { oldest, newest } = memtable.written;
            (oldest / SECOND, newest / SECOND)
        };
        memtables.immutable.iter().map(seconds).collect()
    }

    #[test]
    fn replay_separates_entries_by_age() {
        let mut memtables = replay_puts(&[900, 905, 909, 910, 919, 990, 995], MAX_AGE);
        assert_eq!(list_write_times(&memtables), [(900, 909), (910, 919)]);
        assert_eq!(memtables.active_age(NOW), MAX_AGE);
        memtables.rotate_if_aged(MAX_AGE, NOW - 1);
        assert_eq!(list_write_times(&memtables).len(), 2);
        memtables.rotate_if_aged(MAX_AGE, NOW);
        assert_eq!(list_write_times(&memtables)[2..], [(990, 995)]);
        assert_eq!(memtables.active_age(NOW), None);
        // Without a maximum age all entries share a memtable.
        let mut memtables = replay_puts(&[900, 950, 990], None);
        memtables.rotate_if_aged(None, NOW);
        assert_eq!(list_write_times(&memtables), []);
        memtables.rotate_memtable(NOW);
        assert_eq!(list_write_times(&memtables), [(900, 990)]);
    }

    #[test]
    fn write_times_never_run_backward() {
        let mut memtables = replay_puts(&[995], MAX_AGE);
        memtables.insert(&build_entry(2), key_hash(b"key"), Seq(0), || {
            unreachable!("the memtable has an oldest entry")
        });
        memtables.rotate_memtable(NOW + 3 * SECOND);
        memtables.insert(&build_entry(3), key_hash(b"key"), Seq(0), || NOW + 4 * SECOND);
        assert_eq!(memtables.active_age(NOW), Some(Duration::ZERO));
        memtables.rotate_memtable(NOW);
        assert_eq!(list_write_times(&memtables), [(995, 1003), (1004, 1004)]);
    }
}
