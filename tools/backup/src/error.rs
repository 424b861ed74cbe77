//! Errors of backups and restores.

use std::cmp::Ordering;

use coronet_net::client::ClientError;
use coronet_net::codec::DecodeError;
use thiserror::Error;

use super::engine_check::FileDamage;
use super::repository::{FORMAT_VERSION, HEADER_PATH};
use super::store_failure::{StoreFailure, describe_error, suggest_fix};

pub type Result<T> = std::result::Result<T, BackupError>;

#[derive(Debug, Error)]
pub enum BackupError {
    #[error("cannot use the repository: {}; {}", describe_error(.0), suggest_fix(.0))]
    Store(#[from] object_store::Error),
    #[error("{0} is not a repository: check the location, or create a backup there")]
    NoRepository(String),
    #[error("{0} has other files and is not a repository: use an empty directory or prefix")]
    NotEmpty(String),
    /// Another release wrote the repository or, if the format is today's, one of its files.
    #[error("the repository has {}", describe_format(*.0))]
    Format(u32),
    #[error("the key file has {0} bytes, the minimum is 32: use `head -c 32 /dev/urandom`")]
    ShortKey(usize),
    #[error(
        "the repository is encrypted: pass the --key-file with which it was created, byte for byte"
    )]
    WrongKey,
    #[error("the repository is not encrypted: omit --key-file, or use a new location")]
    NotEncrypted,
    #[error("the cryptographic library failed: report this bug")]
    Crypto(#[from] aws_lc_rs::error::Unspecified),
    #[error("{0} is missing in the repository: create a new backup")]
    Missing(String),
    #[error("{path} is damaged: {advice}", path = .0, advice = advise_on_damage(.0))]
    Damaged(String),
    #[error("cannot read the copy of node {node}: {reason}; to skip it, use --without-node")]
    DamagedCopy { node: String, reason: String },
    #[error(
        "no backup is created: {} of core {core} on node {address} is damaged: {}; {}",
        .damage.file,
        .damage.what,
        advise_on_node_damage(.address, .damage)
    )]
    DamagedNode { address: String, core: u16, damage: FileDamage },
    #[error(
        "cannot create a checkpoint on {address}: {text}; check that node's disk and log (see \
         docs/operating/DAMAGE.md), then repeat the backup"
    )]
    NoCheckpoint { address: String, text: String },
    #[error(
        "nothing is removed, because backup {name}, the newest that would remain, cannot be \
         restored; create a new backup first, or remove this one: {reason}"
    )]
    DamagedSurvivor { name: String, reason: String },
    #[error("nothing is removed, because no backup with all nodes would remain: create one first")]
    NoSurvivor,
    #[error(
        "no backup is created, because Object Lock may release the chunks that it shares too \
         early: {}; allow s3:GetObjectRetention and s3:PutObjectRetention, or upload all chunks \
         again with --full",
        describe_error(.0)
    )]
    NotRetained(object_store::Error),
    #[error("the backup has an object that cannot be read: {0}; restore another backup")]
    Object(#[from] coronet_ring::ObjectError),
    #[error("keyspace {0} has no change log: pass --until latest, or select others with --only")]
    NoLog(String),
    #[error("the change log of keyspace {keyspace} ends at {end}: choose an earlier time")]
    LogEnds { keyspace: String, end: String },
    #[error(
        "no keyspace had a feed at the newest backup: use `coronet keyspace set NAME --feed \
         SIZE`, then create a backup"
    )]
    NoFeed,
    #[error(
        "the feed of keyspace {0} no longer has the next changes: enlarge it, create a backup, and \
         follow again"
    )]
    FeedLost(String),
    #[error("there is no {0}: see `coronet backup ls --json`")]
    Unknown(String),
    #[error(
        "backup {0} is of another cluster: check --addr, or begin with `coronet backup create \
         --new-cluster`"
    )]
    OtherCluster(String),
    #[error(
        "backup {backup} is of a node at {old}, which is at {new} here, so this may be a copy: \
         give a copy its own repository; if the original has moved, run `coronet backup create \
         --new-cluster` once"
    )]
    Moved { backup: String, old: String, new: String },
    #[error("backup {name} has lost {path}, so nothing is deleted: remove that backup, too")]
    Unreadable { name: String, path: String },
    #[error("backup {0} exists: choose another name")]
    Exists(String),
    #[error(
        "another command is changing the repository: wait; if it was killed, wait 10 minutes or \
         delete {0}"
    )]
    Locked(String),
    #[error("the lock could not be renewed for 7 minutes: repeat the command, which cleans up")]
    LockExpired,
    #[error(
        "{reasons}; repeat the backup when all nodes serve, or pass --allow-missing {count} to \
         give up the writes that no other node has; `coronet cluster commit --remove NODE` removes \
         a node that is gone for good"
    )]
    NodesMissing { count: usize, reasons: String },
    #[error("the checkpoints are inconsistent, because {0}: repeat the backup later")]
    Unsettled(String),
    #[error("{0}")]
    Cluster(#[from] ClientError),
    #[error("{action}: {source}")]
    Request { action: String, source: ClientError },
    #[error("interrupted: repeat the command, which skips what is done")]
    Interrupted,
}

impl BackupError {
    /// A file has a valid seal, so it is as its writer left it, but cannot be decoded.
    pub(super) const NEWER_FILE: Self = BackupError::Format(FORMAT_VERSION);

    /// `None` unless a request to the directory or bucket has failed.
    pub fn store_failure(&self) -> Option<StoreFailure> {
        match self {
            BackupError::Store(error) => Some(StoreFailure::of(error)),
            _ => None,
        }
    }

    /// Whether the store is out of reach, which says nothing about the files in it.
    pub(super) fn is_access_failure(&self) -> bool {
        matches!(self.store_failure(), Some(StoreFailure::Temporary | StoreFailure::Denied))
    }
}

fn describe_format(found: u32) -> String {
    let formats = format!("format {found}, this release reads format {FORMAT_VERSION}");
    let newer = "a newer release wrote it: upgrade coronet";
    match found.cmp(&FORMAT_VERSION) {
        Ordering::Less => format!("{formats}; an older build wrote it: restore with that build"),
        Ordering::Equal => format!("an intact file that this release cannot decode; {newer}"),
        Ordering::Greater => format!("{formats}; {newer}"),
    }
}

fn advise_on_damage(path: &str) -> &'static str {
    match path {
        HEADER_PATH => "restore it from a copy, because the repository's keys depend on its id",
        _ if path.starts_with("chunks/") => "a new backup replaces it if a node still has the file",
        _ => "delete it from the repository, then create a new backup",
    }
}

fn advise_on_node_damage(address: &str, damage: &FileDamage) -> String {
    let repair = match damage.is_in_immutable_file() {
        true => format!(
            "run `coronet --addr {address} scrub --now --wait`, which lets the other replicas \
             rebuild the keys, and repeat the backup"
        ),
        false => "the node may not start again, so replace its disk; first save keys that have no \
                  other replica with `coronet export`"
            .to_owned(),
    };
    format!("{repair} (see docs/operating/DAMAGE.md); in a cluster, --allow-missing skips the node")
}

impl From<DecodeError> for BackupError {
    fn from(error: DecodeError) -> Self {
        BackupError::Cluster(error.into())
    }
}
