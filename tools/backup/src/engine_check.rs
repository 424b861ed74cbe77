//! Decides whether the copy of an engine can be restored, from the bytes that are copied anyway.
//!
//! A wrong checksum in the manifest or the WAL is fatal. In an SSTable or a blob file it may hit
//! what no restore reads: a filter, a replaced value, a block whose loss was accepted. Such a file
//! is *suspect*, and its engine is read as a restore would.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use coronet_lsm::inspect::{ChecksumScan, EngineFile, Finding, build_blob_path, skim_manifest};
use coronet_lsm::{CheckpointReader, ScanRange, TableId, TableUid};
use coronet_net::codec::CheckpointFile;
use coronet_ring::KeyspaceId;

use super::catalog::StoredFile;
use super::chunk_cache::ChunkCache;
use super::stored_env::StoredEnv;
use super::{Repository, Result};

const CACHE_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub struct FileDamage {
    pub file: String,
    pub what: String,
}

impl FileDamage {
    pub(super) fn new(file: &str, finding: &Finding) -> Self {
        let what = format!("{} at offset {}", finding.what, finding.offset);
        FileDamage { file: file.to_owned(), what }
    }

    pub(super) fn is_in_immutable_file(&self) -> bool {
        matches!(find_kind(&self.file), Some(EngineFile::Table(_) | EngineFile::Blob(_)))
    }
}

pub(super) fn find_kind(file: &str) -> Option<EngineFile> {
    EngineFile::of(Path::new(file))
}

/// Names the other files of an engine, and has the ids that their checksums include.
pub(super) struct Manifest {
    tables: BTreeMap<TableId, TableUid>,
    /// With the size of their pieces.
    blob_files: BTreeMap<TableUid, u64>,
}

impl Manifest {
    pub fn decode(file: &str, bytes: &[u8]) -> std::result::Result<Self, FileDamage> {
        let report = skim_manifest(bytes);
        match report.findings.first() {
            Some(finding) => Err(FileDamage::new(file, finding)),
            None => Ok(Manifest {
                tables: report.live.into_iter().collect(),
                blob_files: report.blob_files,
            }),
        }
    }

    /// `None` for a file that no restore opens.
    pub fn start_scan(&self, file: &CheckpointFile) -> Option<ChecksumScan> {
        match find_kind(&file.name)? {
            EngineFile::Table(id) => {
                Some(ChecksumScan::of_table(*self.tables.get(&id)?, file.bytes))
            }
            EngineFile::Blob(uid) => {
                let piece_bytes = self.blob_files.get(&uid).copied().unwrap_or(0);
                Some(ChecksumScan::of_blob_file(uid, file.bytes, piece_bytes))
            }
            EngineFile::WalSegment(_) => Some(ChecksumScan::of_segment(file.bytes)),
            EngineFile::Manifest(_) | EngineFile::DamagedTable => None,
        }
    }

    pub fn find_missing_file(&self, files: &[CheckpointFile]) -> Option<FileDamage> {
        let present: BTreeSet<_> = files.iter().filter_map(|file| find_kind(&file.name)).collect();
        let tables = self.tables.keys().map(|id| EngineFile::Table(*id));
        let blobs = self.blob_files.keys().map(|uid| EngineFile::Blob(*uid));
        let file = match tables.chain(blobs).find(|kind| !present.contains(kind))? {
            EngineFile::Table(id) => format!("{:06}.sst", id.0),
            EngineFile::Blob(uid) => build_blob_path(Path::new(""), uid).display().to_string(),
            _ => return None,
        };
        Some(FileDamage { file, what: "the file is missing".to_owned() })
    }
}

/// Reads all keys of the stored copy of an engine. Returns the damage that stops that; `suspect`
/// stands in if the engine names no file.
pub(super) async fn find_unreadable_file(
    repository: &Repository,
    files: &[StoredFile],
    keyspaces: &[String],
    suspect: FileDamage,
) -> Result<Option<FileDamage>> {
    let cache = Rc::new(ChunkCache::new(repository.clone(), CACHE_BYTES));
    let dir = Path::new("engine");
    let env = StoredEnv::new(dir, files.to_vec(), &cache);
    let read: coronet_lsm::Result<()> = async {
        let reader = CheckpointReader::open(env, dir).await?;
        for name in keyspaces {
            let keyspace = coronet_lsm::KeyspaceId(KeyspaceId::of(name).0);
            let Some(mut scan) = reader.scan(keyspace, ScanRange::default()).await? else {
                continue;
            };
            while scan.entry().is_some() {
                scan.advance().await?;
            }
        }
        Ok(())
    }
    .await;
    cache.take_access_failure()?;
    Ok(read.err().map(|error| match error {
        coronet_lsm::Error::Corruption { path, offset, what } => {
            let file = path.file_name().unwrap_or_default().to_string_lossy();
            FileDamage::new(&file, &Finding::new(offset, what))
        }
        _ => suspect,
    }))
}
