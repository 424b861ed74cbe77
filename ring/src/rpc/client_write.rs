//! A client's write with its parameters.
//!
//! The coordinator passes contexts and tokens on without decoding them. The issuing replica
//! validates them, because a forged context could make it drop siblings.

pub use coronet_model::options::Durability;

use crate::causality::repetition::Repetition;
use crate::causality::rules::WriteRules;
use crate::causality::update::WriteKind;
use crate::quorum::{QuorumMode, QuorumSize};
use crate::{Micros, Token};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientWrite {
    pub kind: WriteKind,
    /// `None` deletes.
    pub value: Option<Vec<u8>>,
    /// The client's encoded context; empty for a blind write.
    pub context: Vec<u8>,
    pub token: Option<Token>,
    /// When the client first sent the write: microseconds since the Unix epoch, by the servers'
    /// clocks as the client knows them.
    pub first_attempt: Option<u64>,
    pub rules: WriteRules,
    /// No complete replica is left to try, so an [incomplete](super::ReplicaError::Incomplete) one applies
    /// the write.
    pub is_last_resort: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutRequest {
    pub write: ClientWrite,
    pub repetition: Option<Repetition>,
    pub options: PutOptions,
}

/// How a write is acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOptions {
    /// Acknowledgments required for the reply (W).
    pub quorum: QuorumSize,
    /// Distinct racks that the acknowledgments must come from; 0 and 1 require nothing.
    pub min_racks: u8,
    pub mode: QuorumMode,
    pub durability: Durability,
    /// At this time the client gets "in doubt" and silent replicas get hints. After an earlier
    /// reply, the hints follow within 2 s.
    pub deadline: Micros,
    /// A write with a token is sent to another replica if the first has not applied it after this
    /// time.
    pub apply_timeout: Micros,
}
