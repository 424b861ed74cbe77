//! The secret by which the nodes of a cluster mask keys in logs and reports.

use std::fmt;

use crate::bytes::Reader;

/// Each node draws one at its first start. The oldest, which is the smallest, replaces the others.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MaskSecret {
    /// Microseconds since the Unix epoch.
    pub drawn_at: u64,
    pub bytes: [u8; 16],
}

impl MaskSecret {
    /// `drawn_at` as u64, then the bytes.
    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.drawn_at.to_le_bytes());
        into.extend_from_slice(&self.bytes);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<MaskSecret> {
        Some(MaskSecret { drawn_at: reader.u64()?, bytes: reader.array()? })
    }
}

impl fmt::Debug for MaskSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MaskSecret").field("drawn_at", &self.drawn_at).finish_non_exhaustive()
    }
}
