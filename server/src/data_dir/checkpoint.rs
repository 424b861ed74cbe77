//! Checkpoints: `DIR/checkpoints/NAME` is a data directory of its own, on which a node can be
//! started.
//!
//! Each core first links its engine, then the keyspaces are copied, and the identity is written
//! last. A directory with engines but without identity is refused, so an unfinished checkpoint is
//! never opened.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use coronet_lsm::env::{Env, File, OpenMode};
use coronet_net::codec::is_valid_checkpoint_name;
use coronet_ring::Incarnation;

use super::migrate::OldIdentity;
use super::{DataDirError, Identity, identity, layout};

/// A checkpoint nests three levels: generations, engines and files.
const DIRECTORY_LEVELS: usize = 3;

pub fn dir(data: &Path, name: &str) -> PathBuf {
    data.join("checkpoints").join(name)
}

/// The engine of `core` in a checkpoint. `running` is the directory of any engine of the node,
/// `DIR/gen-N/core-N`.
pub fn engine_dir(running: &Path, name: &str, core: u16) -> PathBuf {
    let generation = running.parent().unwrap_or(running);
    let checkpoint = dir(generation.parent().unwrap_or(generation), name);
    checkpoint.join(generation.file_name().unwrap_or_default()).join(layout::format_core_name(core))
}

/// Whether the checkpoint is complete: its identity is written last.
pub async fn is_sealed<E: Env>(env: &E, checkpoint: &Path) -> Result<bool, DataDirError> {
    let is_old = OldIdentity::read(env, checkpoint).await?.is_some();
    Ok(is_old || Identity::read(env, checkpoint).await?.is_some())
}

pub async fn make_parents<E: Env>(env: &E, path: &Path) -> Result<(), DataDirError> {
    let Some(parent) = path.parent() else { return Ok(()) };
    let made = env.create_dir_all(parent).await;
    made.map_err(|error| DataDirError::io("create", parent, &error))
}

/// Completes the checkpoint of the node in `data` with a copy of the node's identity, but a new
/// incarnation. Clients and replicas may know writes that followed the checkpoint; a node restored
/// from it must not issue their dots again.
pub async fn seal<E: Env>(env: &E, data: &Path, checkpoint: &Path) -> Result<(), DataDirError> {
    let identity = Identity::read(env, data)
        .await?
        .ok_or_else(|| DataDirError::Orphaned { path: data.to_owned() })?;
    let generation = layout::generation_dir(checkpoint, identity.generation);
    let sync = async |path: &Path| {
        env.sync_dir(path).await.map_err(|error| DataDirError::io("sync", path, &error))
    };
    sync(&generation).await?;
    let identity = Identity { incarnation: Incarnation(env.random().max(1)), ..identity };
    identity.write(env, checkpoint).await?;
    for path in checkpoint.ancestors().skip(1).take(2) {
        sync(path).await?;
    }
    Ok(())
}

pub struct CheckpointInfo {
    pub name: String,
    /// Includes SSTables that are shared with the node or with other checkpoints.
    pub bytes: u64,
    pub is_sealed: bool,
}

/// Includes incomplete checkpoints; skips entries of `parent` with an invalid name.
pub async fn list<E: Env>(env: &E, parent: &Path) -> Result<Vec<CheckpointInfo>, DataDirError> {
    let mut found = Vec::new();
    for path in layout::list_dir(env, parent).await? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if is_valid_checkpoint_name(&name) {
            let is_sealed = is_sealed(env, &path).await.unwrap_or(false);
            found.push(CheckpointInfo { name, bytes: sum_file_sizes(env, path).await, is_sealed });
        }
    }
    Ok(found)
}

/// Skips what cannot be read, so that a damaged checkpoint is listed, too.
async fn sum_file_sizes<E: Env>(env: &E, checkpoint: PathBuf) -> u64 {
    let mut bytes = 0;
    let mut pending = vec![(checkpoint, 0)];
    while let Some((path, depth)) = pending.pop() {
        if depth < DIRECTORY_LEVELS
            && let Ok(entries) = env.list(&path).await
        {
            pending.extend(entries.into_iter().map(|entry| (entry, depth + 1)));
        } else if let Ok(file) = env.open(&path, OpenMode::Read).await {
            bytes += file.len().await.unwrap_or(0);
        }
    }
    bytes
}

/// Returns whether the checkpoint existed. The identity is removed first, so that a crash leaves an
/// incomplete checkpoint. Symbolic links are removed, not followed.
pub async fn remove<E: Env>(env: &E, checkpoint: &Path) -> Result<bool, DataDirError> {
    let failed = |error| DataDirError::io("remove", checkpoint, &error);
    match env.remove(checkpoint).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) if error.kind() == ErrorKind::IsADirectory => {
            let identity = identity::path(checkpoint);
            layout::ignore_absent(env.remove(&identity).await, "remove", &identity)?;
            env.sync_dir(checkpoint).await.map_err(failed)?;
            remove_tree(env, checkpoint).await.map_err(failed)?;
        }
        removed => removed.map_err(failed)?,
    }
    env.sync_dir(checkpoint.parent().unwrap_or(checkpoint)).await.map_err(failed)?;
    Ok(true)
}

async fn remove_tree<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
    for path in env.list(dir).await? {
        match env.remove(&path).await {
            Err(error) if error.kind() == ErrorKind::IsADirectory => {
                Box::pin(remove_tree(env, &path)).await?
            }
            removed => removed?,
        }
    }
    env.remove_dir(dir).await
}
