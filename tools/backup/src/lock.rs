//! The lock of a repository, which prevents the removal of chunks that a running backup reuses.
//!
//! A lock is the file `locks/RANDOM`, which is empty so that it fits on a full disk. If the store
//! refuses to overwrite it, `RANDOM.1` and so on renew it; if it refuses to delete it,
//! `RANDOM.released` ends it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};
use tokio::time::timeout;

use super::clutter::is_clutter;
use super::{BackupError, Repository, Result, StoreFailure};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// A holder stops if it has not renewed its lock for 7 minutes.
const HOLD_TIMEOUT: Duration = Duration::from_secs(420);
/// Other commands ignore a lock after 10 minutes, when the holder's last requests have ended.
const LOCK_EXPIRY_SECONDS: i64 = 600;
/// Bounds each cleanup that nobody should wait for: of expired locks, and after an error.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASED_SUFFIX: &str = ".released";

/// Runs `work` unless another command holds a lock. `random` names this command's lock file.
pub async fn run_locked<T>(
    repository: &Repository,
    random: u64,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let lock = Lock {
        repository,
        path: format!("locks/{random:016x}"),
        files: RefCell::default(),
        renewed_at: Cell::new(SystemTime::now()),
    };
    lock.add_file("").await?;
    let result = lock.guard_work(work).await;
    let limit = if result.is_ok() { HOLD_TIMEOUT } else { CLEANUP_TIMEOUT };
    if !matches!(timeout(limit, lock.release()).await, Ok(Ok(()))) {
        let text = format!("cannot release {}; it expires within 10 minutes", lock.path);
        repository.store().notify(&text);
    }
    result
}

struct Lock<'a> {
    repository: &'a Repository,
    path: String,
    /// All files of this lock that may exist.
    files: RefCell<Vec<Path>>,
    renewed_at: Cell<SystemTime>,
}

impl Lock<'_> {
    async fn add_file(&self, suffix: &str) -> Result<()> {
        let path = format!("{}{suffix}", self.path);
        self.files.borrow_mut().push(path.as_str().into());
        Ok(self.repository.store().write_file(&path, Vec::new(), PutMode::Overwrite).await?)
    }

    async fn guard_work<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut renewal = pin!(self.renew_forever());
        let mut work = pin!(async {
            self.check_other_locks().await?;
            work.await
        });
        // Each step checks the wall clock, because timers stop while a machine is suspended.
        let guarded = poll_fn(|context| {
            if self.renewed_at.get().elapsed().is_ok_and(|age| age > HOLD_TIMEOUT) {
                return Poll::Ready(Err(BackupError::LockExpired));
            }
            let _ = renewal.as_mut().poll(context);
            work.as_mut().poll(context)
        });
        guarded.await
    }

    /// Each command writes its lock before it lists the others, so at least one of two concurrent
    /// commands fails. Ages are measured by the clock of the store.
    async fn check_other_locks(&self) -> Result<()> {
        let mut files = self.repository.list_files("locks").await?;
        let own = files.iter().find(|file| file.location.as_ref() == self.path);
        let now = own.ok_or(BackupError::LockExpired)?.last_modified;
        files.retain(|file| !is_clutter(&file.location) && find_lock_path(file) != self.path);
        let paths = files.iter().map(|file| file.location.as_ref());
        let released: BTreeSet<_> =
            paths.filter_map(|path| path.strip_suffix(RELEASED_SUFFIX)).collect();
        let (recent, expired): (Vec<_>, Vec<_>) = files
            .iter()
            .partition(|file| (now - file.last_modified).num_seconds() < LOCK_EXPIRY_SECONDS);
        if let Some(held) = recent.iter().find(|file| !released.contains(find_lock_path(file))) {
            return Err(BackupError::Locked(held.location.to_string()));
        }
        let expired = expired.iter().map(|file| file.location.clone()).collect();
        // Expired locks do no harm if the store retains them.
        let _ = timeout(CLEANUP_TIMEOUT, self.repository.delete_files(expired)).await;
        Ok(())
    }

    async fn renew_forever(&self) -> ! {
        let mut ticks = tokio::time::interval(RENEWAL_INTERVAL);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let started_at = SystemTime::now();
            if let Ok(Ok(())) = timeout(RENEWAL_INTERVAL, self.renew()).await {
                self.renewed_at.set(started_at);
            }
        }
    }

    async fn renew(&self) -> Result<()> {
        match self.repository.store().renew_file(&self.path, Vec::new()).await {
            Err(error) if StoreFailure::of(&error) != StoreFailure::Temporary => {
                let suffix = format!(".{}", self.files.borrow().len());
                self.add_file(&suffix).await
            }
            result => Ok(result?),
        }
    }

    async fn release(&self) -> Result<()> {
        match self.repository.delete_files(self.files.take()).await {
            Ok(()) => Ok(()),
            Err(_) => self.add_file(RELEASED_SUFFIX).await,
        }
    }
}

fn find_lock_path(file: &ObjectMeta) -> &str {
    let path = file.location.as_ref();
    path.split_once('.').map_or(path, |(lock, _)| lock)
}
