//! Why a step of the relay has failed, and how often that is logged.

use coronet_net::client::ClientError;
use coronet_text::escape_bytes;
use std::cell::Cell;
use std::time::Duration;

use coronet_ring::rpc::ReplicaError;
use coronet_ring::{NodeId, ObjectError};
use thiserror::Error;

use super::RelayEnv;

/// A task that continues to fail logs one line in 30 s.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Error)]
pub enum RelayError {
    /// The connection or the gateway has failed; the text says what to do.
    #[error("{0}")]
    Call(String),
    #[error("there is no connection: check the nodes and the network")]
    Disconnected,
    #[error("a reply is malformed: run the same release in all regions")]
    Malformed,
    #[error("node {0}: {1}")]
    Refused(NodeId, ReplicaError),
    #[error("the node belongs to another cluster: correct the address, or remove the region")]
    OtherCluster,
    #[error("too few nodes are reachable: see `coronet status` in both regions")]
    TooFewNodes,
    #[error("not all regions have added each other: see `coronet region status` in each")]
    NotPaired,
    #[error("the regions have {0} and {1} partitions: bootstrap one with the number of the other")]
    Partitions(u32, u32),
    #[error(
        "the node is in an earlier cycle than its region has been: if the whole region was \
         restored, remove it at once"
    )]
    BelowFloor,
    #[error("partitions are moving: wait until the change has finished")]
    Moving,
    #[error(
        "an object has {bytes} bytes, the limit is {limit}: resolve its siblings, or raise \
         limits.value in the receiving region"
    )]
    TooLarge { bytes: usize, limit: usize },
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error("key \"{}\": {cause}", escape_bytes(key))]
    Key { key: Vec<u8>, cause: Box<RelayError> },
}

impl RelayError {
    pub(super) fn with_key(self, key: &[u8]) -> Self {
        match self {
            RelayError::Disconnected => self,
            _ => RelayError::Key { key: key.to_vec(), cause: Box::new(self) },
        }
    }
}

/// Logs the failures of one task.
pub(super) struct FailureLog {
    /// What has failed, and what follows from that.
    summary: String,
    next_line: Cell<Duration>,
}

impl FailureLog {
    pub(super) fn new(summary: String) -> Self {
        FailureLog { summary, next_line: Cell::default() }
    }

    /// Omits a missing connection, whose cause the gateway has logged.
    pub(super) fn record_failure(&self, env: &impl RelayEnv, error: &RelayError) {
        if env.now() >= self.next_line.get() && !matches!(error, RelayError::Disconnected) {
            self.next_line.set(env.now() + MIN_LOG_INTERVAL);
            env.log(&format!("{}; retrying; {error}", self.summary));
        }
    }
}

impl From<ClientError> for RelayError {
    fn from(error: ClientError) -> Self {
        RelayError::Call(match error.code() {
            Some(_) => error.to_string(),
            None => format!("{error}; check that node and the network"),
        })
    }
}
