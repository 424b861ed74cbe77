//! HTTP/2 frames (RFC 9113, section 4).

use crate::bench::driver::BenchError;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;

pub const END_STREAM: u8 = 0x01;
pub const ACK: u8 = 0x01;
pub const END_HEADERS: u8 = 0x04;
pub const PADDED: u8 = 0x08;
pub const PRIORITY: u8 = 0x20;

/// The limit that both sides must accept; this client neither raises it nor uses a higher one.
pub const MAX_PAYLOAD_BYTES: usize = 16_384;
/// Highest stream id, window and window increment.
pub const MAX_U31: u32 = u32::MAX >> 1;
const HEADER_BYTES: usize = 9;

#[derive(Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    /// 0 is the connection.
    pub stream: u32,
    pub payload: &'a [u8],
}

/// Length of the first frame in `input`, or a lower bound while its header is incomplete.
pub fn measure_frame(input: &[u8]) -> Result<usize, BenchError> {
    let Some(&[high, middle, low]) = input.first_chunk() else { return Ok(HEADER_BYTES) };
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if length > MAX_PAYLOAD_BYTES {
        return Err(BenchError::Protocol(format!(
            "an HTTP/2 frame of {length} bytes exceeds {MAX_PAYLOAD_BYTES}"
        )));
    }
    Ok(HEADER_BYTES + length)
}

impl Frame<'_> {
    /// `bytes` is exactly one frame.
    pub fn parse(bytes: &[u8]) -> Option<Frame<'_>> {
        let (header, payload) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let [_, _, _, kind, flags, stream @ ..] = *header;
        Some(Frame { kind, flags, stream: u32::from_be_bytes(stream) & MAX_U31, payload })
    }

    pub fn has_flag(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.payload.len() as u32).to_be_bytes()[1..]);
        out.extend_from_slice(&[self.kind, self.flags]);
        out.extend_from_slice(&self.stream.to_be_bytes());
        out.extend_from_slice(self.payload);
    }
}
