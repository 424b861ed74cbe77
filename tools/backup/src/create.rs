//! Creates a backup: copies and verifies the files of the checkpoints that the repository lacks.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use coronet_lsm::inspect::{ChecksumScan, EngineFile};
use coronet_net::client::ClientError;
use coronet_net::codec::{
    CheckpointAction, CheckpointFile, CheckpointRequest, ClusterRequest, Request,
};
use coronet_net::report::MemberStatus;
use coronet_ring::CoreId;
use coronet_ring::gossip::snapshot;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::PutMode;
use tokio::sync::oneshot;

use super::catalog::{CHUNK_BYTES, Catalog, ChunkId, NodeCopy, StoredCatalog, StoredFile};
use super::checkpoints::{NodeState, Survey, remove_checkpoints, take_checkpoints};
use super::engine_check::{FileDamage, Manifest, find_kind, find_unreadable_file};
use super::rate_limit::RateLimit;
use super::repository::{HEADER_PATH, encode_json, format_chunk_path};
use super::transport::{Destination, Transport, retry_request};
use super::{BackupError, ObjectLock, Repository, Result};

const MAX_CONCURRENT_NODES: usize = 8;
const MAX_CONCURRENT_CHUNKS_PER_NODE: usize = 4;

#[derive(Default)]
pub struct BackupOptions {
    pub name: String,
    /// Limit for all nodes together; 0 means none.
    pub bytes_per_second: u64,
    pub max_missing_nodes: usize,
    /// Reads all files and writes all chunks, including those that the repository has.
    pub is_full: bool,
    /// The cluster may differ from that of the last backup.
    pub is_new_cluster: bool,
    /// See [`Catalog::feed_positions`].
    pub feed_positions: BTreeMap<String, String>,
    /// Set for a bucket.
    pub object_lock: Option<ObjectLock>,
}

/// Running totals of a backup, which end up in the [`Catalog`] fields of the same names.
#[derive(Default)]
pub struct BackupProgress {
    pub total_bytes: Cell<u64>,
    pub read_bytes: Cell<u64>,
    pub added_bytes: Cell<u64>,
}

/// The caller holds the lock of the repository, and calls [`clean_up_nodes`] whatever the result.
pub async fn create_backup(
    transport: &impl Transport,
    repository: &Repository,
    options: &BackupOptions,
    progress: &BackupProgress,
) -> Result<Catalog> {
    let earlier = repository.read_stored_catalogs().await?;
    let min_order = earlier.last().map_or(0, |last| last.order().saturating_add(1));
    let last = earlier.last().filter(|_| !options.is_new_cluster);
    let detached_as = check_lineage(transport, last).await?;
    check_earlier_backups(transport, &earlier, options).await?;
    let started_micros = transport.wall_micros();
    let prefix = format_checkpoint_prefix(repository);
    let checkpoint = take_checkpoints(transport, &prefix, options.max_missing_nodes).await?;
    let ended_micros = transport.wall_micros();
    let survey = &checkpoint.survey;
    let keyspaces = survey.collect_keyspaces();
    let reusable = earlier.into_iter().filter(|stored| stored.is_verified);
    let upload = Upload {
        transport,
        repository,
        progress,
        checkpoint: &checkpoint.name,
        keyspaces: keyspaces.keys().cloned().collect(),
        earlier: reusable.map(|stored| stored.catalog).collect(),
        stored: if options.is_full { BTreeMap::new() } else { repository.list_chunks().await? },
        written: RefCell::default(),
        shared: RefCell::default(),
        rate_limit: RateLimit::new(options.bytes_per_second),
    };
    let (nodes, missing_nodes) = upload.copy_nodes(survey, options.max_missing_nodes).await?;
    if let Some(object_lock) = &options.object_lock {
        upload.protect_shared_files(object_lock).await?;
    }
    let catalog = Catalog {
        name: options.name.clone(),
        started_micros,
        ended_micros,
        partitions: survey
            .nodes
            .first()
            .map_or(0, |node| node.status.ring.initial_partitions as u32),
        keyspaces,
        nodes,
        feed_positions: options.feed_positions.clone(),
        missing_nodes,
        total_bytes: progress.total_bytes.get(),
        read_bytes: progress.read_bytes.get(),
        added_bytes: progress.added_bytes.get(),
    };
    let order = Some(min_order.max(started_micros));
    let stored = StoredCatalog { catalog, order, detached_as, is_verified: true };
    repository.write_catalog(&stored).await?;
    Ok(stored.catalog)
}

/// Detached copies and former members keep their node ids, but must not displace the backups of
/// their cluster. Returns [`StoredCatalog::detached_as`].
async fn check_lineage(
    transport: &impl Transport,
    last: Option<&StoredCatalog>,
) -> Result<Option<u64>> {
    let request = Request::Cluster(ClusterRequest::View);
    let fetch = async || transport.send_request(Destination::Contact, &request).await;
    let view = snapshot::decode(&retry_request(transport, fetch).await?.body)
        .map_err(|error| ClientError::Protocol(format!("the cluster view {error}")))?;
    let detached_as = view.is_detached().then_some(view.cluster.bootstrap_hash);
    let is_foreign = |last: &&StoredCatalog| {
        let members = last.catalog.nodes.len() + last.catalog.missing_nodes.len();
        last.detached_as != detached_as || (view.cluster.is_standalone() && members > 1)
    };
    match last.filter(is_foreign) {
        Some(last) => Err(BackupError::OtherCluster(last.catalog.name.clone())),
        None => Ok(detached_as),
    }
}

/// Scheduled backups of an empty replacement must not displace those of a lost cluster.
async fn check_earlier_backups(
    transport: &impl Transport,
    earlier: &[StoredCatalog],
    options: &BackupOptions,
) -> Result<()> {
    if earlier.iter().any(|stored| stored.catalog.name == options.name) {
        return Err(BackupError::Exists(options.name.clone()));
    }
    let Some(last) = earlier.last().filter(|_| !options.is_new_cluster) else { return Ok(()) };
    let fetch = async || transport.fetch_status(Destination::Contact).await;
    let members = retry_request(transport, fetch).await?.members;
    match last.catalog.nodes.iter().any(|copy| members.iter().any(|member| member.node == copy.id))
    {
        true => Ok(()),
        false => Err(BackupError::OtherCluster(last.catalog.name.clone())),
    }
}

/// Removes the checkpoints for this repository. Returns the nodes that may still have one.
pub async fn clean_up_nodes(transport: &impl Transport, repository: &Repository) -> Vec<String> {
    let Ok(mut status) = transport.fetch_status(Destination::Contact).await else {
        return vec!["each node".to_owned()];
    };
    status.members.retain(|member| member.reachable || member.partitions > 0);
    remove_checkpoints(transport, &status.members, &format_checkpoint_prefix(repository)).await
}

fn format_checkpoint_prefix(repository: &Repository) -> String {
    format!("backup-{}-", repository.id())
}

/// One engine of a checkpoint.
#[derive(Clone, Copy)]
struct EngineAddress<'a> {
    member: &'a MemberStatus,
    core: CoreId,
}

impl EngineAddress<'_> {
    fn blame(self, damage: FileDamage) -> BackupError {
        BackupError::DamagedNode { address: self.member.address.clone(), core: self.core.0, damage }
    }
}

struct Upload<'a, T> {
    transport: &'a T,
    repository: &'a Repository,
    progress: &'a BackupProgress,
    checkpoint: &'a str,
    keyspaces: Vec<String>,
    /// The backups whose files can be reused, oldest first.
    earlier: Vec<Catalog>,
    /// The chunks that can be shared, with the sizes of their files.
    stored: BTreeMap<ChunkId, u64>,
    /// The chunks that this backup has written or is writing.
    written: RefCell<BTreeSet<ChunkId>>,
    /// The other chunks that it uses.
    shared: RefCell<BTreeSet<ChunkId>>,
    rate_limit: RateLimit,
}

impl<T: Transport> Upload<'_, T> {
    /// Also returns [`Catalog::missing_nodes`], to which a node with a damaged file can be added.
    async fn copy_nodes(
        &self,
        survey: &Survey,
        max_missing: usize,
    ) -> Result<(Vec<NodeCopy>, Vec<String>)> {
        let copies = stream::iter(&survey.nodes).map(|node| self.copy_node(node));
        let mut copies = copies.buffered(MAX_CONCURRENT_NODES);
        let mut nodes = Vec::new();
        let mut missing = survey.missing.clone();
        let max_missing = max_missing.min(missing.len() + survey.nodes.len() - 1);
        while let Some(copy) = copies.next().await {
            match copy {
                Err(BackupError::DamagedNode { address, damage, .. })
                    if missing.len() < max_missing =>
                {
                    missing.push(format!("node {address} has the damaged file {}", damage.file));
                }
                copy => nodes.push(copy?),
            }
        }
        Ok((nodes, missing))
    }

    async fn copy_node(&self, node: &NodeState) -> Result<NodeCopy> {
        let member = &node.member;
        let reusable = self.find_reusable_files(member).await?;
        let mut engines = Vec::new();
        for core in (0..=u16::MAX).take(node.status.data_cores as usize).map(CoreId) {
            let files = self.copy_engine(EngineAddress { member, core }, &reusable).await?;
            engines.push(self.store_chunk(encode_json(&files)).await?);
        }
        Ok(NodeCopy { id: member.node.clone(), address: member.address.clone(), engines })
    }

    async fn copy_engine(
        &self,
        engine: EngineAddress<'_>,
        reusable: &BTreeMap<u128, StoredFile>,
    ) -> Result<Vec<StoredFile>> {
        let mut listed = self.list_files(engine).await?;
        self.progress.total_bytes.update(|sum| sum + listed.iter().map(|it| it.bytes).sum::<u64>());
        let (manifest, stored_manifest) = self.copy_manifest(engine, &mut listed).await?;
        let mut suspect = manifest.find_missing_file(&listed);
        let mut files = vec![stored_manifest];
        for file in listed {
            let mut checksum = file.checksum;
            let (chunks, damage) = match reusable.get(&checksum) {
                Some(known) if known.bytes == file.bytes => {
                    self.shared.borrow_mut().extend(&known.chunks);
                    (known.chunks.clone(), None)
                }
                _ => self.copy_file(engine, &file, manifest.start_scan(&file)).await?,
            };
            if let Some(damage) = damage {
                if !damage.is_in_immutable_file() {
                    return Err(engine.blame(damage));
                }
                suspect = Some(damage);
                checksum = 0;
            }
            files.push(StoredFile { name: file.name, bytes: file.bytes, checksum, chunks });
        }
        let Some(suspect) = suspect else { return Ok(files) };
        match find_unreadable_file(self.repository, &files, &self.keyspaces, suspect).await? {
            Some(damage) => Err(engine.blame(damage)),
            None => Ok(files),
        }
    }

    /// Takes the manifest out of `listed`.
    async fn copy_manifest(
        &self,
        engine: EngineAddress<'_>,
        listed: &mut Vec<CheckpointFile>,
    ) -> Result<(Manifest, StoredFile)> {
        let position = listed
            .iter()
            .position(|file| matches!(find_kind(&file.name), Some(EngineFile::Manifest(_))))
            .ok_or_else(|| ClientError::Protocol("the checkpoint has no manifest".to_owned()))?;
        let file = listed.remove(position);
        let mut bytes = Vec::new();
        let mut chunks = Vec::new();
        for offset in (0..file.bytes).step_by(CHUNK_BYTES as usize) {
            let chunk = self.fetch_chunk(engine, &file, offset).await?;
            bytes.extend_from_slice(&chunk);
            chunks.push(self.store_chunk(chunk).await?);
        }
        let manifest = Manifest::decode(&file.name, &bytes).map_err(|it| engine.blame(it))?;
        Ok((manifest, StoredFile { name: file.name, bytes: file.bytes, checksum: 0, chunks }))
    }

    /// The immutable files of a node's last backup, by checksum. Omits files that lack a chunk.
    async fn find_reusable_files(
        &self,
        member: &MemberStatus,
    ) -> Result<BTreeMap<u128, StoredFile>> {
        let mut copies = self.earlier.iter().rev().flat_map(|catalog| &catalog.nodes);
        let last = copies.find(|copy| copy.id == member.node);
        let lists = last.iter().flat_map(|copy| &copy.engines).copied();
        let mut reusable = BTreeMap::new();
        for list in lists.filter(|list| self.stored.contains_key(list)) {
            for file in self.repository.read_engine_files(list).await? {
                let starts = (0..file.bytes).step_by(CHUNK_BYTES as usize);
                let sizes = starts.map(|start| CHUNK_BYTES.min(file.bytes - start));
                let is_whole = file.chunks.iter().zip(sizes).all(|(id, n)| self.has_chunk(*id, n));
                if file.checksum != 0 && is_whole {
                    reusable.insert(file.checksum, file);
                }
            }
        }
        Ok(reusable)
    }

    /// False for a truncated file, which is then written again.
    fn has_chunk(&self, id: ChunkId, bytes: u64) -> bool {
        self.stored.get(&id) == Some(&(bytes + self.repository.seal_bytes() as u64))
    }

    async fn protect_shared_files(&self, object_lock: &ObjectLock) -> Result<()> {
        // Each backup writes a chunk, because the manifest of a checkpoint has a random id.
        let Some(new) = self.written.take().pop_first() else { return Ok(()) };
        let shared = self.shared.take().into_iter().map(format_chunk_path);
        let shared = shared.chain([HEADER_PATH.to_owned()]);
        object_lock.extend_retention(self.repository.store(), &format_chunk_path(new), shared).await
    }

    async fn list_files(&self, engine: EngineAddress<'_>) -> Result<Vec<CheckpointFile>> {
        let mut files = Vec::new();
        loop {
            let action = CheckpointAction::List { skip: files.len() as u64 };
            let page = CheckpointFile::decode_page(&self.query_engine(engine, action).await?)?;
            if page.is_empty() {
                return Ok(files);
            }
            files.extend(page);
        }
    }

    /// Chunks are fetched and stored concurrently; each passes the scan on to the next.
    async fn copy_file(
        &self,
        engine: EngineAddress<'_>,
        file: &CheckpointFile,
        scan: Option<ChecksumScan>,
    ) -> Result<(Vec<ChunkId>, Option<FileDamage>)> {
        let (first, mut last) = oneshot::channel();
        let _ = first.send(scan);
        let offsets = stream::iter((0..file.bytes).step_by(CHUNK_BYTES as usize));
        let copies = offsets.map(|offset| {
            let (next, receiver) = oneshot::channel();
            let turn = std::mem::replace(&mut last, receiver);
            async move {
                let chunk = self.fetch_chunk(engine, file, offset).await?;
                // If an earlier chunk has failed, its error comes first.
                let mut scan = turn.await.map_err(|_| BackupError::Interrupted)?;
                scan.iter_mut().for_each(|scan| scan.push(&chunk));
                let _ = next.send(scan);
                self.store_chunk(chunk).await
            }
        });
        let chunks = copies.buffered(MAX_CONCURRENT_CHUNKS_PER_NODE).try_collect().await?;
        let scan = last.await.map_err(|_| BackupError::Interrupted)?;
        let finding = scan.and_then(ChecksumScan::finish);
        Ok((chunks, finding.map(|finding| FileDamage::new(&file.name, &finding))))
    }

    async fn fetch_chunk(
        &self,
        engine: EngineAddress<'_>,
        file: &CheckpointFile,
        start: u64,
    ) -> Result<Vec<u8>> {
        let len = CHUNK_BYTES.min(file.bytes - start) as usize;
        if let Some(delay) = self.rate_limit.reserve_bytes(len, self.transport.now()) {
            self.transport.sleep(delay).await;
        }
        let mut chunk = Vec::with_capacity(len + self.repository.seal_bytes());
        while chunk.len() < len {
            let offset = start + chunk.len() as u64;
            let action = CheckpointAction::Read { file: &file.name, offset };
            let bytes = self.query_engine(engine, action).await?;
            if bytes.is_empty() {
                let text = format!("{} ends at {offset} of {} bytes", file.name, file.bytes);
                return Err(ClientError::Protocol(text).into());
            }
            chunk.extend(bytes);
        }
        chunk.truncate(len);
        self.progress.read_bytes.update(|bytes| bytes + len as u64);
        Ok(chunk)
    }

    async fn query_engine(
        &self,
        engine: EngineAddress<'_>,
        action: CheckpointAction<'_>,
    ) -> Result<Vec<u8>> {
        let request = CheckpointRequest { name: self.checkpoint, core: engine.core, action };
        let request = Request::Checkpoint(request);
        let send =
            async || self.transport.send_request(Destination::Node(engine.member), &request).await;
        let reply = retry_request(self.transport, send).await.map_err(|source| {
            let action = format!("cannot read the checkpoint of {}", engine.member.address);
            BackupError::Request { action, source }
        })?;
        Ok(reply.body)
    }

    async fn store_chunk(&self, content: Vec<u8>) -> Result<ChunkId> {
        let id = self.repository.name_chunk(&content);
        if self.has_chunk(id, content.len() as u64) {
            self.shared.borrow_mut().insert(id);
            return Ok(id);
        }
        let is_new = self.written.borrow_mut().insert(id);
        if is_new {
            self.progress.added_bytes.update(|bytes| bytes + content.len() as u64);
            self.repository.write_file(&format_chunk_path(id), content, PutMode::Overwrite).await?;
        }
        Ok(id)
    }
}
