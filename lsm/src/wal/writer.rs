//! The writer task: group commit.
//!
//! The writer owns the active segment and writes one group at a time. A durable group grows until
//! the previous one is synced. If nothing before it is unsynced, one operation writes and syncs it
//! (`docs/decisions/0064-synced-writes.md`); otherwise the syncer follows the write.

use super::format::{BATCH_HEADER_BYTES, BatchHeader, SegmentHeader};
use super::pin::ActiveExtent;
use super::segments::{ActiveSegment, Segment};
use super::state::{CommitGroup, Phase, WalInner};
use super::syncer::{UnsyncedGroup, WrittenExtent};
use crate::env::{AlignedBuf, Env, File, PAGE_BYTES};
use crate::{Error, Result, Seq};
use coronet_probe::{Bug, Mark, mark, seeded};
use std::rc::Rc;
use std::time::Duration;

enum Step {
    Write(CommitGroup),
    Wait,
    Delay(Duration),
    Stop,
}

pub(super) struct Writer<E: Env> {
    inner: Rc<WalInner<E>>,
    active: Option<ActiveSegment<E::File>>,
    /// Newest entry before the active segment.
    previous_seq: Seq,
}

impl<E: Env> Writer<E> {
    /// The first segment follows the entry `previous_seq`.
    pub fn new(inner: Rc<WalInner<E>>, previous_seq: Seq) -> Self {
        Writer { inner, active: None, previous_seq }
    }

    /// Writes until the WAL is closed or fails.
    pub async fn run(mut self) {
        if let Err(error) = self.write_groups().await {
            self.inner.fail(&error);
        }
        self.inner.finish_closing();
        self.inner.end_task();
    }

    async fn write_groups(&mut self) -> Result<()> {
        let inner = self.inner.clone();
        loop {
            let epoch = inner.wake.epoch();
            match self.choose_step() {
                Step::Write(group) => self.write_group(group).await?,
                Step::Delay(pause) => inner.env.sleep(pause).await,
                Step::Wait => inner.wake.wait_changed(epoch).await,
                Step::Stop => return self.sync_written().await,
            }
        }
    }

    fn choose_step(&self) -> Step {
        let inner = &*self.inner;
        let now = inner.env.now();
        let mut state = inner.state.borrow_mut();
        let is_closing = match state.phase {
            Phase::Open => false,
            Phase::Closing => true,
            Phase::Closed | Phase::Failed(_) => return Step::Stop,
        };
        let next = state.full_groups.front().or(state.open_group.as_ref());
        let Some(first) = next.map(|group| group.first) else {
            return if is_closing { Step::Stop } else { Step::Wait };
        };
        if let Some(pause) = inner.compute_write_delay(&state, first, now) {
            return Step::Delay(pause);
        }
        let full = state.full_groups.pop_front();
        match full.or_else(|| state.open_group.take_if(|open| is_closing || self.is_due(open))) {
            Some(group) => Step::Write(group),
            None => Step::Wait,
        }
    }

    /// Whether to write the open group now rather than let it grow during the running sync.
    fn is_due(&self, open: &CommitGroup) -> bool {
        let sync = &self.inner.sync;
        !open.is_durable || (!sync.has_backlog() && !sync.is_running())
    }

    /// Writes a group and hands it to the syncer, which commits it.
    async fn write_group(&mut self, mut group: CommitGroup) -> Result<()> {
        let bytes = group.buf.len() - BATCH_HEADER_BYTES;
        let buf = std::mem::take(&mut group.buf);
        group.is_durable &= !seeded(Bug::AckBeforeSync);
        let written = self.write_batch(&group, buf).await;
        self.inner.release_pending(bytes);
        match written {
            Ok(target) => {
                let unsynced = UnsyncedGroup {
                    last: target.last,
                    is_durable: group.is_durable,
                    opened_at: group.opened_at,
                    completion: group.completion,
                };
                self.inner.add_written(unsynced, target);
                Ok(())
            }
            Err(error) => {
                group.completion.complete(Err(error.to_wal_failure()));
                Err(error)
            }
        }
    }

    /// Writes the bytes of a group as one batch; returns the new extent of the active segment.
    async fn write_batch(
        &mut self,
        group: &CommitGroup,
        mut buf: AlignedBuf,
    ) -> Result<WrittenExtent<E::File>> {
        let inner = self.inner.clone();
        let len = buf.padded_len() as u64;
        let active = self.ensure_segment_room(&buf).await?;
        let synced_to = inner.sync.synced_bytes(active.header.generation);
        let header = BatchHeader {
            len: (buf.len() - BATCH_HEADER_BYTES) as u32,
            count: group.count,
            first: group.first,
            generation: active.header.generation,
            uid: active.header.uid,
            chain: active.chain,
            synced_to,
            written_at: inner.env.wall_micros(),
            crc: 0,
        };
        active.chain = header.seal_batch(&mut buf);
        // A synced write covers neither earlier buffered groups nor the header of a new segment.
        // In a backlog of full groups, one sync for several is faster.
        let has_backlog = !inner.state.borrow().full_groups.is_empty();
        let is_synced = group.is_durable && synced_to == active.offset && !has_backlog;
        let buf = write_pages(&inner, &active.segment, active.offset, buf, is_synced).await?;
        active.offset += len;
        active.last = group.last();
        // The padding causes no background work.
        inner.pacer.record_request(header.len as usize, inner.env.now());
        inner.record_write(len, buf, active.offset, active.segment.len - active.offset);
        Ok(WrittenExtent {
            file: active.segment.file.clone(),
            path: active.segment.path.clone(),
            generation: active.header.generation,
            end: active.offset,
            last: active.last,
            is_synced,
        })
    }

    /// The active segment, replaced if it has no room for the batch.
    async fn ensure_segment_room(
        &mut self,
        batch: &AlignedBuf,
    ) -> Result<&mut ActiveSegment<E::File>> {
        let len = batch.padded_len() as u64;
        if self.active.as_ref().is_some_and(|active| !active.has_room(len)) {
            // A segment gets a successor only when it is durable as a whole: replay relies on this
            // to distinguish a torn tail from damage.
            self.sync_written().await?;
        }
        let active = match self.active.take() {
            Some(active) if active.has_room(len) => active,
            full => {
                let spare = self.wait_spare(len + PAGE_BYTES as u64).await?;
                self.inner.state.borrow_mut().placed_bytes = batch.len() - BATCH_HEADER_BYTES;
                self.rotate_segment(full, spare).await?
            }
        };
        Ok(self.active.insert(active))
    }

    /// Seals the full segment and activates `spare`.
    async fn rotate_segment(
        &mut self,
        full: Option<ActiveSegment<E::File>>,
        spare: Segment<E::File>,
    ) -> Result<ActiveSegment<E::File>> {
        let inner = self.inner.clone();
        if let Some(full) = &full {
            self.previous_seq = full.last;
        }
        let header = {
            let mut state = inner.state.borrow_mut();
            state.sealed_segments.extend(full.map(ActiveSegment::seal));
            let generation = state.next_generation;
            state.next_generation += 1;
            state.active_segment = Some(ActiveExtent::new(&spare, generation));
            let uid = inner.env.random();
            SegmentHeader { uid, generation, previous_seq: self.previous_seq }
        };
        inner.segments_changed.notify();
        mark(Mark::WalSegment);
        write_pages(&inner, &spare, 0, header.encode(), false).await?;
        Ok(ActiveSegment::new(spare, header))
    }

    /// Takes a spare segment of at least `len` bytes; waits until one can be prepared.
    async fn wait_spare(&self, len: u64) -> Result<Segment<E::File>> {
        let inner = &*self.inner;
        let pause = inner.options.full_probe_interval;
        loop {
            let epoch = inner.segments_changed.epoch();
            if let Some(spare) = inner.take_spare(len) {
                return Ok(spare);
            }
            inner.check_failure()?;
            if len <= inner.options.wal_segment_bytes && !inner.is_closing() {
                inner.segments_changed.wait_changed_within(&inner.env, epoch, pause).await;
                continue;
            }
            let oversized = len.max(inner.options.wal_segment_bytes);
            match inner.add_spare(oversized).await {
                Ok(()) => {}
                Err(error) if inner.is_closing() => return Err(error),
                Err(error) if error.is_disk_full() => free_reserve(inner).await,
                Err(_) => {
                    inner.segments_changed.wait_changed_within(&inner.env, epoch, pause).await
                }
            }
        }
    }

    /// Waits until everything written is synced.
    async fn sync_written(&self) -> Result<()> {
        match &self.active {
            Some(active) => self.inner.sync_through(active.last).await,
            None => Ok(()),
        }
    }
}

/// Returns the buffer for reuse. A file system that copies on write needs space even to overwrite
/// a prepared segment, so this waits for space. Repeating is safe: the same bytes go to the same
/// place, and a synced write covers only its own bytes.
async fn write_pages<E: Env>(
    inner: &WalInner<E>,
    segment: &Segment<E::File>,
    offset: u64,
    mut buf: AlignedBuf,
    is_synced: bool,
) -> Result<AlignedBuf> {
    loop {
        inner.io.start_write();
        let (written, returned) = match is_synced {
            true => segment.file.write_synced_at(offset, buf).await,
            false => segment.file.write_at(offset, buf).await,
        };
        inner.io.end_write();
        let Err(cause) = written else { return Ok(returned) };
        let op = if is_synced { "write and sync" } else { "write" };
        let error = Error::io(op, &segment.path, &cause);
        if !error.is_disk_full() || inner.is_closing() {
            return Err(error);
        }
        Box::pin(free_reserve(inner)).await;
        inner.check_failure()?;
        buf = returned;
    }
}

/// Deletes the reserve, to make room for an accepted batch, and waits for one probe interval or
/// until segments change.
async fn free_reserve<E: Env>(inner: &WalInner<E>) {
    let reserve = inner.release_reserve();
    let epoch = inner.segments_changed.epoch();
    for path in reserve {
        // If the removal fails, the next open deletes the file.
        let _ = inner.env.remove(&path).await;
    }
    let pause = inner.options.full_probe_interval;
    inner.segments_changed.wait_changed_within(&inner.env, epoch, pause).await;
}
