//! The settings that can change while a node runs.

use std::time::Duration;

use coronet_front_end::Transactions;
use coronet_ring::quorum::QuorumMode;
use coronet_ring::rpc::Durability;

/// The effect of a write without causal context on existing siblings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BlindWrites {
    /// The write replaces all siblings: the last write wins.
    #[default]
    Replace,
    /// The write becomes one more sibling.
    Siblings,
}

/// Each data core has a copy, which the control core replaces for `coronet config set`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveSettings {
    /// Durability of writes that do not choose one.
    pub durability: Durability,
    pub blind_writes: BlindWrites,
    /// Quorum mode of requests that do not choose one.
    pub quorum_mode: QuorumMode,
    /// Bytes per second that anti-entropy and the recounts of sums may read; 0 turns both off.
    pub repair_rate: u64,
    /// Longest wait for the commit of a write without a deadline; then the client gets "in
    /// doubt". The write stays in the WAL and may still be committed: a full disk, for example,
    /// delays it until there is space.
    pub commit_timeout: Duration,
    /// Requests that take at least this long are logged; zero disables the slow log.
    pub slow_request: Duration,
}

impl Default for LiveSettings {
    fn default() -> Self {
        LiveSettings {
            durability: Durability::Durable,
            blind_writes: BlindWrites::Replace,
            quorum_mode: QuorumMode::Sloppy,
            repair_rate: 16 << 20,
            commit_timeout: Duration::from_secs(30),
            slow_request: Duration::ZERO,
        }
    }
}

/// The settings `resp.*` that concern requests. They change only with a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RespSettings {
    /// Redis commands are plain requests, unless their keyspace is linearizable.
    pub is_available: bool,
    pub transactions: Transactions,
    /// The keyspaces that SELECT can name are linearizable, whatever their definitions say.
    pub has_linearizable_databases: bool,
}
