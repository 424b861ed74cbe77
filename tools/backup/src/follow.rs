//! Ships the change feeds of a cluster to the change logs of its newest backup.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError, FeedStart, Watch};
use coronet_text::format_count;
use futures_util::future::try_join_all;

use super::catalog::Catalog;
use super::change_log::{ChangeLog, LogWriter, RETRACTED};
use super::lineage::{Host, Lineage};
use super::repository::format_catalog_path;
use super::{BackupError, Repository, Result};

/// A segment ends with the batch that takes it beyond 16 MiB.
const MAX_SEGMENT_BYTES: usize = 16 << 20;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Least time between two readings of the cluster time. Healthy nodes differ by less, so a reading
/// below an earlier one is a step.
const READING_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct FeedPositions {
    /// For [`Catalog::feed_positions`].
    pub found: BTreeMap<String, String>,
    /// The keyspaces whose feeds have failed, which does not prevent a backup.
    pub failed: BTreeMap<String, ClientError>,
}

/// The current positions of all feeds. Call it before the backup.
pub async fn fetch_feed_positions(client: &Client) -> Result<FeedPositions> {
    let mut positions = FeedPositions::default();
    for keyspace in client.keyspaces().await? {
        if keyspace.settings.iter().any(|(name, value)| name == "feed" && value != "off") {
            let name = keyspace.name;
            match client.keyspace(&name).watch(b"", FeedStart::Now).await {
                Ok(watch) => {
                    drop(positions.found.insert(name, BASE64_STANDARD.encode(watch.position())))
                }
                Err(error) => drop(positions.failed.insert(name, error)),
            }
        }
    }
    Ok(positions)
}

fn to_feed_error(keyspace: &str, source: ClientError) -> BackupError {
    if source.code() == Some(ErrorCode::PositionTooOld) {
        return BackupError::FeedLost(keyspace.to_owned());
    }
    BackupError::Request { action: format!("cannot read the feed of keyspace {keyspace}"), source }
}

/// The last reading of the cluster time. It is never extrapolated: a time that the cluster has not
/// reached would make the log claim writes that it lacks.
#[derive(Default)]
struct TimeReading {
    micros: u64,
    taken_at: Option<Instant>,
}

impl TimeReading {
    async fn refresh(&mut self, client: &Client) -> std::result::Result<(), ClientError> {
        if self.taken_at.is_none_or(|at| at.elapsed() >= READING_INTERVAL) {
            self.micros = client.fetch_server_micros().await?;
            self.taken_at = Some(Instant::now());
        }
        Ok(())
    }
}

pub struct Follower<'a> {
    pub client: &'a Client,
    pub host: Option<Host>,
    pub repository: &'a Repository,
    /// Time between two segments, unless one is full earlier.
    pub interval: Duration,
    pub max_missing_nodes: u16,
    /// Receives messages for the operator.
    pub notify: &'a dyn Fn(&str),
}

impl Follower<'_> {
    /// Returns only after an error.
    pub async fn run(&self) -> Result<()> {
        loop {
            let newest = self.repository.read_stored_catalogs().await?.pop();
            let stored = newest.filter(|stored| !stored.catalog.feed_positions.is_empty());
            let stored = stored.ok_or(BackupError::NoFeed)?;
            self.fetch_lineage().await?.check_backup(&stored)?;
            let backup = stored.catalog;
            let keyspaces: Vec<_> = backup.feed_positions.keys().map(String::as_str).collect();
            (self.notify)(&format!(
                "logging {} since backup {}",
                keyspaces.join(", "),
                backup.name
            ));
            let is_replaced = Cell::new(false);
            let feeds = keyspaces.iter().map(|name| self.ship_feed(&backup, name, &is_replaced));
            let polling =
                async { self.wait_for_successor(&backup).await.map(|()| is_replaced.set(true)) };
            tokio::try_join!(try_join_all(feeds), polling)?;
        }
    }

    async fn fetch_lineage(&self) -> Result<Lineage> {
        loop {
            match self.client.cluster_view().await {
                Err(error) if error.is_retryable() => tokio::time::sleep(RETRY_BACKOFF).await,
                view => return Lineage::decode(&view?, self.host.as_ref()),
            }
        }
    }

    async fn wait_for_successor(&self, backup: &Catalog) -> Result<()> {
        let mut known = Vec::new();
        loop {
            let listed = self.repository.list_files("backups").await?;
            if listed != known {
                let newest = self.repository.read_catalogs().await?.pop();
                if newest.is_none_or(|newest| newest.started_micros != backup.started_micros) {
                    return Ok(());
                }
                known = listed;
            }
            tokio::time::sleep(self.interval).await;
        }
    }

    /// Follows the feed for one more interval once the backup `is_replaced`, so that the two logs
    /// overlap.
    async fn ship_feed(
        &self,
        backup: &Catalog,
        keyspace: &str,
        is_replaced: &Cell<bool>,
    ) -> Result<()> {
        let log = ChangeLog::open(self.repository, backup, keyspace).await?;
        let position = match log.read_position().await? {
            Some(position) => position,
            None => BASE64_STANDARD
                .decode(&backup.feed_positions[keyspace])
                .map_err(|_| BackupError::Damaged(format_catalog_path(&backup.name)))?,
        };
        let mut watch = self.client.keyspace(keyspace).watch(b"", FeedStart::At(position)).await?;
        let mut writer = log.into_writer();
        let mut time = TimeReading::default();
        loop {
            let is_last = is_replaced.get();
            let obstacle = self.fill_segment(&mut watch, &mut writer, &mut time).await;
            let is_full = writer.pending_bytes() >= MAX_SEGMENT_BYTES;
            writer = writer.write_segment(watch.position()).await?;
            if let Some(reason) = obstacle.map_err(|source| to_feed_error(keyspace, source))? {
                (self.notify)(&format!(
                    "the log of {keyspace} falls behind: {reason}; see `coronet status`"
                ));
            }
            if is_last && !is_full {
                return Ok(());
            }
        }
    }

    /// Returns what prevents the log from becoming complete, if anything.
    async fn fill_segment(
        &self,
        watch: &mut Watch,
        writer: &mut LogWriter,
        time: &mut TimeReading,
    ) -> std::result::Result<Option<String>, ClientError> {
        let started_at = Instant::now();
        loop {
            let time_error = time.refresh(self.client).await.err();
            if time_error.is_none() && time.micros < writer.complete_until {
                writer.complete_until = RETRACTED;
                return Ok(Some("the cluster time has stepped back".to_owned()));
            }
            // A node of release 0.1.0 reports its own clock, which may be ahead of the others.
            let own_time = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
            let requested_at = own_time.min(time.micros);
            let obstacle = match watch.next().await {
                Ok(batch) => {
                    batch
                        .changes
                        .iter()
                        .for_each(|change| writer.add_change(&change.key, &change.object));
                    let is_missing_nodes = batch.missing_nodes > self.max_missing_nodes;
                    if batch.is_caught_up && !is_missing_nodes {
                        writer.complete_until = writer.complete_until.max(requested_at);
                    }
                    is_missing_nodes.then(|| {
                        format!("no response from {}", format_count(batch.missing_nodes, "node"))
                    })
                }
                Err(error) if error.is_retryable() => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    Some(error.to_string())
                }
                Err(error) => return Err(error),
            };
            if started_at.elapsed() >= self.interval || writer.pending_bytes() >= MAX_SEGMENT_BYTES
            {
                return Ok(obstacle.or_else(|| time_error.map(|error| error.to_string())));
            }
        }
    }
}
