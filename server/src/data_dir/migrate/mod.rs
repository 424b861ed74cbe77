//! Migrations: converts the data directory of an earlier release before a node opens it.
//!
//! [`migrate`] chooses the migration by the version of the identity. There is one, for release
//! 57a38a05 (`docs/UPGRADING.md`):
//!
//! 1. Read the small files, the manifests and the footers of the SSTables; check the free space.
//! 2. Write the next generation of engines, one core after the other, and sync it.
//! 3. Write `converted` and the cluster view; remove the small files that have no successor.
//! 4. Replace the identity, which switches to the new generation; remove the old one.
//!
//! Invariants: steps 1 and 2 change no old file, so the old release can still use the directory.
//! Until step 4 the next start repeats everything; step 1 also reads the view that step 3 writes.

pub(crate) mod clean_shutdown;
mod converted;
mod error;
mod identity;
mod progress;
mod view;

pub(crate) use converted::CONVERTED;
pub use converted::Converted;
pub use error::MigrationError;
pub(super) use identity::OldIdentity;

use std::io;
use std::path::Path;

use coronet_lsm::Options;
use coronet_lsm::migrate::{ConversionSize, OldEngine};

use super::{DataDirError, Identity, layout};
use crate::node::NodeEnv;
use crate::node::shard::migrate::index_engine;
use crate::node::state_file::CLUSTER_VIEW;
use progress::Progress;

/// Objects grow by up to 2 bytes, and by 8 for each sibling that expires; an SSTable has its index
/// twice, and leaf maps; a deleted key gets a candidate for garbage collection. The check of free
/// space allows 1/2 of the old size for this.
const GROWTH_DIVISOR: u64 = 2;
/// For the WAL and the manifest of each new engine.
const SPARE_BYTES_PER_CORE: u64 = 32 << 20;
/// The record of a clean shutdown, and the files that the new view replaces.
const OBSOLETE_FILES: [&str; 3] = ["clean", view::KEYSPACES.name, view::ABANDONED_VIEW.name];

pub struct MigrationOptions<'a> {
    pub engine: &'a Options,
    /// The default N of the cluster in which the node starts; `None` for a standalone node.
    pub cluster_replicas: Option<u8>,
    /// Returns the free bytes of the directory's file system.
    pub read_free_bytes: &'a dyn Fn() -> io::Result<u64>,
    /// Called with each line of progress in the log.
    pub on_progress: &'a dyn Fn(),
}

/// Converts `dir` to today's formats if an earlier release wrote it. Returns what the conversion
/// has recorded, at this start or an earlier one. After a crash at any point it can run again.
///
/// The caller must hold `LOCK`, and calls [`DataDir::open`](super::DataDir::open) next.
pub async fn migrate<E: NodeEnv>(
    env: &E,
    dir: &Path,
    options: &MigrationOptions<'_>,
) -> Result<Option<Converted>, MigrationError> {
    if let Some(old) = OldIdentity::read(env, dir).await? {
        convert_directory(env, dir, &old, options).await?;
    }
    view::pledge_oldest_version(env, dir).await?;
    let record = dir.join(clean_shutdown::NAME);
    layout::ignore_absent(env.remove(&record).await, "remove", &record)?;
    Converted::read(env, dir).await
}

async fn convert_directory<E: NodeEnv>(
    env: &E,
    dir: &Path,
    old: &OldIdentity,
    options: &MigrationOptions<'_>,
) -> Result<(), MigrationError> {
    let OldIdentity { identity: old, context_secret } = old;
    let view = view::convert_view(env, dir, old, options.cluster_replicas).await?;
    let mut engines = Vec::new();
    let mut size = ConversionSize::default();
    for core in 0..old.cores {
        let engine = OldEngine::open(env, &layout::core_dir(dir, old.generation, core)).await?;
        engine.measure(options.engine, &mut size).await?;
        engines.push(engine);
    }
    layout::remove_other_generations(env, dir, old.generation).await?;
    check_space(dir, &size, old.cores, options)?;

    let new = Identity { generation: old.generation + 1, ..old.clone() };
    let mut progress = Progress::start(env, dir, size.read_bytes, options.on_progress);
    for (core, engine) in (0..).zip(&engines) {
        let dest = layout::core_dir(dir, new.generation, core);
        if let Err(error) = convert_engine(engine, &dest, options.engine, &mut progress).await {
            // The old release may need the space. If this fails, the next start removes the rest.
            let _ = layout::remove_other_generations(env, dir, old.generation).await;
            return Err(error.into());
        }
        progress.report_core(core, old.cores);
    }

    Converted { context_secret: *context_secret }.write(env, dir).await?;
    let written = CLUSTER_VIEW.write(env, dir, &view).await;
    written.map_err(|error| DataDirError::io("write", &dir.join(CLUSTER_VIEW.name), &error))?;
    for path in OBSOLETE_FILES.map(|name| dir.join(name)) {
        layout::ignore_absent(env.remove(&path).await, "remove", &path)?;
    }
    env.sync_dir(dir).await.map_err(|error| DataDirError::io("sync", dir, &error))?;
    new.write(env, dir).await?;
    layout::remove_other_generations(env, dir, new.generation).await?;
    progress.finish();
    Ok(())
}

fn check_space(
    dir: &Path,
    size: &ConversionSize,
    cores: u16,
    options: &MigrationOptions<'_>,
) -> Result<(), MigrationError> {
    let growth = size.written_bytes / GROWTH_DIVISOR;
    let needed = size.written_bytes + growth + u64::from(cores) * SPARE_BYTES_PER_CORE;
    let free = (options.read_free_bytes)();
    let free = free.map_err(|error| DataDirError::io("find the free space of", dir, &error))?;
    match free < needed {
        true => Err(MigrationError::Space { dir: dir.to_owned(), free, needed }),
        false => Ok(()),
    }
}

/// `dest` and its parents are durable when this returns.
async fn convert_engine<E: NodeEnv>(
    old: &OldEngine<E>,
    dest: &Path,
    options: &Options,
    progress: &mut Progress<'_, E>,
) -> coronet_lsm::Result<()> {
    old.convert(dest, options, progress).await?;
    let env = progress.env();
    index_engine(env, dest, options, &mut |keys| progress.record_indexed(keys)).await
}
