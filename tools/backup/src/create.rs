//! Creates a backup: copies and verifies the files of the checkpoints that the repository lacks.

use std::collections::BTreeMap;

use coronet_lsm::inspect::{ChecksumScan, EngineFile};
use coronet_net::client::ClientError;
use coronet_net::codec::{
    CheckpointAction, CheckpointFile, CheckpointRequest, ClusterRequest, Request,
};
use coronet_net::report::MemberStatus;
use coronet_ring::CoreId;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::oneshot;

use super::catalog::{CHUNK_BYTES, Catalog, ChunkId, NodeCopy, StoredCatalog, StoredFile};
use super::checkpoints::{NodeState, Survey, remove_checkpoints, take_checkpoints};
pub use super::chunk_writer::BackupProgress;
use super::chunk_writer::ChunkWriter;
use super::engine_check::{FileDamage, Manifest, find_kind, find_unreadable_file};
use super::lineage::{Host, Lineage};
use super::rate_limit::RateLimit;
use super::repository::encode_json;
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
    pub host: Option<Host>,
    /// See [`Catalog::feed_positions`].
    pub feed_positions: BTreeMap<String, String>,
    /// Set for a bucket.
    pub object_lock: Option<ObjectLock>,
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
    let lineage = fetch_lineage(transport, options).await?;
    if let Some(last) = earlier.last().filter(|_| !options.is_new_cluster) {
        lineage.check_backup(last)?;
    }
    if earlier.iter().any(|stored| stored.catalog.name == options.name) {
        return Err(BackupError::Exists(options.name.clone()));
    }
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
        chunks: ChunkWriter::open(repository, progress, options.is_full).await?,
        rate_limit: RateLimit::new(options.bytes_per_second),
    };
    let (nodes, missing_nodes) = upload.copy_nodes(survey, options.max_missing_nodes).await?;
    if let Some(object_lock) = &options.object_lock {
        upload.chunks.protect_shared_files(object_lock).await?;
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
    let stored = StoredCatalog {
        catalog,
        order,
        detached_as: lineage.detached_as,
        host: lineage.host,
        is_verified: true,
    };
    repository.write_catalog(&stored).await?;
    Ok(stored.catalog)
}

async fn fetch_lineage(transport: &impl Transport, options: &BackupOptions) -> Result<Lineage> {
    let request = Request::Cluster(ClusterRequest::View);
    let fetch = async || transport.send_request(Destination::Contact, &request).await;
    Lineage::decode(&retry_request(transport, fetch).await?.body, options.host.as_ref())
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
    chunks: ChunkWriter<'a>,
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
            engines.push(self.chunks.store_chunk(encode_json(&files)).await?);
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
                Some(known)
                    if known.bytes == file.bytes && self.chunks.share_file(known).await? =>
                {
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
            chunks.push(self.chunks.store_chunk(chunk).await?);
        }
        let manifest = Manifest::decode(&file.name, &bytes).map_err(|it| engine.blame(it))?;
        Ok((manifest, StoredFile { name: file.name, bytes: file.bytes, checksum: 0, chunks }))
    }

    /// The immutable files of a node's last backup, by checksum.
    async fn find_reusable_files(
        &self,
        member: &MemberStatus,
    ) -> Result<BTreeMap<u128, StoredFile>> {
        let mut copies = self.earlier.iter().rev().flat_map(|catalog| &catalog.nodes);
        let last = copies.find(|copy| copy.id == member.node);
        let lists = last.iter().flat_map(|copy| &copy.engines).copied();
        let mut reusable = BTreeMap::new();
        for list in lists {
            let files = self.chunks.list_earlier_files(list).await?.into_iter();
            reusable.extend(files.filter(|file| file.checksum != 0).map(|it| (it.checksum, it)));
        }
        Ok(reusable)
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
                self.chunks.store_chunk(chunk).await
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
}
