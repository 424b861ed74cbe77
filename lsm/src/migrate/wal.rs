//! WAL version 3, in files `NNNNNN.log`. It has today's layout, without additions to sums.

use super::{check_version, read_file};
use crate::block::{read_u32, read_u64};
use crate::env::{Env, File, OpenMode, PAGE_BYTES};
use crate::inspect::{WalItem, WalReport, check_segment, check_segment_order};
use crate::version::WriteTimes;
use crate::version::manifest_state::ManifestState;
use crate::wal::format::{BATCH_HEADER_BYTES, BatchHeader, FORMAT_VERSION, SegmentHeader};
use crate::{EntryKind, Error, KeyspaceId, Result, Seq};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const VERSION: u32 = 3;
/// Offset of [`BatchHeader::written_at`] in a batch.
const WRITTEN_AT_OFFSET: usize = 56;
/// Memory of a record in [`UnflushedRecords`] besides its key and value.
const RECORD_OVERHEAD_BYTES: usize = 96;

/// The segments from the manifest's WAL floor on, oldest first.
pub(super) struct OldWal {
    segments: Vec<OldSegment>,
}

struct OldSegment {
    generation: u64,
    path: PathBuf,
    bytes: u64,
}

impl OldWal {
    pub async fn find<E: Env>(env: &E, files: &[PathBuf], floor: u64) -> Result<Self> {
        let mut segments = Vec::new();
        for path in files.iter().filter(|path| is_segment(path)) {
            let file = env.open(path, OpenMode::Read).await;
            let file = file.map_err(|e| Error::io("open", path, &e))?;
            let bytes = file.len().await.map_err(|e| Error::io("length", path, &e))?;
            let page = file.read_at(0, PAGE_BYTES).await;
            let mut page = page.map_err(|e| Error::io("read", path, &e))?;
            let version = replace_version(&mut page);
            match SegmentHeader::decode(&page, path)? {
                Some(SegmentHeader { generation, .. }) if generation >= floor => {
                    check_version(path, version, VERSION)?;
                    segments.push(OldSegment { generation, path: path.clone(), bytes });
                }
                Some(_) => {}
                None => check_missing_header(&read_file(env, path).await?, path, floor)?,
            }
        }
        segments.sort_by_key(|segment| segment.generation);
        Ok(OldWal { segments })
    }

    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub fn start_reading<'a>(&'a self, state: &'a ManifestState) -> OldWalReader<'a> {
        OldWalReader { segments: &self.segments, state, reports: Vec::new() }
    }
}

pub(super) struct OldWalReader<'a> {
    segments: &'a [OldSegment],
    state: &'a ManifestState,
    /// One for each segment that was read.
    reports: Vec<WalReport>,
}

impl OldWalReader<'_> {
    /// Adds the unflushed records of the next segment to `records`, and returns its size. A torn
    /// tail was never acknowledged and is dropped, as in a replay.
    pub async fn read_segment<E: Env>(
        &mut self,
        env: &E,
        records: &mut UnflushedRecords,
    ) -> Result<Option<u64>> {
        let Some(segment) = self.segments.get(self.reports.len()) else { return Ok(None) };
        let mut bytes = read_file(env, &segment.path).await?;
        replace_version(&mut bytes);
        let mut written_at = 0;
        let report = check_segment(&bytes, |item| match item {
            WalItem::Batch { offset, .. } => {
                written_at = read_u64(&bytes, offset as usize + WRITTEN_AT_OFFSET).unwrap_or(0);
            }
            WalItem::Record { keyspace, seq, kind, key, value } => {
                if self.state.is_unflushed(keyspace, seq) {
                    records.insert(keyspace, key, (seq, kind, value.to_vec()), written_at);
                }
            }
            WalItem::Addition { .. } => {}
        });
        let damage = report.findings.first().map(|found| (self.reports.len(), found.clone()));
        self.reports.push(report);
        let gap = || check_segment_order(&self.reports, self.state.counters.wal_floor).pop();
        if let Some((at, finding)) = damage.or_else(gap) {
            // The error has its own reference to the manual.
            let what = finding.what.trim_end_matches(" (see docs/operating/DAMAGE.md)");
            return Err(Error::corruption(&self.segments[at].path, finding.offset, what));
        }
        Ok(Some(segment.bytes))
    }

    pub fn last_seq(&self) -> Seq {
        self.reports.last().map_or(Seq(0), |report| report.last)
    }
}

/// The newest record of each key.
#[derive(Default)]
pub(super) struct UnflushedRecords {
    keyspaces: BTreeMap<KeyspaceId, UnflushedKeyspace>,
    bytes: usize,
}

pub(super) struct UnflushedKeyspace {
    pub entries: BTreeMap<Vec<u8>, Version>,
    pub written: WriteTimes,
}

/// Sequence number, kind and stored value.
type Version = (Seq, EntryKind, Vec<u8>);

impl UnflushedRecords {
    fn insert(&mut self, keyspace: KeyspaceId, key: &[u8], version: Version, written_at: u64) {
        self.bytes += key.len() + version.2.len() + RECORD_OVERHEAD_BYTES;
        let written = WriteTimes { oldest: written_at, newest: written_at };
        let empty = UnflushedKeyspace { entries: BTreeMap::new(), written };
        let unflushed = self.keyspaces.entry(keyspace).or_insert(empty);
        unflushed.written = unflushed.written.cover(written);
        unflushed.entries.insert(key.to_vec(), version);
    }

    /// Upper bound of the memory in use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn into_keyspaces(self) -> BTreeMap<KeyspaceId, UnflushedKeyspace> {
        self.keyspaces
    }
}

pub(super) fn is_segment(path: &Path) -> bool {
    let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log"));
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Lets today's decoders read a segment; no checksum covers the version. Returns the stored one.
fn replace_version(segment: &mut [u8]) -> u32 {
    let Some(stored) = read_u32(segment, 8) else { return 0 };
    segment[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    stored
}

/// Fails if a batch of a live generation was written after the invalid header had been synced.
/// Otherwise the segment is free, or a crash tore its header.
fn check_missing_header(bytes: &[u8], path: &Path, floor: u64) -> Result<()> {
    let is_proof = |rest: &[u8]| {
        let header = SegmentHeader::from_batch(rest).filter(|header| header.generation >= floor)?;
        let batch = BatchHeader::decode(rest, &header)?;
        let whole = rest.get(..BATCH_HEADER_BYTES + batch.len as usize)?;
        Some(batch.synced_to > 0 && batch.has_valid_checksum(whole))
    };
    let mut pages = (PAGE_BYTES..bytes.len()).step_by(PAGE_BYTES);
    match pages.find(|at| is_proof(&bytes[*at..]) == Some(true)) {
        Some(at) => {
            let what = format!("WAL segment has no valid header, but an intact batch at {at}");
            Err(Error::corruption(path, 0, what))
        }
        None => Ok(()),
    }
}
