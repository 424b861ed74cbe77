//! Restores a backup: reads it while many keys are being written.

use std::cell::{Cell, OnceCell};

use coronet_ring::{ObjectRef, select_visible};
use coronet_text::escape_bytes;
use futures_util::future::try_join;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc};

use super::rate_limit::RateLimit;
use super::reader::{BackupObject, BackupReader};
pub use super::restore_clock::RestoreClock;
use super::restore_key::{KeyOutcome, KeyRestore, RestoredValue};
use super::transport::retry_request;
use super::{BackupError, Result, Transport};

/// Keys in flight have at most 32 MiB together, unless there is only one.
const MAX_PENDING_BYTES: usize = 32 << 20;
const MAX_PENDING_KEYS: usize = 256;

#[derive(Default)]
pub struct RestoreOptions {
    /// A random number, from which the restored values get their actors.
    pub run_id: u64,
    /// Restores only the keys with this prefix.
    pub prefix: Vec<u8>,
    /// The keyspace that receives all keys, in place of their own.
    pub into: Option<String>,
    /// Supersedes other values in the target.
    pub overwrite: bool,
    /// 0 means no limit.
    pub bytes_per_second: u64,
}

/// Key counts, updated while the restore runs.
#[derive(Debug, Default, Serialize)]
pub struct RestoreProgress {
    pub restored: Cell<u64>,
    /// The target had the values of the backup.
    pub equal: Cell<u64>,
    /// The target has other values.
    pub kept: Cell<u64>,
    /// Skipped, because key or value exceeds the target's limits.
    pub too_large: Cell<u64>,
    #[serde(skip)]
    pub first_too_large: OnceCell<Vec<u8>>,
}

impl RestoreProgress {
    /// The keys of the backup that were selected, whatever became of them.
    pub fn count_keys(&self) -> u64 {
        self.restored.get() + self.equal.get() + self.kept.get() + self.too_large.get()
    }
}

/// Whether a key with this prefix has a value at `now`, in milliseconds since the Unix epoch.
pub async fn has_live_key(reader: &BackupReader, prefix: &[u8], now: u64) -> Result<bool> {
    let search = reader.visit_objects(async |found| {
        let conflicts = reader.catalog.keyspaces[found.keyspace].conflicts();
        let object = ObjectRef::decode(&found.object)?;
        let is_live = select_visible(&object, conflicts, now).next().is_some();
        // Only an error ends a visit early.
        if is_live && found.key.starts_with(prefix) {
            Err(BackupError::Interrupted)
        } else {
            Ok(())
        }
    });
    match search.await {
        Err(BackupError::Interrupted) => Ok(true),
        searched => searched.map(|()| false),
    }
}

/// The keyspaces must exist in the target ([`keyspaces`](super::keyspaces)).
pub async fn restore_objects(
    transport: &impl Transport,
    reader: &BackupReader,
    options: &RestoreOptions,
    progress: &RestoreProgress,
) -> Result<()> {
    restore_with_clock(transport, reader, options, progress, None).await
}

/// Like [`restore_objects`]; `clock` advances the timestamps that consumers of a feed may see.
pub async fn restore_with_clock(
    transport: &impl Transport,
    reader: &BackupReader,
    options: &RestoreOptions,
    progress: &RestoreProgress,
    clock: Option<&RestoreClock>,
) -> Result<()> {
    let write = async |found: BackupObject<'_>| {
        let counter = match restore_object(transport, reader, options, &found, clock).await? {
            None => return Ok(()),
            Some(KeyOutcome::Restored) => &progress.restored,
            Some(KeyOutcome::Equal) => &progress.equal,
            Some(KeyOutcome::Kept) => &progress.kept,
            Some(KeyOutcome::TooLarge) => {
                progress.first_too_large.get_or_init(|| found.key);
                &progress.too_large
            }
        };
        counter.update(|count| count + 1);
        Ok(())
    };
    write_objects(transport, reader, options, write).await
}

/// Calls `write` for many objects at a time, within the prefix and the rate of `options`.
pub async fn write_objects<'a, E: From<BackupError>>(
    transport: &impl Transport,
    reader: &'a BackupReader,
    options: &RestoreOptions,
    write: impl AsyncFn(BackupObject<'a>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let write = &write;
    let budget = Semaphore::new(MAX_PENDING_BYTES);
    let budget = &budget;
    let rate_limit = RateLimit::new(options.bytes_per_second);
    let (sender, mut receiver) = mpsc::channel(MAX_PENDING_KEYS);
    let reading = reader.visit_objects(async move |found| {
        if !found.key.starts_with(&options.prefix) {
            return Ok(());
        }
        let bytes = found.key.len() + found.object.len();
        if let Some(delay) = rate_limit.reserve_bytes(bytes, transport.now()) {
            transport.sleep(delay).await;
        }
        let permit = budget.acquire_many(bytes.min(MAX_PENDING_BYTES) as u32).await;
        sender.send((found, permit)).await.map_err(|_| BackupError::Interrupted)
    });
    let received = stream::poll_fn(|context| receiver.poll_recv(context)).map(Ok);
    let writing =
        received.try_for_each_concurrent(MAX_PENDING_KEYS, |(found, permit)| async move {
            write(found).await?;
            drop(permit);
            Ok(())
        });
    try_join(reading.err_into(), writing).await.map(drop)
}

/// `None` if the object is deleted or has expired.
async fn restore_object(
    transport: &impl Transport,
    reader: &BackupReader,
    options: &RestoreOptions,
    found: &BackupObject<'_>,
    clock: Option<&RestoreClock>,
) -> Result<Option<KeyOutcome>> {
    let now = transport.wall_micros() / 1000;
    let limits = transport.limits();
    let value = RestoredValue::prepare(
        &found.object,
        &reader.catalog.keyspaces[found.keyspace],
        now,
        limits.max_value as usize,
        options.run_id,
    )?;
    let Some(value) = value else { return Ok(None) };
    if value.is_too_large(&found.key, &limits) {
        return Ok(Some(KeyOutcome::TooLarge));
    }
    let keyspace = options.into.as_deref().unwrap_or(found.keyspace);
    let clock = clock.filter(|clock| clock.is_watched(keyspace));
    let restore =
        KeyRestore { keyspace, key: &found.key, value, overwrite: options.overwrite, clock };
    let outcome = retry_request(transport, async || restore.run(transport).await).await;
    outcome.map(Some).map_err(|source| {
        let action = format!("cannot restore \"{}\" in {keyspace}", escape_bytes(&found.key));
        BackupError::Request { action, source }
    })
}
