//! Why the lab or a trace command cannot continue.

use std::io;
use std::path::{Path, PathBuf};

use coronet_net::client::ClientError;

use crate::bench::workload::WorkloadError;
use crate::common::exit::{CliError, Exit};

#[derive(Debug, thiserror::Error)]
pub enum LabError {
    #[error("{path}: {source}; check the path, its permissions and free space")]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is unusable: {reason}")]
    Unusable { path: PathBuf, reason: String },
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    #[error("--strategy: {0}")]
    Strategy(String),
    #[error("{what} is {value}: use at most {max}")]
    TooLarge { what: &'static str, value: u64, max: u64 },
    #[error("{0} is missing: build it with `cargo build --release`")]
    NoServer(PathBuf),
    #[error("the lab's node did not start (--port and --out choose its ports and disk): {0}")]
    NodeFailed(String),
    #[error("another lab runs in {0}: wait for it, or choose another --out")]
    Locked(PathBuf),
    #[error("{path} has results of another {what}: remove it, or choose another --out")]
    OtherResults { path: PathBuf, what: &'static str },
    #[error(
        "the lab has not finished, or gave no advice: run `coronet lab` with the same --out first"
    )]
    NoRuns,
    #[error(
        "no request arrived, so no trace was written: check --addr and --keyspace, or raise --seconds"
    )]
    NoRequests,
    #[error("the keyspace has keys that the lab did not write: create one and pass --keyspace")]
    ForeignKeys,
    #[error("the lab predicts one data core: use a standalone node with --cores 1")]
    SeveralCores,
    #[error("the node reports no counter {0}: use the same version of coronet and coronetd")]
    NoCounter(String),
    #[error("the node still writes {0} s after the load: check its log, and stop other clients")]
    Unsettled(u64),
    #[error("interrupted: the same command continues after the last finished run")]
    Interrupted,
    #[error("the load generator failed: {0}; repeat the command")]
    Generator(#[source] io::Error),
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl LabError {
    pub(super) fn file(path: &Path) -> impl Fn(io::Error) -> LabError {
        |source| LabError::File { path: path.to_owned(), source }
    }

    pub(super) fn unusable(path: &Path, reason: impl ToString) -> LabError {
        LabError::Unusable { path: path.to_owned(), reason: reason.to_string() }
    }

    pub(super) fn check_limit(what: &'static str, value: u64, max: u64) -> Result<(), LabError> {
        if value > max { Err(LabError::TooLarge { what, value, max }) } else { Ok(()) }
    }
}

impl From<LabError> for CliError {
    fn from(error: LabError) -> CliError {
        let exit = match error {
            LabError::Client(error) => return error.into(),
            LabError::Interrupted => Exit::Interrupted,
            LabError::File { .. }
            | LabError::Unusable { .. }
            | LabError::NoServer(_)
            | LabError::NoRequests => Exit::Data,
            LabError::Workload(_)
            | LabError::Strategy(_)
            | LabError::TooLarge { .. }
            | LabError::OtherResults { .. }
            | LabError::NoRuns
            | LabError::ForeignKeys
            | LabError::SeveralCores => Exit::Usage,
            LabError::NodeFailed(_)
            | LabError::Locked(_)
            | LabError::NoCounter(_)
            | LabError::Unsettled(_)
            | LabError::Generator(_) => Exit::Failed,
        };
        CliError::new(exit, error.to_string())
    }
}
