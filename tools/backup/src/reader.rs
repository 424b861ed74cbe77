//! Reads the objects of a backup, each merged from all nodes and the change log.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use coronet_lsm::{CheckpointReader, Scan, ScanRange};
use coronet_probe::{Bug, seeded};
use coronet_ring::{KeyspaceId, PartitionId, PartitionMap, merge_all};
use futures_util::future::try_join_all;

use super::catalog::{Catalog, NodeCopy};
use super::change_log::{ChangeLog, LoggedObjects};
use super::chunk_cache::ChunkCache;
use super::stored_env::StoredEnv;
use super::{BackupError, Repository, Result};

pub struct BackupObject<'a> {
    pub keyspace: &'a str,
    pub key: Vec<u8>,
    /// Encoded; it may be deleted or expired.
    pub object: Vec<u8>,
}

/// Reads the keyspaces and nodes that its catalog lists.
pub struct BackupReader {
    pub catalog: Catalog,
    /// The partitions to read, by default all. Parallel restores each take a part.
    pub partitions: Range<u16>,
    pub(super) repository: Repository,
    pub(super) cache: Rc<ChunkCache>,
    partition_map: PartitionMap,
    memory_bytes: u64,
    /// By keyspace name.
    logs: BTreeMap<String, ChangeLog>,
    /// Logged objects with a later timestamp are ignored.
    until_micros: u64,
}

/// The engine of one data core in the copy of a node.
struct OpenEngine<'a> {
    node: &'a NodeCopy,
    partitions: Range<u16>,
    reader: CheckpointReader<StoredEnv>,
}

impl BackupReader {
    pub fn new(repository: &Repository, catalog: Catalog, memory_bytes: u64) -> Result<Self> {
        let partition_map =
            PartitionMap::new(catalog.partitions, 1).map_err(|_| BackupError::NEWER_FILE)?;
        Ok(BackupReader {
            partitions: 0..catalog.partitions as u16, // at most 2^15
            catalog,
            repository: repository.clone(),
            cache: Rc::new(ChunkCache::new(repository.clone(), memory_bytes)),
            partition_map,
            memory_bytes,
            logs: BTreeMap::new(),
            until_micros: u64::MAX,
        })
    }

    /// Includes the logged changes up to `until_micros`, or all if it is `None`. Fails if a log
    /// ends before that time.
    pub async fn include_logs(&mut self, until_micros: Option<u64>) -> Result<()> {
        for keyspace in self.catalog.keyspaces.keys() {
            let mut log = ChangeLog::open(&self.repository, &self.catalog, keyspace).await?;
            if let Some(micros) = until_micros {
                log.truncate_after(micros)?;
                self.until_micros = micros;
            }
            log.check_gaps()?;
            self.logs.insert(keyspace.clone(), log);
        }
        Ok(())
    }

    /// A keyspace that has a change log.
    pub async fn find_logged_keyspace(&self) -> Result<Option<&str>> {
        for keyspace in self.catalog.keyspaces.keys() {
            if !ChangeLog::open(&self.repository, &self.catalog, keyspace).await?.is_empty() {
                return Ok(Some(keyspace));
            }
        }
        Ok(None)
    }

    /// The name of the previous backup if one of its logs reaches further than this backup and its
    /// log, and how far. A follower writes to the old log until a new backup is complete.
    pub async fn find_longer_log(&self) -> Result<Option<(String, u64)>> {
        let catalogs = self.repository.read_catalogs().await?.into_iter();
        let previous = catalogs.take_while(|other| other.name != self.catalog.name).last();
        let Some(previous) = previous else { return Ok(None) };
        for keyspace in self.catalog.keyspaces.keys() {
            let open = |catalog| ChangeLog::open(&self.repository, catalog, keyspace);
            let reach = open(&previous).await?.complete_until();
            if reach > self.catalog.ended_micros.max(open(&self.catalog).await?.complete_until()) {
                return Ok(Some((previous.name, reach)));
            }
        }
        Ok(None)
    }

    pub fn logs(&self) -> &BTreeMap<String, ChangeLog> {
        &self.logs
    }

    /// Visits each key once. A log that exceeds the memory is read once per slice of partitions.
    pub async fn visit_objects<'a>(
        &'a self,
        mut visit: impl AsyncFnMut(BackupObject<'a>) -> Result<()>,
    ) -> Result<()> {
        let log_bytes: u64 = self.logs.values().map(ChangeLog::bytes).sum();
        let slices = log_bytes / self.memory_bytes.max(1) + 1;
        let slice_len = u64::from(self.catalog.partitions).div_ceil(slices) as u16; // at most 2^15
        for start in self.partitions.clone().step_by(slice_len.into()) {
            let slice = start..self.partitions.end.min(start + slice_len);
            let visited = self.visit_slice(slice, &mut visit).await;
            self.cache.take_access_failure().and(visited)?;
        }
        Ok(())
    }

    async fn visit_slice<'a>(
        &'a self,
        mut slice: Range<u16>,
        visit: &mut impl AsyncFnMut(BackupObject<'a>) -> Result<()>,
    ) -> Result<()> {
        let mut logged = BTreeMap::new();
        for (keyspace, log) in &self.logs {
            let objects = log.load_objects(&self.partition_map, &slice, self.until_micros).await?;
            logged.insert(keyspace, objects);
        }
        while !slice.is_empty() {
            let openings =
                self.catalog.nodes.iter().map(|node| self.open_engine(node, slice.start));
            let engines = try_join_all(openings).await?;
            self.cache.take_access_failure()?;
            let end = engines.iter().map(|engine| engine.partitions.end).fold(slice.end, u16::min);
            for keyspace in self.catalog.keyspaces.keys() {
                let logged = logged.entry(keyspace).or_default();
                let rest = logged.split_off(&end.to_be_bytes()[..]);
                let logged = std::mem::replace(logged, rest);
                let mut scan =
                    MergedScan::start(&engines, keyspace, slice.start..end, logged).await?;
                while let Some(object) = scan.read_object(keyspace).await? {
                    visit(object).await?;
                }
            }
            slice.start = end;
        }
        Ok(())
    }

    async fn open_engine<'a>(&self, node: &'a NodeCopy, partition: u16) -> Result<OpenEngine<'a>> {
        let map = PartitionMap::new(self.catalog.partitions, node.engines.len() as u16);
        let map = map.map_err(|error| blame_node(node, error))?;
        let core = map.core_of(PartitionId(partition));
        let files = self.repository.read_engine_files(node.engines[usize::from(core.0)]).await;
        let dir = PathBuf::from(format!("core-{:03}", core.0));
        let blame = |error: BackupError| {
            if error.is_access_failure() { error } else { blame_node(node, error) }
        };
        let env = StoredEnv::new(&dir, files.map_err(blame)?, &self.cache);
        let reader = CheckpointReader::open(env, &dir).await;
        let reader = reader.map_err(|error| blame_node(node, describe_engine_error(&error)))?;
        Ok(OpenEngine { node, partitions: map.range_of(core), reader })
    }
}

/// The engine's own advice on another version concerns a data directory.
fn describe_engine_error(error: &coronet_lsm::Error) -> String {
    let coronet_lsm::Error::UnknownVersion { path, found, supported } = error else {
        return error.to_string();
    };
    let advice = if found < supported {
        "an older build wrote it: restore with that build"
    } else {
        "a newer release wrote it: upgrade coronet"
    };
    let path = path.display();
    format!("{path} has format version {found}, this release reads version {supported}; {advice}")
}

pub(super) fn blame_node(node: &NodeCopy, error: impl Display) -> BackupError {
    BackupError::DamagedCopy { node: node.id.clone(), reason: error.to_string() }
}

/// Scans every node, whatever the placement was, so that it includes fallback copies.
struct MergedScan<'a> {
    scans: Vec<(&'a NodeCopy, Scan<StoredEnv>)>,
    logged: LoggedObjects,
}

impl<'a> MergedScan<'a> {
    async fn start(
        engines: &[OpenEngine<'a>],
        keyspace: &str,
        partitions: Range<u16>,
        logged: LoggedObjects,
    ) -> Result<Self> {
        let keyspace = coronet_lsm::KeyspaceId(KeyspaceId::of(keyspace).0);
        let range = ScanRange {
            start: partitions.start.to_be_bytes().to_vec(),
            end: Some(partitions.end.to_be_bytes().to_vec()),
        };
        let mut scans = Vec::new();
        for engine in engines {
            let scan = engine.reader.scan(keyspace, range.clone()).await;
            let scan = scan.map_err(|error| blame_node(engine.node, error))?;
            scans.extend(scan.map(|scan| (engine.node, scan)));
        }
        Ok(MergedScan { scans, logged })
    }

    fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let logged = self.logged.first_key_value().map(|(key, object)| (&key[..], &object[..]));
        self.scans.iter().filter_map(|(_, scan)| scan.entry()).chain(logged)
    }

    async fn read_object<'k>(&mut self, keyspace: &'k str) -> Result<Option<BackupObject<'k>>> {
        let Some(first) = self.entries().map(|(key, _)| key).min().map(<[u8]>::to_vec) else {
            return Ok(None);
        };
        let copies = self.entries().filter(|(key, _)| *key == first).map(|(_, object)| object);
        let max_copies = if seeded(Bug::RestoreReadsOneCopy) { 1 } else { usize::MAX };
        let object = merge_all(copies.take(max_copies))?.unwrap_or_default();
        self.logged.remove(&first);
        for (node, scan) in &mut self.scans {
            if scan.entry().is_some_and(|(key, _)| key == first) {
                scan.advance().await.map_err(|error| blame_node(node, error))?;
            }
        }
        let key = first.get(size_of::<PartitionId>()..).unwrap_or_default().to_vec();
        Ok(Some(BackupObject { keyspace, key, object }))
    }
}
