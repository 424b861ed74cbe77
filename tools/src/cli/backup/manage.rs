//! `coronet backup ls`, `verify` and `rm`, which need no cluster.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use clap::Args;
use coronet_text::{format_bytes, format_count};
use serde::Serialize;

use super::create::warn_of_missing_nodes;
use super::location::{RepositoryArgs, draw_random};
use super::{read_own_clock, run_with_progress};
use crate::cli::checkpoint::parse_name;
use crate::cli::confirm::require_consent;
use crate::cli::{print, print_json};
use crate::common::args::parse_size;
use crate::common::exit::{CliError, Exit};
use crate::common::html::Table;
use coronet_backup::catalog::{Catalog, format_time};
use coronet_backup::change_log::ChangeLog;
use coronet_backup::lock::run_locked;
use coronet_backup::reader::BackupReader;
use coronet_backup::remove::{list_survivors, remove_backups, select_old_backups, verify_survivor};
use coronet_backup::verify::verify_backup;
use coronet_backup::{BackupError, Repository, StoreFailure};

#[derive(Debug, Args)]
pub struct LsArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Print one JSON object per backup, with its nodes and keyspaces.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct SourceArgs {
    #[command(flatten)]
    pub(super) repository: RepositoryArgs,
    /// Read this backup. The default is the newest, unless it lacks a node.
    #[arg(value_parser = parse_name)]
    pub(super) name: Option<String>,
    /// Ignore the copy of this node, and with it the writes that no other node had.
    #[arg(long, value_name = "ID")]
    without_node: Vec<String>,
    /// Set the size of the cache, and of the slices in which the change log is read.
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = parse_size::<u64>)]
    memory: u64,
}

#[derive(Debug, Args)]
pub struct RmArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Remove these backups.
    #[arg(required_unless_present = "keep", conflicts_with = "keep")]
    names: Vec<String>,
    /// Remove all backups before the newest N that lack no node.
    #[arg(long, value_name = "N", value_parser = |text: &str| text.parse::<NonZeroUsize>().or(Err("use a number from 1 on")))]
    keep: Option<NonZeroUsize>,
    /// Confirm the removal of named backups after which none with all nodes remains.
    #[arg(long)]
    yes: bool,
}

impl SourceArgs {
    /// Opens a backup that has no writes after `until`, in microseconds since the Unix epoch.
    pub async fn open_reader(&self, until: Option<u64>) -> Result<BackupReader, CliError> {
        let repository = self.repository.open().await?;
        let mut catalogs = match &self.name {
            Some(name) => vec![repository.read_catalog(name).await?],
            None => {
                check_order(&repository).await?;
                repository.read_catalogs().await?
            }
        };
        catalogs.retain(|catalog| until.is_none_or(|until| catalog.ended_micros <= until));
        let mut catalog = catalogs.pop().ok_or_else(|| {
            let time = until.map(|until| format!(" before {}", format_time(until)));
            BackupError::Unknown(format!("matching backup{}", time.unwrap_or_default()))
        })?;
        if self.name.is_none() && !catalog.missing_nodes.is_empty() {
            let complete = catalogs.iter().rfind(|older| older.missing_nodes.is_empty());
            let choice = complete.map(|it| format!(", or name {}, which has all nodes", it.name));
            return Err(CliError::usage(format!(
                "backup {} may lack writes ({}): name it to use it anyway{}",
                catalog.name,
                catalog.missing_nodes.join("; "),
                choice.unwrap_or_default()
            )));
        }
        for id in &self.without_node {
            let position = catalog.nodes.iter().position(|node| node.id == *id);
            catalog
                .nodes
                .remove(position.ok_or_else(|| BackupError::Unknown(format!("node {id}")))?);
            catalog.missing_nodes.push(format!("node {id} is ignored"));
        }
        if catalog.nodes.is_empty() {
            return Err(CliError::usage("--without-node leaves no copy: name fewer nodes"));
        }
        warn_of_missing_nodes(&catalog);
        Ok(BackupReader::new(&repository, catalog, self.memory)?)
    }
}

/// Fails if the newest backup is unknown.
async fn check_order(repository: &Repository) -> Result<(), CliError> {
    let Some(backup) = repository.find_misdated_backup(read_own_clock()).await? else {
        return Ok(());
    };
    Err(CliError::usage(format!(
        "backup {} is dated {}, in the future, so the order of backups is unknown: check this \
         machine's clock, name a backup, or remove that one",
        backup.name,
        format_time(backup.started_micros),
    )))
}

#[derive(Serialize)]
struct ListedBackup {
    #[serde(flatten)]
    catalog: Catalog,
    /// For each keyspace with a change log.
    logged_until_micros: BTreeMap<String, u64>,
}

impl ListedBackup {
    async fn read(repository: &Repository, catalog: Catalog) -> Result<Self, BackupError> {
        let mut logged_until_micros = BTreeMap::new();
        for keyspace in catalog.feed_positions.keys() {
            let until = ChangeLog::open(repository, &catalog, keyspace).await?.complete_until();
            if until > 0 {
                logged_until_micros.insert(keyspace.clone(), until);
            }
        }
        Ok(ListedBackup { catalog, logged_until_micros })
    }

    fn format_row(&self) -> [String; 6] {
        let catalog = &self.catalog;
        [
            catalog.name.clone(),
            format_time(catalog.started_micros),
            format!("{} of {}", catalog.nodes.len(), catalog.count_members()),
            format_bytes(catalog.total_bytes),
            format_bytes(catalog.added_bytes),
            self.logged_until_micros.values().min().map_or("-".into(), |until| format_time(*until)),
        ]
    }
}

pub async fn run_ls(args: &LsArgs) -> Result<(), CliError> {
    let repository = args.repository.open().await?;
    let mut table = Table::new(&["name", "time", "nodes", "size", "added", "logged until"]);
    for catalog in repository.read_catalogs().await? {
        let listed = ListedBackup::read(&repository, catalog).await?;
        if args.json {
            print_json(&listed)?;
        }
        table.add_row(listed.format_row());
    }
    if args.json { Ok(()) } else { print(table.format_text().as_bytes()) }
}

pub async fn run_verify(args: &SourceArgs) -> Result<(), CliError> {
    let reader = args.open_reader(None).await?;
    let name = reader.catalog.name.clone();
    let keys = Cell::new(0);
    run_with_progress(verify_backup(reader, &keys), || {
        format!("{} read", format_count(keys.get(), "key"))
    })
    .await?;
    print(format!("backup {name} is intact: {}\n", format_count(keys.get(), "key")).as_bytes())
}

/// Returns whether no backup with all nodes remains, which needs consent.
async fn confirm_removal_of_last(repository: &Repository, args: &RmArgs) -> Result<bool, CliError> {
    let survivors = list_survivors(repository, &args.names).await?;
    if survivors.iter().any(|catalog| catalog.missing_nodes.is_empty()) {
        return Ok(false);
    }
    let loss = match survivors.is_empty() {
        true => "this removes the last backup",
        false => "this leaves only backups that lack a node",
    };
    require_consent(loss, "remove?", args.yes).map(|()| true)
}

pub async fn run_rm(args: &RmArgs) -> Result<(), CliError> {
    let repository = args.repository.open().await?;
    let can_remove_last = match args.keep {
        Some(_) => check_order(&repository).await.map(|()| false)?,
        None => confirm_removal_of_last(&repository, args).await?,
    };
    let keys = Cell::new(0);
    let has_started = Cell::new(false);
    let remove = async || {
        has_started.set(true);
        let names = match args.keep {
            Some(count) => select_old_backups(&repository.read_catalogs().await?, count.get()),
            None => args.names.clone(),
        };
        let mut survivors = list_survivors(&repository, &names).await?;
        survivors.retain(|catalog| can_remove_last || catalog.missing_nodes.is_empty());
        let is_last = can_remove_last && survivors.is_empty();
        if !names.is_empty() && !is_last {
            let newest = survivors.into_iter().next().ok_or(BackupError::NoSurvivor)?;
            verify_survivor(&repository, newest, &keys).await?;
        }
        let chunks = remove_backups(&repository, &names).await?;
        let remaining = repository.read_catalogs().await?;
        let cleanup = args.repository.remove_partial_files(&remaining);
        let summary = format!(
            "removed {} and {}\n",
            format_count(names.len(), "backup"),
            format_count(chunks, "chunk")
        );
        Ok((summary, cleanup))
    };
    let lock_and_remove = async || {
        let describe =
            || format!("{} of a remaining backup verified", format_count(keys.get(), "key"));
        let work = run_with_progress(Box::pin(remove()), describe);
        run_locked(&repository, draw_random()?, work).await
    };
    let mut result = lock_and_remove().await;
    let failure = result.as_ref().err().and_then(BackupError::store_failure);
    if failure == Some(StoreFailure::Full) && !has_started.get() {
        if !args.repository.release_reserve() {
            let text = "the repository has no space for a lock: free 1 MiB, or raise its quota";
            return Err(CliError::new(Exit::Data, text));
        }
        result = lock_and_remove().await;
        args.repository.create_reserve();
    }
    let (summary, cleanup) = result?;
    print(summary.as_bytes())?;
    cleanup
}
