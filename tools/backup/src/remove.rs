//! Removes backups, and the files that no remaining backup uses.

use std::cell::Cell;

use super::catalog::Catalog;
use super::change_log::format_log_dir;
use super::reader::BackupReader;
use super::repository::{format_catalog_path, format_chunk_path};
use super::verify::verify_backup;
use super::{BackupError, Repository, Result};

/// The memory of a verification, as that of a restore by default.
const VERIFY_BYTES: u64 = 512 << 20;

/// The names of all backups before the newest `count` that lack no node. `catalogs` are sorted
/// from old to new.
pub fn select_old_backups(catalogs: &[Catalog], count: usize) -> Vec<String> {
    let mut complete = 0;
    let mut old = Vec::new();
    for catalog in catalogs.iter().rev() {
        if complete >= count {
            old.push(catalog.name.clone());
        }
        complete += usize::from(catalog.missing_nodes.is_empty());
    }
    old
}

/// The backups that remain without `names`, the newest first. Fails if a name is unknown.
pub async fn list_survivors(repository: &Repository, names: &[String]) -> Result<Vec<Catalog>> {
    let known = repository.list_backup_names().await?;
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(BackupError::Unknown(format!("backup {name}")));
    }
    let mut survivors = Vec::new();
    for name in known.iter().filter(|name| !names.contains(name)) {
        survivors.push(repository.read_stored_catalog(name).await?);
    }
    survivors.sort_by_key(|stored| std::cmp::Reverse(stored.order()));
    Ok(survivors.into_iter().map(|stored| stored.catalog).collect())
}

/// Fails unless the backup can be restored. Counts the keys that it reads in `keys`.
pub async fn verify_survivor(
    repository: &Repository,
    catalog: Catalog,
    keys: &Cell<u64>,
) -> Result<()> {
    let name = catalog.name.clone();
    let verified = verify_backup(BackupReader::new(repository, catalog, VERIFY_BYTES)?, keys).await;
    verified.map_err(|error| match error {
        BackupError::Store(_) => error,
        damage => BackupError::DamagedSurvivor { name, reason: damage.to_string() },
    })
}

/// Returns the number of deleted chunks. The caller holds the lock of the repository. Catalogs go
/// first, so that an interruption leaves no backup without its chunks.
///
/// Deletes nothing unless it can read the catalogs and lists of files of all remaining backups.
pub async fn remove_backups(repository: &Repository, names: &[String]) -> Result<usize> {
    let remaining = list_survivors(repository, names).await?;
    let mut unused = repository.list_chunks().await?;
    for catalog in &remaining {
        for list in catalog.nodes.iter().flat_map(|node| &node.engines) {
            let files = repository.read_engine_files(*list).await.map_err(|error| match error {
                BackupError::Missing(path) | BackupError::Damaged(path) => {
                    BackupError::Unreadable { name: catalog.name.clone(), path }
                }
                other => other,
            })?;
            for chunk in files.iter().flat_map(|file| &file.chunks).chain([list]) {
                unused.remove(chunk);
            }
        }
    }
    let catalogs = names.iter().map(|name| format_catalog_path(name).into());
    repository.delete_files(catalogs.collect()).await?;
    delete_unused_logs(repository, &remaining).await?;
    let paths = unused.keys().map(|chunk| format_chunk_path(*chunk).into());
    repository.delete_files(paths.collect()).await?;
    Ok(unused.len())
}

async fn delete_unused_logs(repository: &Repository, remaining: &[Catalog]) -> Result<()> {
    let dirs: Vec<_> = remaining.iter().map(format_log_dir).collect();
    let paths = repository.list_files("logs").await?.into_iter().map(|file| file.location);
    let unused = paths.filter(|path| !dirs.iter().any(|dir| path.as_ref().starts_with(dir)));
    repository.delete_files(unused.collect()).await
}
