//! `coronet backup` and `coronet restore`: arguments, connections and output.
//!
//! The logic is in [`coronet_backup`]. Long commands print their progress every 5 s, and release the
//! lock and the checkpoints after Ctrl-C.

mod bucket;
mod create;
mod definitions;
mod follow;
mod location;
mod manage;
mod reserve;
pub mod restore;
mod selection;
mod transport;
mod window;

use std::cell::Cell;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anstream::eprintln;
use clap::Subcommand;

use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;
use coronet_backup::{BackupError, Host, StoreFailure};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_REPORT_INTERVAL: Duration = Duration::from_secs(30);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Copy every write that the cluster has acknowledged. Exits with code 5 if a node is down, with
    /// code 8 if it finds a damaged file.
    Create(create::CreateArgs),
    /// Append the change feeds to the newest backup until stopped, for `restore --until`.
    Follow(follow::FollowArgs),
    /// List the backups, oldest first.
    #[command(visible_alias = "list")]
    Ls(manage::LsArgs),
    /// Read a whole backup. Exits with code 8 if anything is damaged or missing.
    Verify(manage::SourceArgs),
    /// Remove backups, and the data that no other backup uses. Exits with code 8 and removes
    /// nothing unless the newest remaining backup can be restored.
    #[command(visible_aliases = ["remove", "delete"])]
    Rm(manage::RmArgs),
}

pub async fn run(addr: &str, command: &BackupCommand) -> Result<Exit, CliError> {
    match command {
        BackupCommand::Create(args) => create::run(addr, args).await?,
        BackupCommand::Follow(args) => follow::run(addr, args).await?,
        BackupCommand::Ls(args) => manage::run_ls(args).await?,
        BackupCommand::Verify(args) => manage::run_verify(args).await?,
        BackupCommand::Rm(args) => manage::run_rm(args).await?,
    }
    Ok(Exit::Ok)
}

/// Runs `work` until it ends or a signal arrives. Call it once per process.
async fn run_with_progress<T>(
    work: impl Future<Output = Result<T, BackupError>>,
    describe: impl Fn() -> String,
) -> Result<T, BackupError> {
    interrupt::defer_signals();
    let reporting = async {
        let mut printed_at = Instant::now();
        while !interrupt::is_requested() {
            tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
            if printed_at.elapsed() >= PROGRESS_INTERVAL {
                eprintln!("{}", describe());
                printed_at = Instant::now();
            }
        }
    };
    tokio::select! {
        result = work => result,
        () = reporting => Err(BackupError::Interrupted),
    }
}

/// Prints at most one line in 30 s, however many requests fail.
fn report_retry(error: &str) {
    thread_local!(static PRINTED_AT: Cell<Option<Instant>> = const { Cell::new(None) });
    if PRINTED_AT.get().is_none_or(|at| at.elapsed() >= RETRY_REPORT_INTERVAL) {
        PRINTED_AT.set(Some(Instant::now()));
        eprintln!("{error}; trying again, see --retry-for");
    }
}

/// Microseconds since the Unix epoch, by the clock of this machine.
fn read_own_clock() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

fn find_host(addr: &str) -> Option<Host> {
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(Host::new(addr, machine.trim()))
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> CliError {
        let exit = match &error {
            BackupError::Cluster(source) => return source.clone().into(),
            BackupError::Request { source, .. } => CliError::from(source.clone()).exit,
            BackupError::NotEmpty(_)
            | BackupError::ShortKey(_)
            | BackupError::NotEncrypted
            | BackupError::NoFeed
            | BackupError::Unknown(_)
            | BackupError::OtherCluster(_)
            | BackupError::Moved { .. }
            | BackupError::Exists(_) => Exit::Usage,
            BackupError::WrongKey => Exit::Denied,
            BackupError::Locked(_)
            | BackupError::LockExpired
            | BackupError::NodesMissing { .. }
            | BackupError::Unsettled(_) => Exit::Unavailable,
            BackupError::Store(source) | BackupError::NotRetained(source) => {
                match StoreFailure::of(source) {
                    StoreFailure::Temporary => Exit::Unavailable,
                    StoreFailure::InDoubt => Exit::InDoubt,
                    StoreFailure::Denied => Exit::Denied,
                    _ => Exit::Data,
                }
            }
            BackupError::NoRepository(_)
            | BackupError::Format(_)
            | BackupError::Missing(_)
            | BackupError::Damaged(_)
            | BackupError::DamagedCopy { .. }
            | BackupError::DamagedNode { .. }
            | BackupError::NoCheckpoint { .. }
            | BackupError::DamagedSurvivor { .. }
            | BackupError::NoSurvivor
            | BackupError::Object(_)
            | BackupError::Unreadable { .. }
            | BackupError::NoLog(_)
            | BackupError::FeedLost(_)
            | BackupError::LogEnds { .. } => Exit::Data,
            BackupError::Crypto(_) => Exit::Failed,
            BackupError::Interrupted => Exit::Interrupted,
        };
        CliError::new(exit, error.to_string())
    }
}
