//! The lock of a repository, which prevents the removal of chunks that a running backup reuses.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use object_store::PutMode;

use super::{BackupError, Repository, Result};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// A holder stops if it has not renewed its lock for 3 minutes.
const HOLD_TIMEOUT: Duration = Duration::from_secs(180);
/// Other commands ignore a lock after 10 minutes, when the holder's last requests have ended.
const LOCK_EXPIRY_SECONDS: i64 = 600;

/// Runs `work` unless another command holds a lock. `random` names this command's lock file.
pub async fn run_locked<T>(
    repository: &Repository,
    random: u64,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let path = format!("locks/{random:016x}");
    let renewed_at = Cell::new(SystemTime::now());
    repository.write_file(&path, Vec::new(), PutMode::Overwrite).await?;
    let mut renewal = pin!(renew_lock(repository, &path, &renewed_at));
    let mut work = pin!(async {
        check_other_locks(repository, &path).await?;
        work.await
    });
    // Each step checks the wall clock, because timers stop while a machine is suspended.
    let guarded = poll_fn(|context| {
        if renewed_at.get().elapsed().is_ok_and(|age| age > HOLD_TIMEOUT) {
            return Poll::Ready(Err(BackupError::LockExpired));
        }
        let _ = renewal.as_mut().poll(context);
        work.as_mut().poll(context)
    });
    let result = guarded.await;
    // A lock that cannot be deleted expires.
    let _ = repository.delete_files(vec![path.as_str().into()]).await;
    result
}

/// Each command writes its lock before it lists the others, so at least one of two concurrent
/// commands fails. Ages are measured by the clock of the store.
async fn check_other_locks(repository: &Repository, path: &str) -> Result<()> {
    let mut locks = repository.list_files("locks").await?;
    let own = locks.iter().position(|lock| lock.location.as_ref() == path);
    let now = locks.remove(own.ok_or(BackupError::LockExpired)?).last_modified;
    match locks.iter().find(|lock| (now - lock.last_modified).num_seconds() < LOCK_EXPIRY_SECONDS) {
        Some(lock) => Err(BackupError::Locked(lock.location.to_string())),
        None => {
            repository.delete_files(locks.into_iter().map(|lock| lock.location).collect()).await
        }
    }
}

async fn renew_lock(repository: &Repository, path: &str, renewed_at: &Cell<SystemTime>) -> ! {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        let started_at = SystemTime::now();
        let renewal = repository.write_file(path, Vec::new(), PutMode::Overwrite);
        if let Ok(Ok(())) = tokio::time::timeout(RENEWAL_INTERVAL, renewal).await {
            renewed_at.set(started_at);
        }
    }
}
