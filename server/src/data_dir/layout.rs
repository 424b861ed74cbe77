//! Paths of generations and engines, and the removal of old generations.

use std::io;
use std::path::{Path, PathBuf};

use coronet_lsm::env::Env;

use super::DataDirError;

pub fn generation_dir(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("gen-{generation:06}"))
}

pub fn core_dir(dir: &Path, generation: u64, core: u16) -> PathBuf {
    generation_dir(dir, generation).join(format_core_name(core))
}

pub(super) fn format_core_name(core: u16) -> String {
    format!("core-{core:03}")
}

fn parse_generation(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix("gen-")?.parse().ok()
}

/// Returns number and path of each `gen-NNNNNN` directory.
pub(super) async fn list_generations<E: Env>(
    env: &E,
    dir: &Path,
) -> Result<Vec<(u64, PathBuf)>, DataDirError> {
    let names = list_dir(env, dir).await?;
    Ok(names.into_iter().filter_map(|path| parse_generation(&path).map(|n| (n, path))).collect())
}

/// Removes the remains of a change of cores that crashed before (newer generation) or after its
/// switch (older generation).
pub(super) async fn remove_other_generations<E: Env>(
    env: &E,
    dir: &Path,
    valid: u64,
) -> Result<(), DataDirError> {
    for (number, path) in list_generations(env, dir).await? {
        if number != valid {
            remove_generation(env, dir, &path).await?;
        }
    }
    Ok(())
}

/// Removes `core-NNN/` directories and the engine files in them.
async fn remove_generation<E: Env>(
    env: &E,
    dir: &Path,
    generation: &Path,
) -> Result<(), DataDirError> {
    for core in list_dir(env, generation).await? {
        for file in list_dir(env, &core).await? {
            ignore_absent(env.remove(&file).await, "remove", &file)?;
        }
        ignore_absent(env.remove_dir(&core).await, "remove", &core)?;
    }
    ignore_absent(env.remove_dir(generation).await, "remove", generation)?;
    env.sync_dir(dir).await.map_err(|error| DataDirError::io("sync", dir, &error))
}

pub(super) async fn list_dir<E: Env>(env: &E, dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    match env.list(dir).await {
        Ok(names) => Ok(names),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(DataDirError::io("list", dir, &error)),
    }
}

pub(super) fn ignore_absent(
    result: io::Result<()>,
    op: &'static str,
    path: &Path,
) -> Result<(), DataDirError> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(DataDirError::io(op, path, &error))
        }
        _ => Ok(()),
    }
}
