//! The change log: the objects that were written to one keyspace since one backup, in segments.

use std::collections::BTreeMap;
use std::ops::Range;

use coronet_ring::bytes::Reader;
use coronet_ring::data_types::find_write_time;
use coronet_ring::{KeyspaceId, ObjectRef, PartitionMap, merge_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, PutMode};

use super::catalog::{Catalog, format_time};
use super::repository::to_file_name;
use super::{BackupError, Repository, Result};

const MAX_CONCURRENT_READS: usize = 8;
/// A segment with this time voids the times of all earlier ones: the cluster time has stepped back,
/// so further writes get timestamps that they claim to cover.
pub(super) const RETRACTED: u64 = 0;

/// Encoded objects by engine key: the partition, big endian, then the key.
pub(super) type LoggedObjects = BTreeMap<Vec<u8>, Vec<u8>>;

/// A segment as described by the name and size of its file.
struct SegmentFile {
    path: String,
    number: u64,
    complete_until: u64,
    bytes: u64,
}

impl SegmentFile {
    fn parse(file: &ObjectMeta) -> Option<Self> {
        let name = to_file_name(file);
        let (number, complete_until) = name.split_once('-')?;
        Some(SegmentFile {
            path: file.location.to_string(),
            number: number.parse().ok()?,
            complete_until: complete_until.parse().ok()?,
            bytes: file.size,
        })
    }
}

pub struct ChangeLog {
    repository: Repository,
    keyspace: String,
    dir: String,
    /// Sorted by number. Two writers may use the same numbers; each writes all changes.
    segments: Vec<SegmentFile>,
}

impl ChangeLog {
    pub async fn open(repository: &Repository, backup: &Catalog, keyspace: &str) -> Result<Self> {
        let dir = format!("{}{:08x}", format_log_dir(backup), KeyspaceId::of(keyspace).0);
        let files = repository.list_files(&dir).await?;
        let segments = files.iter().filter_map(SegmentFile::parse).collect();
        Ok(ChangeLog { repository: repository.clone(), keyspace: keyspace.into(), dir, segments })
    }

    /// The log has all writes that were acknowledged before this time, in microseconds since the
    /// Unix epoch; 0 if it reaches no time yet.
    pub fn complete_until(&self) -> u64 {
        self.list_valid_times().map(|(_, time)| time).max().unwrap_or(0)
    }

    /// Index and time of each segment since the last retraction.
    fn list_valid_times(&self) -> impl Iterator<Item = (usize, u64)> {
        let first = self.segments.iter().rposition(|segment| segment.complete_until == RETRACTED);
        let times = self.segments.iter().map(|segment| segment.complete_until);
        times.enumerate().skip(first.unwrap_or(0))
    }

    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Ignores the segments after the one that completes `micros`. They may have objects with older
    /// timestamps, which a restore has written.
    pub(super) fn truncate_after(&mut self, micros: u64) -> Result<()> {
        let Some((last, _)) = self.list_valid_times().find(|(_, time)| *time >= micros) else {
            let keyspace = self.keyspace.clone();
            return Err(match self.complete_until() {
                0 => BackupError::NoLog(keyspace),
                end => BackupError::LogEnds { keyspace, end: format_time(end) },
            });
        };
        self.segments.truncate(last + 1);
        Ok(())
    }

    pub(super) fn check_gaps(&self) -> Result<()> {
        let mut next = 0;
        for segment in &self.segments {
            if segment.number > next {
                return Err(BackupError::Missing(format!("segment {next} of {}", self.dir)));
            }
            next = segment.number + 1;
        }
        Ok(())
    }

    /// Merges the objects of some partitions that were written up to the time `until`.
    pub(super) async fn load_objects(
        &self,
        map: &PartitionMap,
        partitions: &Range<u16>,
        until: u64,
    ) -> Result<LoggedObjects> {
        let mut objects = LoggedObjects::new();
        let reads =
            stream::iter(&self.segments).map(|segment| self.repository.read_file(&segment.path));
        let mut reads = reads.buffered(MAX_CONCURRENT_READS);
        while let Some(bytes) = reads.try_next().await? {
            let fields = split_fields(&bytes).ok_or(BackupError::NEWER_FILE)?;
            for [key, object] in fields.as_chunks().0 {
                let partition = map.partition_of(key).0;
                let decoded = ObjectRef::decode(object)?;
                if partitions.contains(&partition) && find_write_time(&decoded).micros() <= until {
                    let engine_key = [&partition.to_be_bytes(), *key].concat();
                    let known = objects.get(&engine_key).map(Vec::as_slice);
                    let merged = merge_all(known.into_iter().chain([*object]))?;
                    objects.insert(engine_key, merged.unwrap_or_default());
                }
            }
        }
        Ok(objects)
    }

    /// The position in the change feed after the last segment.
    pub async fn read_position(&self) -> Result<Option<Vec<u8>>> {
        let Some(last) = self.segments.last() else { return Ok(None) };
        let bytes = self.repository.read_file(&last.path).await?;
        let mut fields = split_fields(&bytes).ok_or(BackupError::NEWER_FILE)?;
        Ok(fields.pop().map(<[u8]>::to_vec))
    }

    pub fn into_writer(self) -> LogWriter {
        let last = self.segments.last();
        LogWriter {
            next_number: last.map_or(0, |last| last.number.saturating_add(1)),
            complete_until: last.map_or(0, |last| last.complete_until),
            repository: self.repository,
            dir: self.dir,
            pending: Vec::new(),
        }
    }
}

pub struct LogWriter {
    repository: Repository,
    dir: String,
    next_number: u64,
    pending: Vec<u8>,
    /// What [`ChangeLog::complete_until`] returns once the pending changes are stored.
    pub complete_until: u64,
}

impl LogWriter {
    pub fn add_change(&mut self, key: &[u8], object: &[u8]) {
        self.add_field(key);
        self.add_field(object);
    }

    fn add_field(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // came in one frame
        self.pending.extend_from_slice(bytes);
    }

    pub fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Stores the pending changes. Consumes the writer, which has lost them after an error.
    pub async fn write_segment(mut self, position: &[u8]) -> Result<Self> {
        self.add_field(position);
        let path = format!("{}/{:010}-{}", self.dir, self.next_number, self.complete_until);
        let bytes = std::mem::take(&mut self.pending);
        self.repository.write_file(&path, bytes, PutMode::Create).await?;
        self.next_number += 1;
        Ok(self)
    }
}

/// The start time in the path distinguishes a backup from a removed one with the same name.
pub fn format_log_dir(backup: &Catalog) -> String {
    format!("logs/{}-{}/", backup.name, backup.started_micros)
}

/// A segment has pairs of key and object, then the position; each field is a u32 length and bytes.
fn split_fields(segment: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = Reader::new(segment);
    let mut fields = Vec::new();
    while !reader.is_empty() {
        let len = reader.u32()?;
        fields.push(reader.take(len as usize)?);
    }
    (fields.len() % 2 == 1).then_some(fields)
}
