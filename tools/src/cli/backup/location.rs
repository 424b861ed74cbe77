//! The arguments that name a repository.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anstream::eprintln;
use clap::Args;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

use super::bucket::open_bucket;
use super::report_retry;
use super::reserve::{create_reserve, release_reserve};
use crate::common::args::{parse_duration, parse_location};
use crate::common::exit::CliError;
use coronet_backup::catalog::Catalog;
use coronet_backup::change_log::format_log_dir;
use coronet_backup::{BackupError, Location, ObjectLock, Repository, RetryPolicy};

pub const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub struct RepositoryArgs {
    /// Use this directory, or s3://BUCKET/PREFIX with the AWS_* variables of the environment.
    #[arg(value_parser = parse_location)]
    repository: String,
    /// Encrypt and decrypt with this file of at least 32 random bytes.
    #[arg(long, value_name = "FILE", env = "CORONET_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// Repeat a request that fails temporarily for this long, as in 30s or 1h. The default is 5m,
    /// and no limit for `follow`.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    retry_for: Option<Duration>,
}

impl RepositoryArgs {
    pub async fn open(&self) -> Result<Repository, CliError> {
        let policy = build_policy(self.retry_timeout());
        Ok(Repository::open_with(&self.resolve_location().await?.0, policy).await?)
    }

    /// For a command that runs until it is stopped.
    pub async fn open_for_service(&self) -> Result<Repository, CliError> {
        let policy = build_policy(self.retry_for.unwrap_or(Duration::MAX));
        Ok(Repository::open_with(&self.resolve_location().await?.0, policy).await?)
    }

    pub fn retry_timeout(&self) -> Duration {
        self.retry_for.unwrap_or(DEFAULT_RETRY_TIMEOUT)
    }

    /// `None` for a bucket.
    fn directory(&self) -> Option<&Path> {
        (!self.repository.contains("://")).then(|| Path::new(&self.repository))
    }

    /// Ignores errors: a backup works without the reserve, and reports a full disk itself.
    pub fn create_reserve(&self) {
        let _ = self.directory().map(create_reserve);
    }

    /// Returns whether there was one.
    pub fn release_reserve(&self) -> bool {
        self.directory().is_some_and(|root| release_reserve(root).is_ok())
    }

    pub async fn open_or_create(&self) -> Result<(Repository, Option<ObjectLock>), CliError> {
        if let Some(root) = self.directory() {
            // A repository has all data of the cluster, so other users get no access.
            let mut builder = std::fs::DirBuilder::new();
            std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
            let created = builder.recursive(true).create(root);
            created.map_err(|error| CliError::local(&self.repository, &error))?;
        }
        let (location, object_lock) = self.resolve_location().await?;
        let policy = build_policy(self.retry_timeout());
        Ok((Repository::open_or_create_with(&location, draw_random()?, policy).await?, object_lock))
    }

    /// Removes what killed commands have left in a directory: the store neither lists nor deletes
    /// files that are partly written. The caller holds the lock. A follower does not, so the logs
    /// of remaining backups stay as they are.
    pub fn remove_partial_files(&self, remaining: &[Catalog]) -> Result<(), CliError> {
        let Some(root) = self.directory() else { return Ok(()) };
        let logs: Vec<_> = remaining.iter().map(|it| root.join(format_log_dir(it))).collect();
        for part in ["chunks", "logs"].map(|part| root.join(part)) {
            if let Err(error) = remove_partial_files(&part, &logs)
                && error.kind() != io::ErrorKind::NotFound
            {
                let what = format!("partly written files stay in {}", part.display());
                return Err(CliError::local(what, &error));
            }
        }
        Ok(())
    }

    async fn resolve_location(&self) -> Result<(Location, Option<ObjectLock>), CliError> {
        let name = self.repository.clone();
        let (store, object_lock) = match name.split_once("://") {
            None => (open_directory(&name)?, None),
            Some(("s3", rest)) => open_bucket(rest).await?,
            Some((scheme, _)) => {
                let text = format!("{scheme}:// is not supported: use s3:// or a directory");
                return Err(CliError::usage(text));
            }
        };
        let secret = self.key_file.as_ref().map(|path| {
            std::fs::read(path).map_err(|error| CliError::local(path.display(), &error))
        });
        Ok((Location { name, store, secret: secret.transpose()? }, object_lock))
    }
}

/// The name of a partial file ends with `#` and a number. Also removes the directories that this
/// leaves empty.
fn remove_partial_files(dir: &Path, spared: &[PathBuf]) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();
        let suffix = name.to_str().and_then(|name| name.rsplit_once('#'));
        if entry.file_type()?.is_dir() {
            if !spared.contains(&path) {
                remove_partial_files(&path, spared)?;
                if fs::read_dir(&path)?.next().is_none() {
                    fs::remove_dir(&path)?;
                }
            }
        } else if suffix.is_some_and(|(_, number)| number.parse::<u64>().is_ok()) {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn open_directory(path: &str) -> Result<Arc<dyn ObjectStore>, CliError> {
    std::fs::read_dir(path).map_err(|error| CliError::local(path, &error))?;
    let store = LocalFileSystem::new_with_prefix(path).map_err(BackupError::from)?;
    Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
}

fn build_policy(retry_timeout: Duration) -> RetryPolicy {
    let mut policy = RetryPolicy::new(retry_timeout);
    policy.report_retry = report_retry;
    policy.notify = |text| eprintln!("{text}");
    policy
}

pub fn draw_random() -> Result<u64, BackupError> {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
