//! Segment files: preparation, activation and sealing.

use super::format::SegmentHeader;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::{Error, Options, Result, Seq};
use std::cell::Cell;
use std::path::{Path, PathBuf};

/// Spare segments prepared in advance. If the disk fills up while the second is being prepared, the
/// first holds the writes that were already accepted.
pub const TARGET_SPARE_SEGMENTS: usize = 2;
/// Bytes zeroed per write while a segment is prepared.
pub const PREPARE_CHUNK_BYTES: usize = 1 << 20;
/// The same while the writer waits, or uses up the spares. On a saturated core each write takes a
/// turn, so smaller ones than those of the writer would not keep pace with it.
pub const URGENT_CHUNK_BYTES: usize = 8 << 20;

/// Spare segments kept for reuse; further ones are deleted. The prepared ones are refilled at once,
/// and one flush may release the whole WAL: without room for both, every segment is zeroed anew.
pub fn count_max_spares(options: &Options) -> usize {
    let wal_segments = usize::try_from(options.max_wal_bytes / options.wal_segment_bytes);
    (TARGET_SPARE_SEGMENTS + options.reserve_segments)
        .saturating_add(wal_segments.unwrap_or(usize::MAX))
}

pub fn build_segment_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:06}.wal"))
}

/// The number in a segment file's name.
pub fn parse_segment_id(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".wal")?.parse().ok()
}

pub struct Segment<F> {
    /// Number in the file name.
    pub id: u64,
    pub path: PathBuf,
    pub file: F,
    pub len: u64,
}

impl<F: File> Segment<F> {
    pub async fn read_at(&self, offset: u64, len: usize) -> Result<AlignedBuf> {
        self.file.read_at(offset, len).await.map_err(|e| Error::io("read", &self.path, &e))
    }

    /// Returns the buffer for reuse.
    pub async fn write_at(&self, offset: u64, buf: AlignedBuf) -> Result<AlignedBuf> {
        let (written, buf) = self.file.write_at(offset, buf).await;
        written.map_err(|e| Error::io("write", &self.path, &e))?;
        Ok(buf)
    }
}

/// A full segment. It is needed until all of its entries are in SSTables.
pub struct SealedSegment<F> {
    pub segment: Segment<F>,
    /// Position in the WAL; grows by 1 with each activated segment.
    pub generation: u64,
    /// Sequence number of the segment's newest entry.
    pub last: Seq,
    /// Offset after the last batch.
    pub end: u64,
}

/// The segment being written.
pub struct ActiveSegment<F> {
    pub segment: Segment<F>,
    pub header: SegmentHeader,
    /// Offset of the next batch.
    pub offset: u64,
    /// Checksum of the last batch, which the next one continues.
    pub chain: u32,
    /// Newest entry written.
    pub last: Seq,
}

impl<F: File> ActiveSegment<F> {
    /// `header` must have been written to the segment.
    pub fn new(segment: Segment<F>, header: SegmentHeader) -> Self {
        ActiveSegment {
            segment,
            offset: PAGE_BYTES as u64,
            chain: header.compute_chain_seed(),
            last: header.previous_seq,
            header,
        }
    }

    pub fn has_room(&self, len: u64) -> bool {
        self.offset + len <= self.segment.len
    }

    pub fn seal(self) -> SealedSegment<F> {
        SealedSegment {
            segment: self.segment,
            generation: self.header.generation,
            last: self.last,
            end: self.offset,
        }
    }
}

/// Creates a segment of `len` zero bytes, synced together with its name. `zeros` retains a
/// small buffer for the next one.
pub async fn prepare_segment<E: Env>(
    env: &E,
    dir: &Path,
    id: u64,
    len: u64,
    chunk_bytes: usize,
    zeros: &Cell<AlignedBuf>,
) -> Result<Segment<E::File>> {
    let path = build_segment_path(dir, id);
    let file =
        env.open(&path, OpenMode::CreateNew).await.map_err(|e| Error::io("create", &path, &e))?;
    let prepared = match fill_with_zeros(env, &file, len, chunk_bytes, zeros).await {
        Ok(()) => env.sync_dir(dir).await,
        failed => failed,
    };
    match prepared {
        Ok(()) => Ok(Segment { id, path, file, len }),
        Err(error) => {
            // A partial segment only takes space. If the removal fails too, the next open deletes
            // the file.
            drop(file);
            let _ = env.remove(&path).await;
            Err(Error::io("prepare", &path, &error))
        }
    }
}

async fn fill_with_zeros<E: Env>(
    env: &E,
    file: &E::File,
    len: u64,
    chunk_bytes: usize,
    zeros: &Cell<AlignedBuf>,
) -> std::io::Result<()> {
    let chunk_bytes = len.min(chunk_bytes as u64) as usize;
    let mut buf = zeros.take();
    if buf.len() < chunk_bytes {
        buf = AlignedBuf::zeroed(chunk_bytes);
    }
    let mut at = 0;
    while at < len {
        buf.truncate(usize::try_from(len - at).unwrap_or(chunk_bytes));
        let chunk = buf.len() as u64;
        let (written, returned) = file.write_at(at, buf).await;
        written?;
        buf = returned;
        at += chunk;
        env.coop().await;
    }
    if chunk_bytes <= PREPARE_CHUNK_BYTES {
        zeros.set(buf);
    }
    file.sync().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_path_round_trips() {
        let path = build_segment_path(Path::new("/d"), 42);
        assert_eq!(path, Path::new("/d/000042.wal"));
        assert_eq!(parse_segment_id(&path), Some(42));
        assert_eq!(parse_segment_id(Path::new("/d/000042.sst")), None);
        assert_eq!(parse_segment_id(Path::new("/d/x.wal")), None);
    }
}
