//! How far garbage collection has come.

use super::hlc::Hlc;
use crate::bytes::Reader;
use crate::ids::Cycle;

/// A cycle with the stable point that holds in it. A node stores it before it uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Horizon {
    pub cycle: Cycle,
    /// All replicas were equal at this time; 0 if they never were.
    pub stable_point: Hlc,
}

impl Horizon {
    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.cycle.0.to_le_bytes());
        into.extend_from_slice(&self.stable_point.0.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Horizon { cycle: Cycle(reader.u64()?), stable_point: Hlc(reader.u64()?) })
    }
}
