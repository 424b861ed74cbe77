//! WAL replay at startup.
//!
//! Distinguishes the end of the WAL, a torn tail (a batch that was never acknowledged, dropped and
//! counted) and damage to acknowledged batches, which fails the replay and is never skipped.

use super::format::{BATCH_HEADER_BYTES, BatchHeader, SegmentHeader};
use super::segments::{SealedSegment, Segment, count_max_spares, parse_segment_id};
use super::state::WalContext;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::stats::Counters;
use crate::write::{Record, Records};
use crate::{Error, Options, Result, Seq};
use coronet_probe::{Bug, Mark, mark, seeded};
use std::path::{Path, PathBuf};

/// Replay reads a segment in chunks of this size, or of one larger batch.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// The state from which the WAL continues after a replay.
pub struct RecoveredWal<F> {
    /// Segments whose records may not all be in SSTables yet, oldest first.
    pub sealed: Vec<SealedSegment<F>>,
    /// Segments ready for reuse.
    pub spare: Vec<Segment<F>>,
    /// Newest entry of the WAL, or `flushed` if the WAL is empty.
    pub last: Seq,
    pub next_generation: u64,
    /// Number of the next segment file.
    pub next_id: u64,
    /// Segment files to delete: half prepared, of another size, or not needed as spares.
    pub removable: Vec<PathBuf>,
}

impl<F> RecoveredWal<F> {
    /// Deletes a spare segment, so that a full disk can be read. Returns `error` if that cannot
    /// cure it.
    pub async fn make_room(&mut self, env: &impl Env, error: Error) -> Result<()> {
        let spare = self.spare.pop_if(|_| error.is_disk_full());
        let path = spare.map(|segment| segment.path).ok_or(error)?;
        env.remove(&path).await.map_err(|e| Error::io("remove", &path, &e))
    }
}

/// Destination of replayed records.
struct RecordSink<'a, A> {
    /// Records up to this sequence number are in SSTables; replay skips them.
    flushed: Seq,
    stats: &'a Counters,
    apply: A,
}

/// The error says what is wrong with the record.
type Applied = std::result::Result<(), crate::block::Damage>;

/// Replays the segments from generation `floor` on. `apply` receives every record newer
/// than `flushed`, in order, with the time its batch was written (wall clock, microseconds since
/// the Unix epoch).
pub(crate) async fn replay_wal<E: Env>(
    context: &WalContext<'_, E>,
    floor: u64,
    flushed: Seq,
    apply: impl FnMut(Seq, Record<'_>, u64) -> Applied,
) -> Result<RecoveredWal<E::File>> {
    let WalContext { env, dir, options, stats } = *context;
    let mut found = find_segments(env, dir).await?;
    let mut replayed = RecoveredWal {
        sealed: Vec::new(),
        spare: Vec::new(),
        last: flushed,
        next_generation: floor,
        next_id: found.iter().map(|(segment, _)| segment.id + 1).max().unwrap_or(1),
        removable: Vec::new(),
    };
    let unused = found.extract_if(.., |(_, header)| header.is_none_or(|h| h.generation < floor));
    for (segment, header) in unused.collect::<Vec<_>>() {
        if header.is_none() {
            check_missing_header(env, &segment, floor, stats).await?;
        }
        reuse_or_discard_segment(&mut replayed, segment, options);
    }
    found.sort_by_key(|(_, header)| header.map(|h| h.generation));
    let segments: Vec<_> = found.into_iter().filter_map(|(s, h)| h.map(|h| (s, h))).collect();
    let count = segments.len();
    let mut sink = RecordSink { flushed, stats: stats.as_ref(), apply };
    for (i, (segment, header)) in segments.into_iter().enumerate() {
        check_order(&segment, &header, floor + i as u64, replayed.sealed.last())?;
        let mut reader = SegmentReader::new(&segment, i + 1 == count);
        let end = reader.replay_batches(env, &header, &mut sink).await?;
        if reader.is_last {
            while let Err(error) = reader.rewrite_range(env, end.synced_to, end.offset).await {
                replayed.make_room(env, error).await?;
            }
        }
        // A killed process may have left batches that were written but not synced. Readers see them
        // from here on, and the next segment's header relies on them.
        segment.file.sync().await.map_err(|e| Error::io("sync", &segment.path, &e))?;
        // The next segment must continue this one, even if a power failure has left more entries
        // in the SSTables than in the WAL.
        replayed.last = end.last;
        replayed.next_generation = header.generation + 1;
        replayed.sealed.push(SealedSegment {
            segment,
            generation: header.generation,
            last: end.last,
            end: end.offset,
        });
    }
    Ok(replayed)
}

/// A segment that a replay from generation `floor` does not need.
pub(crate) async fn find_spare<E: Env>(env: &E, dir: &Path, floor: u64) -> Result<Option<PathBuf>> {
    let found = find_segments(env, dir).await?.into_iter();
    match found.min_by_key(|(_, header)| header.map(|header| header.generation)) {
        Some((segment, Some(header))) => Ok((header.generation < floor).then_some(segment.path)),
        Some((segment, None)) => {
            check_missing_header(env, &segment, floor, &Counters::default()).await?;
            Ok(Some(segment.path))
        }
        None => Ok(None),
    }
}

async fn find_segments<E: Env>(
    env: &E,
    dir: &Path,
) -> Result<Vec<(Segment<E::File>, Option<SegmentHeader>)>> {
    let mut found = Vec::new();
    for path in env.list(dir).await.map_err(|e| Error::io("list", dir, &e))? {
        let Some(id) = parse_segment_id(&path) else { continue };
        let file =
            env.open(&path, OpenMode::ReadWrite).await.map_err(|e| Error::io("open", &path, &e))?;
        // A crash while the segment was being prepared leaves any length.
        let len = file.len().await.map_err(|e| Error::io("length", &path, &e))?;
        let len = len / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        let page = file.read_at(0, PAGE_BYTES).await.map_err(|e| Error::io("read", &path, &e))?;
        let header = SegmentHeader::decode(&page, &path)?;
        found.push((Segment { id, path, file, len }, header));
    }
    Ok(found)
}

fn reuse_or_discard_segment<F>(
    replayed: &mut RecoveredWal<F>,
    segment: Segment<F>,
    options: &Options,
) {
    let max_spares = count_max_spares(options);
    if segment.len == options.wal_segment_bytes && replayed.spare.len() < max_spares {
        replayed.spare.push(segment);
    } else {
        replayed.removable.push(segment.path);
    }
}

/// Fails if the invalid header of a segment is damage: a batch of a live generation was written
/// after the header had been synced. Otherwise the segment is free, or a crash tore its header.
async fn check_missing_header<E: Env>(
    env: &E,
    segment: &Segment<E::File>,
    floor: u64,
    stats: &Counters,
) -> Result<()> {
    let mut reader = SegmentReader::new(segment, true);
    let mut at = PAGE_BYTES as u64;
    let mut torn_bytes = 0;
    while at + PAGE_BYTES as u64 <= segment.len {
        let found = SegmentHeader::from_batch(reader.read_bytes(at, BATCH_HEADER_BYTES).await?);
        let Some(header) = found.filter(|header| header.generation >= floor) else {
            break;
        };
        let Some(batch) = reader.read_batch_at(at, &header).await? else { break };
        if batch.synced_to > 0 {
            let what = format!("WAL segment has no valid header, but an intact batch at {at}");
            return Err(Error::corruption(&segment.path, 0, what));
        }
        torn_bytes += batch.disk_len();
        at += batch.disk_len();
        env.coop().await;
    }
    count_torn_tail(stats, torn_bytes);
    Ok(())
}

fn count_torn_tail(stats: &Counters, bytes: u64) {
    if bytes > 0 {
        mark(Mark::TornTail);
        stats.update(|stats| {
            stats.torn_tails += 1;
            stats.torn_tail_bytes += bytes;
        });
    }
}

/// Generations have no gaps, and each segment continues where the previous one ends.
fn check_order<F>(
    segment: &Segment<F>,
    header: &SegmentHeader,
    generation: u64,
    previous: Option<&SealedSegment<F>>,
) -> Result<()> {
    if let Some(what) = find_gap(generation, header.generation) {
        return Err(Error::corruption(&segment.path, 0, what));
    }
    if let Some(previous) = previous
        && let Some(what) = find_early_end(previous.last, header.previous_seq)
    {
        return Err(Error::corruption(&previous.segment.path, previous.end, what));
    }
    Ok(())
}

/// Describes the gap if generation `found` comes where `expected` should.
pub(crate) fn find_gap(expected: u64, found: u64) -> Option<String> {
    (found != expected).then(|| format!("WAL generation {expected} is missing, found {found}"))
}

/// Describes the loss if a segment ends with entry `last` although its successor continues after
/// entry `previous_seq`.
pub(crate) fn find_early_end(last: Seq, previous_seq: Seq) -> Option<String> {
    let last = last.0;
    let before = previous_seq.0;
    (last != before)
        .then(|| format!("WAL segment ends with entry {last}, the next one follows entry {before}"))
}

/// Where the valid batches of a segment end.
#[derive(Clone, Copy)]
struct SegmentEnd {
    last: Seq,
    offset: u64,
    /// [`BatchHeader::synced_to`] of the last batch.
    synced_to: u64,
}

struct SegmentReader<'a, F> {
    segment: &'a Segment<F>,
    is_last: bool,
    buf: AlignedBuf,
    /// Offset of `buf` in the segment.
    buf_start: u64,
}

impl<'a, F: File> SegmentReader<'a, F> {
    fn new(segment: &'a Segment<F>, is_last: bool) -> Self {
        SegmentReader { segment, is_last, buf: AlignedBuf::default(), buf_start: 0 }
    }

    /// Reads `len` bytes at `at`, a page boundary. The range must lie inside the segment.
    async fn read_bytes(&mut self, at: u64, len: usize) -> Result<&[u8]> {
        let end = at + len as u64;
        if at < self.buf_start || end > self.buf_start + self.buf.len() as u64 {
            let rest = self.segment.len.saturating_sub(at);
            let want = (len.next_multiple_of(PAGE_BYTES).max(READ_CHUNK_BYTES) as u64).min(rest);
            self.buf = self.segment.read_at(at, want as usize).await?;
            self.buf_start = at;
        }
        let from = (at - self.buf_start) as usize;
        self.buf.get(from..from + len).ok_or_else(|| {
            let what = format!("WAL segment is truncated, expected at least {end} bytes");
            Error::corruption(&self.segment.path, at, what)
        })
    }

    /// Applies the valid batches of the segment and checks what follows them.
    async fn replay_batches<E: Env>(
        &mut self,
        env: &E,
        header: &SegmentHeader,
        sink: &mut RecordSink<'_, impl FnMut(Seq, Record<'_>, u64) -> Applied>,
    ) -> Result<SegmentEnd> {
        let mut at = PAGE_BYTES as u64;
        let mut chain = header.compute_chain_seed();
        let mut last = header.previous_seq;
        let mut synced_to = 0;
        while let Some(batch) = self.read_batch_at(at, header).await? {
            let is_next = if last == header.previous_seq {
                batch.first > last
            } else {
                batch.first.0 == last.0 + 1
            };
            if batch.chain != chain || !is_next {
                break;
            }
            if batch.last_seq() > sink.flushed {
                self.apply_batch(at, &batch, sink).await?;
            }
            chain = batch.crc;
            last = batch.last_seq();
            synced_to = batch.synced_to.min(at);
            at += batch.disk_len();
            env.coop().await;
        }
        if self.is_last {
            let expected = BatchHeader::predict_successor(header, chain, last);
            let torn_bytes = self.check_tail(env, header, at, &expected).await?;
            count_torn_tail(sink.stats, torn_bytes);
        }
        Ok(SegmentEnd { last, offset: at, synced_to })
    }

    /// Writes the bytes from `from` to `to` again, unchanged. After a failed sync the page cache
    /// may return data that no later sync makes durable.
    async fn rewrite_range<E: Env>(&self, env: &E, from: u64, to: u64) -> Result<()> {
        let mut at = from / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        while at < to {
            let len = usize::try_from(to - at).unwrap_or(READ_CHUNK_BYTES).min(READ_CHUNK_BYTES);
            let bytes = self.segment.read_at(at, len).await?;
            self.segment.write_at(at, bytes).await?;
            at += len as u64;
            env.coop().await;
        }
        Ok(())
    }

    /// The header of the batch at `at`; `None` if there is no complete, undamaged batch.
    async fn read_batch_at(
        &mut self,
        at: u64,
        header: &SegmentHeader,
    ) -> Result<Option<BatchHeader>> {
        if at + PAGE_BYTES as u64 > self.segment.len {
            return Ok(None);
        }
        let Some(batch) =
            BatchHeader::decode(self.read_bytes(at, BATCH_HEADER_BYTES).await?, header)
        else {
            return Ok(None);
        };
        if at + batch.disk_len() > self.segment.len {
            return Ok(None);
        }
        let bytes = self.read_bytes(at, BATCH_HEADER_BYTES + batch.len as usize).await?;
        let is_valid = batch.has_valid_checksum(bytes) || seeded(Bug::WalChecksumIgnored);
        Ok(is_valid.then_some(batch))
    }

    /// Decodes the records of a batch and passes the unflushed ones to `sink`.
    async fn apply_batch(
        &mut self,
        at: u64,
        batch: &BatchHeader,
        sink: &mut RecordSink<'_, impl FnMut(Seq, Record<'_>, u64) -> Applied>,
    ) -> Result<()> {
        let segment = self.segment;
        let bytes = self.read_bytes(at, BATCH_HEADER_BYTES + batch.len as usize).await?;
        let mut count = 0u64;
        for record in Records::new(&bytes[BATCH_HEADER_BYTES..]) {
            let record = record.map_err(|offset| {
                let offset = at + (BATCH_HEADER_BYTES + offset) as u64;
                let what = format!("WAL record {} of {} cannot be decoded", count + 1, batch.count);
                Error::corruption(&segment.path, offset, what)
            })?;
            let seq = Seq(batch.first.0 + count);
            count += 1;
            if seq > sink.flushed {
                (sink.apply)(seq, record, batch.written_at).map_err(|what| {
                    Error::corruption(&segment.path, at, format!("WAL record {count} {what}"))
                })?;
            }
        }
        if count != u64::from(batch.count) {
            let what = format!("WAL batch has {count} records, its header says {}", batch.count);
            return Err(Error::corruption(&segment.path, at, what));
        }
        sink.stats.update(|stats| {
            stats.replayed_bytes += batch.disk_len();
            stats.replayed_entries += count;
        });
        Ok(())
    }

    /// Checks what follows the last valid batch, which ends at `end`; `expected` would come next. A
    /// later batch that was written after `end` had been synced proves that an acknowledged batch
    /// is damaged. Returns the bytes of the torn tail.
    async fn check_tail<E: Env>(
        &mut self,
        env: &E,
        header: &SegmentHeader,
        end: u64,
        expected: &BatchHeader,
    ) -> Result<u64> {
        let mut torn_bytes = 0;
        let mut at = end;
        while at + PAGE_BYTES as u64 <= self.segment.len {
            let page = self.read_bytes(at, BATCH_HEADER_BYTES).await?;
            if at == end && expected.is_torn_in(page) {
                torn_bytes += PAGE_BYTES as u64;
            }
            if let Some(batch) = BatchHeader::decode(page, header) {
                torn_bytes += batch.disk_len().min(self.segment.len - at);
                if batch.synced_to > end && self.read_batch_at(at, header).await?.is_some() {
                    let what = format!("WAL batch is damaged, an intact one follows at {at}");
                    return Err(Error::corruption(&self.segment.path, end, what));
                }
            }
            at += PAGE_BYTES as u64;
            if at.is_multiple_of(READ_CHUNK_BYTES as u64) {
                env.coop().await;
            }
        }
        Ok(torn_bytes)
    }
}
