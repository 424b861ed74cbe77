//! Changes the number of data cores.

use std::path::{Path, PathBuf};

use coronet_lsm::env::Env;
use coronet_lsm::reshard::link_with_groups;
use coronet_lsm::{Engine, Error, ScanRange};
use coronet_ring::leaves::TRANSIENT_GROUPS;
use coronet_ring::{CoreId, PartitionMap};

use super::{DataDirError, DataDirOptions, Identity, layout};

/// Startup fails after quarantining damage in 16 SSTables; the next start continues with the rest.
const MAX_DAMAGED_TABLES: usize = 16;

/// Links the SSTables into a new generation of engines and switches to it by replacing the
/// identity.
pub(super) async fn change_cores<E: Env>(
    env: &E,
    dir: &Path,
    old: &Identity,
    options: &DataDirOptions,
) -> Result<Identity, DataDirError> {
    let before = PartitionMap::new(old.partitions, old.cores)?;
    let after = PartitionMap::new(old.partitions, options.cores)?;
    let identity = Identity { cores: options.cores, generation: old.generation + 1, ..old.clone() };
    for core in 0..old.cores {
        flush_engine(env, &layout::core_dir(dir, old.generation, core), options).await?;
    }
    for core in 0..options.cores {
        let range = after.range_of(CoreId(core));
        let first = before.core_of(coronet_ring::PartitionId(range.start)).0;
        let last = before.core_of(coronet_ring::PartitionId(range.end - 1)).0;
        let sources: Vec<PathBuf> =
            (first..=last).map(|core| layout::core_dir(dir, old.generation, core)).collect();
        let keys = ScanRange {
            start: range.start.to_be_bytes().to_vec(),
            end: Some(range.end.to_be_bytes().to_vec()),
        };
        let into = layout::core_dir(dir, identity.generation, core);
        let mut failures = 0;
        let to_partition = |group| group & !TRANSIENT_GROUPS;
        while let Err(error) =
            link_with_groups(env, &sources, &into, (&keys, to_partition), &options.engine).await
        {
            failures += 1;
            if failures > MAX_DAMAGED_TABLES {
                return Err(error.into());
            }
            quarantine_damage(env, &sources, error, options).await?;
        }
    }
    for path in [&layout::generation_dir(dir, identity.generation), dir] {
        env.sync_dir(path).await.map_err(|error| DataDirError::io("sync", path, &error))?;
    }
    identity.write(env, dir).await?;
    layout::remove_other_generations(env, dir, identity.generation).await?;
    Ok(identity)
}

/// The old engines flush their memtables, and each new one begins a WAL.
pub(super) fn explain_failure(
    error: DataDirError,
    old: &Identity,
    options: &DataDirOptions,
) -> DataDirError {
    let (from, to, engine) = (old.cores, options.cores, &options.engine);
    let unflushed = (engine.memtable_bytes * (1 + engine.max_immutable_memtables)) as u64;
    let needed_bytes = u64::from(from) * unflushed + u64::from(to) * 2 * engine.wal_segment_bytes;
    if error.is_disk_full() {
        DataDirError::NoRoomForCores { from, to, needed_bytes }
    } else {
        error
    }
}

/// Moves everything from the WAL into SSTables, which can be linked.
async fn flush_engine<E: Env>(
    env: &E,
    path: &Path,
    options: &DataDirOptions,
) -> Result<(), DataDirError> {
    let engine = Engine::open(env.clone(), path, options.engine.clone()).await?;
    // No other node has confirmed the clock yet.
    engine.keep_expired_for(std::time::Duration::MAX);
    let flushed = engine.flush().await;
    let closed = engine.close().await;
    flushed.and(closed).map_err(DataDirError::from)
}

/// Quarantines the damaged block that `error` reports, so that linking skips it. Returns any other
/// error.
async fn quarantine_damage<E: Env>(
    env: &E,
    sources: &[PathBuf],
    error: Error,
    options: &DataDirOptions,
) -> Result<(), Error> {
    let Error::Corruption { path, .. } = &error else { return Err(error) };
    let Some(source) = sources.iter().find(|dir| path.starts_with(dir)) else { return Err(error) };
    let engine = Engine::open(env.clone(), source, options.engine.clone()).await?;
    // No other node has confirmed the clock yet.
    engine.keep_expired_for(std::time::Duration::MAX);
    let quarantined = engine.quarantine_damage(error).await;
    quarantined.and(engine.close().await)
}
