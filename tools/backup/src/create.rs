//! Creates a backup: copies the files of the checkpoints that the repository lacks.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use coronet_net::client::ClientError;
use coronet_net::codec::{
    CheckpointAction, CheckpointFile, CheckpointRequest, ClusterRequest, Request,
};
use coronet_net::report::MemberStatus;
use coronet_ring::CoreId;
use coronet_ring::gossip::snapshot;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::PutMode;

use super::catalog::{CHUNK_BYTES, Catalog, ChunkId, NodeCopy, StoredCatalog, StoredFile};
use super::checkpoints::{NodeState, remove_checkpoints, take_checkpoints};
use super::rate_limit::RateLimit;
use super::repository::{encode_json, format_chunk_path};
use super::transport::{Destination, Transport, retry_request};
use super::{BackupError, Repository, Result};

const MAX_CONCURRENT_NODES: usize = 8;
const MAX_CONCURRENT_CHUNKS_PER_NODE: usize = 4;

#[derive(Default)]
pub struct BackupOptions {
    pub name: String,
    /// Limit for all nodes together; 0 means none.
    pub bytes_per_second: u64,
    pub max_missing_nodes: usize,
    /// Reads all files, including those that the last backup has.
    pub is_full: bool,
    /// The cluster may differ from that of the last backup.
    pub is_new_cluster: bool,
    /// See [`Catalog::feed_positions`].
    pub feed_positions: BTreeMap<String, String>,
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
    let earlier: Vec<_> = earlier.into_iter().map(|stored| stored.catalog).collect();
    check_earlier_backups(transport, &earlier, options).await?;
    let started_micros = transport.wall_micros();
    let prefix = format_checkpoint_prefix(repository);
    let checkpoint = take_checkpoints(transport, &prefix, options.max_missing_nodes).await?;
    let ended_micros = transport.wall_micros();
    let upload = Upload {
        transport,
        repository,
        progress,
        checkpoint: &checkpoint.name,
        earlier: if options.is_full { Vec::new() } else { earlier },
        chunks: RefCell::new(repository.list_chunks().await?),
        rate_limit: RateLimit::new(options.bytes_per_second),
    };
    let survey = &checkpoint.survey;
    let copies = stream::iter(&survey.nodes).map(|node| upload.copy_node(node));
    let nodes = copies.buffered(MAX_CONCURRENT_NODES).try_collect().await?;
    let catalog = Catalog {
        name: options.name.clone(),
        started_micros,
        ended_micros,
        partitions: survey
            .nodes
            .first()
            .map_or(0, |node| node.status.ring.initial_partitions as u32),
        keyspaces: survey.collect_keyspaces(),
        nodes,
        feed_positions: options.feed_positions.clone(),
        missing_nodes: survey.missing.clone(),
        total_bytes: progress.total_bytes.get(),
        read_bytes: progress.read_bytes.get(),
        added_bytes: progress.added_bytes.get(),
    };
    let stored = StoredCatalog { catalog, order: Some(min_order.max(started_micros)), detached_as };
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
    earlier: &[Catalog],
    options: &BackupOptions,
) -> Result<()> {
    if earlier.iter().any(|catalog| catalog.name == options.name) {
        return Err(BackupError::Exists(options.name.clone()));
    }
    let Some(last) = earlier.last().filter(|_| !options.is_new_cluster) else { return Ok(()) };
    let fetch = async || transport.fetch_status(Destination::Contact).await;
    let members = retry_request(transport, fetch).await?.members;
    match last.nodes.iter().any(|copy| members.iter().any(|member| member.node == copy.id)) {
        true => Ok(()),
        false => Err(BackupError::OtherCluster(last.name.clone())),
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

struct Upload<'a, T> {
    transport: &'a T,
    repository: &'a Repository,
    progress: &'a BackupProgress,
    checkpoint: &'a str,
    /// Oldest first.
    earlier: Vec<Catalog>,
    /// The chunks that are stored or being stored.
    chunks: RefCell<BTreeSet<ChunkId>>,
    rate_limit: RateLimit,
}

impl<T: Transport> Upload<'_, T> {
    async fn copy_node(&self, node: &NodeState) -> Result<NodeCopy> {
        let member = &node.member;
        let reusable = self.find_reusable_files(member).await?;
        let mut engines = Vec::new();
        for core in (0..=u16::MAX).take(node.status.data_cores as usize).map(CoreId) {
            let engine = EngineAddress { member, core };
            let mut files = Vec::new();
            for file in self.list_files(engine).await? {
                let chunks = match reusable.get(&file.checksum) {
                    Some(known) if known.bytes == file.bytes => known.chunks.clone(),
                    _ => self.copy_file(engine, &file).await?,
                };
                self.progress.total_bytes.update(|bytes| bytes + file.bytes);
                let checksum = file.checksum;
                files.push(StoredFile { name: file.name, bytes: file.bytes, checksum, chunks });
            }
            engines.push(self.store_chunk(encode_json(&files)).await?);
        }
        Ok(NodeCopy { id: member.node.clone(), address: member.address.clone(), engines })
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
        for list in lists.filter(|list| self.has_chunk(*list)) {
            for file in self.repository.read_engine_files(list).await? {
                if file.checksum != 0 && file.chunks.iter().all(|chunk| self.has_chunk(*chunk)) {
                    reusable.insert(file.checksum, file);
                }
            }
        }
        Ok(reusable)
    }

    fn has_chunk(&self, id: ChunkId) -> bool {
        self.chunks.borrow().contains(&id)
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

    async fn copy_file(
        &self,
        engine: EngineAddress<'_>,
        file: &CheckpointFile,
    ) -> Result<Vec<ChunkId>> {
        let offsets = stream::iter((0..file.bytes).step_by(CHUNK_BYTES as usize));
        let copies = offsets.map(|offset| async move {
            self.store_chunk(self.fetch_chunk(engine, file, offset).await?).await
        });
        copies.buffered(MAX_CONCURRENT_CHUNKS_PER_NODE).try_collect().await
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
        let mut chunk = Vec::with_capacity(len);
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
        let is_new = self.chunks.borrow_mut().insert(id);
        if is_new {
            self.progress.added_bytes.update(|bytes| bytes + content.len() as u64);
            self.repository.write_file(&format_chunk_path(id), content, PutMode::Overwrite).await?;
        }
        Ok(id)
    }
}
