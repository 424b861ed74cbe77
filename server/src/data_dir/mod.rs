//! The data directory of a node: its identity, the engines of all cores, and changes in the number
//! of cores.
//!
//! ```text
//! DIR/LOCK                    flock, held while the node runs (`rt::preflight`)
//! DIR/node                    identity; names the valid generation of engines
//! DIR/converted               exists if release 57a38a05 created the directory or its cluster (`migrate`)
//! DIR/gen-000001/core-000/    one engine per data core
//! DIR/checkpoints/NAME/       a checkpoint, itself a data directory
//! ```
//!
//! A change in the number of cores creates a new generation: the engines are flushed, their
//! SSTables are linked into new engines by partition, and a new identity file switches to them
//! atomically. A crash leaves either generation valid; the next start removes the other
//! (`docs/decisions/0002-change-of-cores.md`).
//!
//! Generic over the engine's environment, so that the simulator can crash it at every step.

pub mod checkpoint;
mod error;
mod file_error;
pub(crate) mod identity;
mod layout;
pub mod migrate;
mod reshard;

pub use error::DataDirError;
pub use file_error::{FileError, FileErrorKind};
pub use identity::Identity;
pub use layout::{core_dir, generation_dir};
pub use migrate::clean_shutdown::CleanShutdown;

use std::path::{Path, PathBuf};

use coronet_lsm::env::Env;
use coronet_lsm::{Options, remove_spare_segment};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::{Incarnation, NodeId, PartitionMap};

#[derive(Debug, Clone)]
pub struct DataDirOptions {
    /// Number of data cores. If it differs from the stored one, the engines are rebuilt.
    pub cores: u16,
    /// Number of partitions; used only when the directory is created.
    pub partitions: u32,
    pub engine: Options,
}

/// With a cluster id in hex, names an empty file: the directory has left that cluster.
pub const FORMER_CLUSTER_PREFIX: &str = "left-";

/// A data directory ready for one engine per data core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDir {
    dir: PathBuf,
    identity: Identity,
    /// Previous number of data cores, if it changed.
    pub changed_from: Option<u16>,
    /// The node got its id at this start, so it cannot have lost data.
    pub is_new_node: bool,
}

impl DataDir {
    /// Opens or creates the directory, changes the number of cores if necessary and removes what a
    /// crash left behind. After a crash at any point it can run again.
    ///
    /// The caller must hold `LOCK`. The directory of an earlier release needs [`migrate::migrate`]
    /// first.
    pub async fn open<E: Env>(
        env: &E,
        dir: &Path,
        options: &DataDirOptions,
    ) -> Result<Self, DataDirError> {
        let draw_id = || NodeId(u128::from(env.random()) << 64 | u128::from(env.random()));
        Self::open_with_id_source(env, dir, options, draw_id).await
    }

    /// Like [`Self::open`], but a new node gets its id from `draw_id`.
    pub async fn open_with_id_source<E: Env>(
        env: &E,
        dir: &Path,
        options: &DataDirOptions,
        draw_id: impl FnOnce() -> NodeId,
    ) -> Result<Self, DataDirError> {
        let (mut identity, is_new) = match Identity::read(env, dir).await? {
            Some(identity) => (identity, false),
            None => (create_identity(env, dir, options, draw_id()).await?, true),
        };
        PartitionMap::new(identity.partitions, options.cores)?;
        // Others may know dots that this node has forgotten, or that a copy of it has issued.
        if !is_new && !seeded(Bug::OldIncarnation) {
            mark(Mark::NewIncarnation);
            identity.incarnation = Incarnation(env.random().max(1));
            replace_identity(env, dir, &identity).await?;
        }
        layout::remove_other_generations(env, dir, identity.generation).await?;
        let mut changed_from = None;
        if identity.cores != options.cores {
            changed_from = Some(identity.cores);
            let changed = reshard::change_cores(env, dir, &identity, options).await;
            identity =
                changed.map_err(|error| reshard::explain_failure(error, &identity, options))?;
        }
        let opened = DataDir { dir: dir.to_owned(), identity, changed_from, is_new_node: is_new };
        opened.create_core_dirs(env).await?;
        Ok(opened)
    }

    /// Gives an empty directory the id of a node that has lost its disk. Returns the id that the
    /// directory has afterwards, which is its existing id if it was not empty.
    pub async fn adopt_node_id<E: Env>(
        env: &E,
        dir: &Path,
        options: &DataDirOptions,
        node_id: NodeId,
    ) -> Result<NodeId, DataDirError> {
        Ok(match Identity::read(env, dir).await? {
            Some(identity) => identity.node_id,
            None => create_identity(env, dir, options, node_id).await?.node_id,
        })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn core_dir(&self, core: u16) -> PathBuf {
        layout::core_dir(&self.dir, self.identity.generation, core)
    }

    /// Makes the engine directories durable before an engine acknowledges a write.
    async fn create_core_dirs<E: Env>(&self, env: &E) -> Result<(), DataDirError> {
        let generation = layout::generation_dir(&self.dir, self.identity.generation);
        for core in 0..self.identity.cores {
            let path = self.core_dir(core);
            env.create_dir_all(&path)
                .await
                .map_err(|error| DataDirError::io("create", &path, &error))?;
        }
        for path in [&generation, &self.dir] {
            env.sync_dir(path).await.map_err(|error| DataDirError::io("sync", path, &error))?;
        }
        Ok(())
    }
}

/// On a full disk, a spare WAL segment of any core makes room.
async fn replace_identity<E: Env>(
    env: &E,
    dir: &Path,
    identity: &Identity,
) -> Result<(), DataDirError> {
    let mut written = identity.write(env, dir).await;
    for core in 0..identity.cores {
        let engine_dir = layout::core_dir(dir, identity.generation, core);
        while written.as_ref().is_err_and(DataDirError::is_disk_full)
            // An engine reports its errors when it opens.
            && remove_spare_segment(env, &engine_dir).await.unwrap_or(false)
        {
            written = identity.write(env, dir).await;
        }
    }
    written
}

/// Gives a new directory its identity. If engines exist without one, the identity was lost, and
/// replacing it would hide that.
async fn create_identity<E: Env>(
    env: &E,
    dir: &Path,
    options: &DataDirOptions,
    node_id: NodeId,
) -> Result<Identity, DataDirError> {
    PartitionMap::new(options.partitions, options.cores)?;
    env.create_dir_all(dir).await.map_err(|error| DataDirError::io("create", dir, &error))?;
    if let Some(path) = layout::list_generations(env, dir).await?.pop() {
        return Err(DataDirError::Orphaned { path: path.1 });
    }
    let identity = Identity {
        node_id,
        incarnation: Incarnation(env.random().max(1)),
        partitions: options.partitions,
        cores: options.cores,
        generation: 1,
    };
    identity.write(env, dir).await?;
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        env.sync_dir(parent).await.map_err(|error| DataDirError::io("sync", parent, &error))?;
    }
    Ok(identity)
}
