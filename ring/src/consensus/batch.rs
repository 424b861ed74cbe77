//! Several writes of one key that take effect together.

use super::request::{Action, Condition, ConditionalWrite};
use crate::Expiry;
use crate::bytes::Reader;

/// Encoded as the time u64, and per step its expiry u64 (0 for none) and its write (u32 length,
/// bytes). A [`Draft`](super::Draft) defines the result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch<'a> {
    /// Milliseconds since the Unix epoch. A step whose expiry is no later deletes the value.
    pub now: u64,
    pub steps: Vec<BatchStep<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchStep<'a> {
    /// Neither a batch nor with the condition `Unchanged`.
    pub write: ConditionalWrite<'a>,
    pub expiry: Option<Expiry>,
}

impl<'a> BatchStep<'a> {
    pub fn new(write: ConditionalWrite<'a>, expiry: Option<Expiry>) -> Self {
        BatchStep { write, expiry }
    }
}

impl<'a> Batch<'a> {
    /// Bounds the time for which a batch occupies a core.
    pub const MAX_STEPS: usize = 16_384;

    pub fn new(now: u64, steps: Vec<BatchStep<'a>>) -> Self {
        Batch { now, steps }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.now.to_le_bytes().to_vec();
        for step in &self.steps {
            let write = step.write.encode();
            bytes.extend(step.expiry.map_or(0, |expiry| expiry.0.max(1)).to_le_bytes());
            bytes.extend((write.len() as u32).to_le_bytes()); // a frame is below 4 GiB
            bytes.extend(write);
        }
        bytes
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mut batch = Batch::new(reader.u64()?, Vec::new());
        while !reader.is_empty() {
            let expiry = Some(Expiry(reader.u64()?)).filter(|expiry| expiry.0 > 0);
            let len = reader.u32()?;
            let write = ConditionalWrite::decode(reader.take(len as usize)?)?;
            if batch.steps.len() == Self::MAX_STEPS
                || write.condition == Condition::Unchanged
                || matches!(write.action, Action::Batch(_))
            {
                return None;
            }
            batch.steps.push(BatchStep { write, expiry });
        }
        Some(batch)
    }
}
