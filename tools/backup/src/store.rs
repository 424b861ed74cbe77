//! Requests to a directory or bucket, repeated through outages, lost replies and slow links.
//!
//! The retries of `object_store` do not suffice: they are silent, have a fixed timeout, and leave
//! out a conditional PUT without a reply and a listing that breaks off.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use coronet_probe::{Bug, seeded};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{
    Error, ListResult, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload, Result,
};

use super::store_failure::{StoreFailure, describe_error, wrap_error};

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(900);
/// The limit of one DeleteObjects request.
const MAX_DELETIONS: usize = 1000;

#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// A request is repeated for this long after its first failure.
    pub retry_timeout: Duration,
    /// The least time for one attempt. It doubles with each attempt that exceeds it.
    pub request_timeout: Duration,
    /// Receives the error of each attempt that is repeated.
    pub report_retry: fn(&str),
    /// Receives other messages for the operator.
    pub notify: fn(&str),
}

impl RetryPolicy {
    pub fn new(retry_timeout: Duration) -> Self {
        let request_timeout = Duration::from_secs(30);
        RetryPolicy { retry_timeout, request_timeout, report_retry: |_| {}, notify: |_| {} }
    }
}

pub(super) struct Store {
    inner: Arc<dyn ObjectStore>,
    /// Without a policy each request is sent once, and needs no timer.
    policy: Option<RetryPolicy>,
    /// Duration of the slowest recent request; each faster one lowers it by 1/16.
    slowest_millis: AtomicU64,
}

impl Store {
    pub fn new(inner: &Arc<dyn ObjectStore>, policy: Option<RetryPolicy>) -> Arc<Self> {
        Arc::new(Store { inner: Arc::clone(inner), policy, slowest_millis: AtomicU64::new(0) })
    }

    pub fn notify(&self, text: &str) {
        self.policy.inspect(|policy| (policy.notify)(text));
    }

    pub async fn read_file(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let path = &Path::from(path);
        let read = || async move { self.inner.get(path).await?.bytes().await };
        match self.retry(|timeout| self.limit_time(timeout, read())).await {
            Err(Error::NotFound { .. }) => Ok(None),
            bytes => Ok(Some(bytes?.into())),
        }
    }

    /// Succeeds if the file has these bytes afterwards: the store may refuse an attempt because it
    /// has stored an earlier one, whose reply was lost.
    pub async fn write_file(&self, path: &str, bytes: Vec<u8>, mode: PutMode) -> Result<()> {
        let payload = PutPayload::from(bytes);
        let error = match self.put(path, &payload, mode).await {
            Err(error @ (Error::AlreadyExists { .. } | Error::PermissionDenied { .. })) => error,
            result => return result,
        };
        match self.read_file(path).await {
            Ok(Some(stored)) if stored.iter().eq(payload.iter().flatten()) => Ok(()),
            Err(unread) if StoreFailure::of(&unread) == StoreFailure::Temporary => Err(unread),
            _ => Err(error),
        }
    }

    /// Writes a file again. Succeeds only if that renews its time of modification.
    pub async fn renew_file(&self, path: &str, bytes: Vec<u8>) -> Result<()> {
        self.put(path, &bytes.into(), PutMode::Overwrite).await
    }

    /// Repeats an idempotent request that `object_store` lacks.
    pub async fn send<T, F>(&self, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        self.retry(|timeout| with_timeout(timeout, request())).await
    }

    async fn put(&self, path: &str, payload: &PutPayload, mode: PutMode) -> Result<()> {
        let path = &Path::from(path);
        let put = || self.inner.put_opts(path, payload.clone(), mode.clone().into());
        self.retry(|timeout| self.limit_time(timeout, put())).await.map(drop)
    }

    /// The first `limit` values that `select` returns for the files below `dir`, in any order.
    pub async fn list_files<T>(
        &self,
        dir: &Path,
        limit: usize,
        select: fn(ObjectMeta) -> Option<T>,
    ) -> Result<Vec<T>> {
        let list = |timeout| async move {
            let mut files = self.inner.list(Some(dir));
            let mut selected = Vec::new();
            while selected.len() < limit
                && let Some(file) = with_timeout(timeout, files.try_next()).await?
            {
                // The consoles of S3 store an object for each folder.
                if file.location != *dir {
                    selected.extend(select(file));
                }
            }
            Ok(selected)
        };
        self.retry(list).await
    }

    pub async fn list_top_level(&self) -> Result<ListResult> {
        self.retry(|timeout| with_timeout(timeout, self.inner.list_with_delimiter(None))).await
    }

    /// Skips files that do not exist.
    pub async fn delete_files(&self, paths: &[Path]) -> Result<()> {
        for batch in paths.chunks(MAX_DELETIONS) {
            self.retry(|timeout| self.delete_batch(batch.to_vec(), timeout)).await?;
        }
        Ok(())
    }

    async fn delete_batch(&self, paths: Vec<Path>, timeout: Option<Duration>) -> Result<()> {
        let mut deletions = self.inner.delete_stream(stream::iter(paths).map(Ok).boxed());
        loop {
            match with_timeout(timeout, deletions.try_next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => {}
                // A 404 of a bucket concerns the whole request.
                Err(Error::NotFound { source, .. }) if source.is::<io::Error>() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// `attempt` receives the time that it may wait for a reply.
    async fn retry<T, F>(&self, attempt: impl Fn(Option<Duration>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let Some(policy) = &self.policy else { return attempt(None).await };
        let slowest = Duration::from_millis(self.slowest_millis.load(Relaxed));
        let mut timeout = policy.request_timeout.max(MAX_REQUEST_TIMEOUT.min(slowest * 4));
        let mut backoff = MIN_BACKOFF;
        let mut failed_at = None;
        loop {
            let started_at = Instant::now();
            let error = match attempt(Some(timeout)).await {
                Err(error) if StoreFailure::of(&error) == StoreFailure::Temporary => error,
                result => return result,
            };
            let outage = failed_at.get_or_insert_with(Instant::now).elapsed();
            if outage >= policy.retry_timeout || seeded(Bug::OutageEndsBackup) {
                return Err(error);
            }
            (policy.report_retry)(&format!("the repository fails: {}", describe_error(&error)));
            if started_at.elapsed() >= timeout {
                timeout = MAX_REQUEST_TIMEOUT.min(timeout * 2);
            }
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Records the duration of a transfer, so that later ones on a slow link get enough time.
    async fn limit_time<T>(
        &self,
        timeout: Option<Duration>,
        transfer: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let started_at = Instant::now();
        let value = with_timeout(timeout, transfer).await?;
        let earlier = self.slowest_millis.load(Relaxed) * 15 / 16;
        self.slowest_millis.store(earlier.max(started_at.elapsed().as_millis() as u64), Relaxed);
        Ok(value)
    }
}

async fn with_timeout<T>(
    timeout: Option<Duration>,
    request: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(timeout) = timeout else { return request.await };
    tokio::time::timeout(timeout, request).await.map_err(|_| {
        wrap_error(io::Error::new(ErrorKind::TimedOut, format!("no reply in {timeout:.0?}")))
    })?
}
