//! A client write with its parameters.

use super::{ClientWrite, Durability};
use crate::causality::repetition::Repetition;
use crate::coordinate::Micros;
use crate::coordinate::quorum::{QuorumMode, QuorumSize};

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
