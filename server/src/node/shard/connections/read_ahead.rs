//! The rest of a pipeline whose client reads no reply until it has sent all requests.
//!
//! The bytes wait here as they would in the socket: their deadlines have not started.

use std::collections::VecDeque;

/// A connection executes one chunk per turn, so that a long pipeline does not hold up its core.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(in crate::node::shard) enum ReadAhead {
    #[default]
    Off,
    Buffering {
        chunks: VecDeque<Vec<u8>>,
        bytes: usize,
    },
    /// The pipeline was refused. The client reads the error only after it has sent the rest.
    Discarding,
}

impl ReadAhead {
    pub(super) fn start(&mut self) {
        if self.is_off() {
            *self = ReadAhead::Buffering { chunks: VecDeque::new(), bytes: 0 };
        }
    }

    pub fn is_off(&self) -> bool {
        matches!(self, ReadAhead::Off)
    }

    pub fn is_buffering(&self) -> bool {
        matches!(self, ReadAhead::Buffering { .. })
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            ReadAhead::Buffering { bytes, .. } => *bytes,
            ReadAhead::Off | ReadAhead::Discarding => 0,
        }
    }

    pub fn push(&mut self, input: &[u8]) {
        let ReadAhead::Buffering { chunks, bytes } = self else { return };
        *bytes += input.len();
        match chunks.back_mut() {
            Some(last) if last.len() + input.len() <= CHUNK_BYTES => last.extend_from_slice(input),
            _ => chunks.push_back(input.to_vec()),
        }
    }

    /// Buffering ends with the last chunk.
    pub fn take_chunk(&mut self) -> Vec<u8> {
        let ReadAhead::Buffering { chunks, bytes } = self else { return Vec::new() };
        let chunk = chunks.pop_front().unwrap_or_default();
        *bytes -= chunk.len();
        if chunks.is_empty() {
            *self = ReadAhead::Off;
        }
        chunk
    }
}
