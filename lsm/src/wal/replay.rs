//! WAL replay at startup.
//!
//! Distinguishes the end of the WAL, a torn tail (a batch that was never acknowledged, dropped and
//! counted) and damage to acknowledged batches, which fails the replay and is never skipped.

use super::format::{BATCH_HEADER_BYTES, BatchHeader, SegmentHeader};
use super::segments::{
    MAX_SPARE_SEGMENTS, SealedSegment, Segment, TARGET_SPARE_SEGMENTS, parse_segment_id,
};
use super::state::WalContext;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE};
use crate::stats::Counters;
use crate::write::{Record, Records};
use crate::{Error, Options, Result, Seq};
use coronet_probe::{Bug, Mark, mark, seeded};
use std::path::{Path, PathBuf};

/// Replay reads a segment in chunks of this size, or of one larger batch.
const READ_CHUNK_BYTES: usize = 1 << 20;

pub struct Replayed<F> {
    /// Segments whose records may not all be in SSTables yet, oldest first.
    pub sealed: Vec<SealedSegment<F>>,
    /// Segments ready for reuse.
    pub spare: Vec<Segment<F>>,
    /// Newest entry of the WAL, or `flushed` if the WAL is empty.
    pub last: Seq,
    pub next_generation: u64,
    /// Number of the next segment file.
    pub next_id: u64,
    /// Segment files to delete: half prepared, of another size, or more than the limit.
    pub removable: Vec<PathBuf>,
}

impl<F> Replayed<F> {
    /// Closes a spare segment; returns its file to delete.
    pub fn pop_spare(&mut self) -> Option<PathBuf> {
        self.spare.pop().map(|segment| segment.path)
    }
}

/// Replays the segments of `dir` from generation `floor` on. `apply` receives every record newer
/// than `flushed`, in order, with the time its batch was written (wall clock, microseconds since
/// the Unix epoch).
pub(crate) async fn replay<E: Env>(
    context: &WalContext<'_, E>,
    floor: u64,
    flushed: Seq,
    mut apply: impl FnMut(Seq, Record<'_>, u64),
) -> Result<Replayed<E::File>> {
    let WalContext { env, dir, options, stats } = *context;
    let mut found = find_segments(env, dir).await?;
    let mut replayed = Replayed {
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
    let mut previous = None::<(PathBuf, SegmentEnd)>;
    for (i, (segment, header)) in segments.into_iter().enumerate() {
        check_order(&segment, &header, floor + i as u64, previous.as_ref())?;
        let mut reader = SegmentReader::new(&segment, i + 1 == count);
        let end = reader.replay(env, &header, flushed, stats, &mut apply).await?;
        if reader.is_last {
            reader.rewrite_range(env, end.synced_to, end.offset).await?;
        }
        // A killed process may have left batches that were written but not synced. Readers see them
        // from here on, and the next segment's header relies on them.
        segment.file.sync().await.map_err(|e| Error::io("sync", &segment.path, &e))?;
        // The end of the WAL, not `flushed`: after a power failure the SSTables may hold more than
        // the WAL, and the next segment must continue this one.
        replayed.last = end.last;
        replayed.next_generation = header.generation + 1;
        previous = Some((segment.path.clone(), end));
        replayed.sealed.push(SealedSegment {
            segment,
            generation: header.generation,
            last: end.last,
            end: end.offset,
        });
    }
    Ok(replayed)
}

async fn find_segments<E: Env>(
    env: &E,
    dir: &Path,
) -> Result<Vec<(Segment<E::File>, Option<SegmentHeader>)>> {
    let mut found = Vec::new();
    for path in env.list(dir).await.map_err(|e| Error::io("list", dir, &e))? {
        let Some(id) = parse_segment_id(&path) else { continue };
        let failed = |op| {
            let path = path.clone();
            move |e: std::io::Error| Error::io(op, &path, &e)
        };
        let file = env.open(&path, OpenMode::ReadWrite).await.map_err(failed("open"))?;
        // A crash while the segment was being prepared leaves any length.
        let len = file.len().await.map_err(failed("length"))? / PAGE as u64 * PAGE as u64;
        let page = file.read_at(0, PAGE).await.map_err(failed("read"))?;
        let header = SegmentHeader::decode(&page, &path)?;
        found.push((Segment { id, path, file, len }, header));
    }
    Ok(found)
}

fn reuse_or_discard_segment<F>(replayed: &mut Replayed<F>, segment: Segment<F>, options: &Options) {
    let max_spares = MAX_SPARE_SEGMENTS.max(TARGET_SPARE_SEGMENTS + options.reserve_segments);
    if segment.len == options.wal_segment_bytes && replayed.spare.len() < max_spares {
        replayed.spare.push(segment);
    } else {
        replayed.removable.push(segment.path);
    }
}

/// A segment without a valid header is free, unless valid batches of a live generation follow. Then
/// header and first batch were torn together; or the header is damaged, if one of the batches was
/// written after the header had been synced.
async fn check_missing_header<E: Env>(
    env: &E,
    segment: &Segment<E::File>,
    floor: u64,
    stats: &Counters,
) -> Result<()> {
    let mut reader = SegmentReader::new(segment, true);
    let mut at = PAGE as u64;
    let mut torn_bytes = 0;
    while at + PAGE as u64 <= segment.len {
        let found =
            BatchHeader::decode_segment_identity(reader.read_bytes(at, BATCH_HEADER_BYTES).await?);
        let Some((uid, generation)) = found.filter(|(_, generation)| *generation >= floor) else {
            break;
        };
        let header = SegmentHeader { uid, generation, previous_seq: Seq(0) };
        let Some(batch) = reader.read_batch_at(at, &header).await? else { break };
        if batch.synced_to > 0 {
            return Err(Error::corruption(
                &segment.path,
                0,
                "WAL segment has no valid header: see docs/DAMAGE.md",
            ));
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
    previous: Option<&(PathBuf, SegmentEnd)>,
) -> Result<()> {
    if let Some(what) = find_gap(generation, header.generation) {
        return Err(Error::corruption(&segment.path, 0, what));
    }
    if let Some((path, end)) = previous
        && let Some(what) = find_early_end(end.last, header.previous_seq)
    {
        return Err(Error::corruption(path, end.offset, what));
    }
    Ok(())
}

/// The finding if generation `found` comes where `expected` should.
pub(crate) fn find_gap(expected: u64, found: u64) -> Option<String> {
    (found != expected).then(|| format!("WAL generation {expected} is missing, found {found}"))
}

/// The finding if a segment ends with entry `last` although its successor continues after entry
/// `previous_seq`.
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

    /// `len` bytes at `at`, a page boundary. The range must lie inside the segment.
    async fn read_bytes(&mut self, at: u64, len: usize) -> Result<&[u8]> {
        let end = at + len as u64;
        if at < self.buf_start || end > self.buf_start + self.buf.len() as u64 {
            let rest = self.segment.len.saturating_sub(at);
            let want = (len.next_multiple_of(PAGE).max(READ_CHUNK_BYTES) as u64).min(rest);
            self.buf = (self.segment.file.read_at(at, want as usize).await)
                .map_err(|e| Error::io("read", &self.segment.path, &e))?;
            self.buf_start = at;
        }
        let from = (at - self.buf_start) as usize;
        self.buf
            .get(from..from + len)
            .ok_or_else(|| Error::corruption(&self.segment.path, at, "WAL segment is truncated"))
    }

    /// Applies the valid batches of the segment and checks what follows them.
    async fn replay<E: Env>(
        &mut self,
        env: &E,
        header: &SegmentHeader,
        flushed: Seq,
        stats: &Counters,
        apply: &mut impl FnMut(Seq, Record<'_>, u64),
    ) -> Result<SegmentEnd> {
        let mut at = PAGE as u64;
        let mut chain = header.chain_seed();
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
            if batch.last() > flushed {
                self.apply_batch(at, &batch, flushed, stats, apply).await?;
            }
            chain = batch.crc;
            last = batch.last();
            synced_to = batch.synced_to.min(at);
            at += batch.disk_len();
            env.coop().await;
        }
        if self.is_last {
            let expected = BatchHeader::following(header, chain, last);
            self.check_tail(env, header, at, &expected, stats).await?;
        }
        Ok(SegmentEnd { last, offset: at, synced_to })
    }

    /// Writes the bytes from `from` to `to` again, unchanged. After a failed sync the page cache
    /// may return data that no later sync makes durable.
    async fn rewrite_range<E: Env>(&self, env: &E, from: u64, to: u64) -> Result<()> {
        let mut at = from / PAGE as u64 * PAGE as u64;
        let failed = |op| move |e: std::io::Error| Error::io(op, &self.segment.path, &e);
        while at < to {
            let len = usize::try_from(to - at).unwrap_or(READ_CHUNK_BYTES).min(READ_CHUNK_BYTES);
            let bytes = self.segment.file.read_at(at, len).await.map_err(failed("read"))?;
            let (written, _) = self.segment.file.write_at(at, bytes).await;
            written.map_err(failed("write"))?;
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
        if at + PAGE as u64 > self.segment.len {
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
        let is_valid = batch.verify(bytes) || seeded(Bug::WalChecksumIgnored);
        Ok(is_valid.then_some(batch))
    }

    /// Decodes the records of a batch and applies those newer than `flushed`.
    async fn apply_batch(
        &mut self,
        at: u64,
        batch: &BatchHeader,
        flushed: Seq,
        stats: &Counters,
        apply: &mut impl FnMut(Seq, Record<'_>, u64),
    ) -> Result<()> {
        let path = self.segment.path.clone();
        let bytes = self.read_bytes(at, BATCH_HEADER_BYTES + batch.len as usize).await?;
        let mut count = 0;
        for record in Records::new(&bytes[BATCH_HEADER_BYTES..]) {
            let record = record.map_err(|offset| {
                let offset = at + (BATCH_HEADER_BYTES + offset) as u64;
                Error::corruption(&path, offset, "WAL record cannot be decoded")
            })?;
            let seq = Seq(batch.first.0 + count);
            count += 1;
            if seq > flushed {
                apply(seq, record, batch.written_at);
            }
        }
        if count != u64::from(batch.count) {
            let what = format!("WAL batch has {count} records, its header says {}", batch.count);
            return Err(Error::corruption(&path, at, what));
        }
        stats.update(|stats| {
            stats.replayed_bytes += batch.disk_len();
            stats.replayed_entries += count;
        });
        Ok(())
    }

    /// Checks what follows the last valid batch, which ends at `end`; `expected` would come next. A
    /// later batch that was written after `end` had been synced proves that an acknowledged batch
    /// is damaged.
    async fn check_tail<E: Env>(
        &mut self,
        env: &E,
        header: &SegmentHeader,
        end: u64,
        expected: &BatchHeader,
        stats: &Counters,
    ) -> Result<()> {
        let mut torn_bytes = 0;
        let mut at = end;
        while at + PAGE as u64 <= self.segment.len {
            let page = self.read_bytes(at, BATCH_HEADER_BYTES).await?;
            if at == end && expected.matches_torn_write(page) {
                torn_bytes += PAGE as u64;
            }
            if let Some(batch) = BatchHeader::decode(page, header) {
                torn_bytes += batch.disk_len().min(self.segment.len - at);
                if batch.synced_to > end && self.read_batch_at(at, header).await?.is_some() {
                    let what =
                        "WAL batch is damaged, but later batches are intact: see docs/DAMAGE.md";
                    return Err(Error::corruption(&self.segment.path, end, what));
                }
            }
            at += PAGE as u64;
            if at.is_multiple_of(READ_CHUNK_BYTES as u64) {
                env.coop().await;
            }
        }
        count_torn_tail(stats, torn_bytes);
        Ok(())
    }
}
