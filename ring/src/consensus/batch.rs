//! Several writes of one key that take effect together.

use super::{Action, Condition, ConditionalWrite};
use crate::Expiry;
use crate::bytes::Reader;

const RELATIVE_BIT: u32 = 1 << 31;
const SELECTION_BIT: u32 = 1 << 30;

/// Encoded as the time u64, and per step its expiry u64 (0 for none) and its write (u32 length,
/// bytes). The highest bit of the length marks a relative expiry. The next one marks bytes that are
/// the selection instead of a write. A [`Draft`](super::Draft) defines the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch<'a> {
    /// Milliseconds since the Unix epoch. A step whose expiry is no later deletes the value.
    pub now: u64,
    pub steps: Vec<BatchStep<'a>>,
    /// The encoded [part](crate::data_types::read_part) of a set or map that is enough for the steps,
    /// and for the client. Empty for the whole value.
    pub selection: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchStep<'a> {
    /// Neither a batch, an import, a script, nor with the condition `Unchanged`.
    pub write: ConditionalWrite<'a>,
    pub expiry: Option<Expiry>,
    /// The expiry moves with the time of the batch.
    pub is_relative: bool,
}

impl<'a> BatchStep<'a> {
    pub fn new(write: ConditionalWrite<'a>, expiry: Option<Expiry>) -> Self {
        BatchStep { write, expiry, is_relative: false }
    }
}

impl<'a> Batch<'a> {
    /// Bounds the time for which a batch occupies a core.
    pub const MAX_STEPS: usize = 16_384;

    pub fn new(now: u64, steps: Vec<BatchStep<'a>>) -> Self {
        Batch { now, steps, selection: &[] }
    }

    /// Lets the relative expiries count from `now`. Without any, the batch retains its time, and
    /// the result is false.
    pub(super) fn move_to(&mut self, now: u64) -> bool {
        let mut is_moved = false;
        for step in self.steps.iter_mut().filter(|step| step.is_relative) {
            let lifetime = step.expiry.map(|expiry| expiry.0.saturating_sub(self.now));
            step.expiry = lifetime.map(|lifetime| Expiry(now.saturating_add(lifetime)));
            is_moved = true;
        }
        self.now = if is_moved { now } else { self.now };
        is_moved
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.now.to_le_bytes().to_vec();
        for step in &self.steps {
            let write = step.write.encode();
            bytes.extend(step.expiry.map_or(0, |expiry| expiry.0.max(1)).to_le_bytes());
            let len = write.len() as u32; // a frame is below 1 GiB
            bytes.extend((len | if step.is_relative { RELATIVE_BIT } else { 0 }).to_le_bytes());
            bytes.extend(write);
        }
        if !self.selection.is_empty() {
            bytes.extend(0_u64.to_le_bytes());
            bytes.extend((self.selection.len() as u32 | SELECTION_BIT).to_le_bytes());
            bytes.extend(self.selection);
        }
        bytes
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mut batch = Batch::new(reader.u64()?, Vec::new());
        while !reader.is_empty() {
            let expiry = Some(Expiry(reader.u64()?)).filter(|expiry| expiry.0 > 0);
            let len = reader.u32()?;
            let bytes = reader.take((len & !(RELATIVE_BIT | SELECTION_BIT)) as usize)?;
            if len & SELECTION_BIT != 0 {
                batch.selection = bytes;
                continue;
            }
            let write = ConditionalWrite::decode(bytes)?;
            if batch.steps.len() == Self::MAX_STEPS
                || write.condition == Condition::Unchanged
                || matches!(write.action, Action::Batch(_) | Action::Import(_) | Action::Script(_))
            {
                return None;
            }
            batch.steps.push(BatchStep { write, expiry, is_relative: len & RELATIVE_BIT != 0 });
        }
        Some(batch)
    }
}
