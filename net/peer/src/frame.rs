//! Frames of a peer link.
//!
//! Format: length u32 (of the whole frame), CRC-32C u32 (of what follows), version u8, kind u8,
//! header check u16 (of length, version and kind), body. The header check protects the length until
//! the whole frame has arrived: a damaged length must not make the receiver wait for bytes that
//! were never sent.
//!
//! The body of a batch is a sequence of messages, each a u32 length and its bytes, so that many
//! messages cost one checksum and one system call.

use coronet_wire::frame::ParseOutcome;
use thiserror::Error;

use super::{HANDSHAKE_VERSION, PEER_VERSION};

pub const FRAME_HEADER_BYTES: usize = 12;
/// The CRC covers the frame from this offset.
const CHECKSUM_START_OFFSET: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// [`PeerHandshake`](super::PeerHandshake): first from the dialing node, then from the other.
    Handshake = 1,
    /// [`HandshakeError`](super::HandshakeError) u8; the sender closes the link.
    Refused = 2,
    /// [`PeerMessage`](super::PeerMessage)s of the dialing node.
    Batch = 3,
    /// [`Credit`]s of the node that receives the batches.
    Credit = 4,
}

impl FrameKind {
    fn from_u8(number: u8) -> Option<Self> {
        let kinds = [Self::Handshake, Self::Refused, Self::Batch, Self::Credit];
        kinds.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Totals since the link was opened, reported by the node that receives the batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Credit {
    /// Bytes of requests that the receiver has processed.
    pub processed: u64,
    /// Bytes that the receiver has read from the connection, incomplete frames included.
    pub received: u64,
}

impl Credit {
    pub fn write(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.processed.to_le_bytes());
        into.extend_from_slice(&self.received.to_le_bytes());
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        let (processed, rest) = body.split_first_chunk()?;
        let received = rest.first_chunk()?;
        let processed = u64::from_le_bytes(*processed);
        let received = u64::from_le_bytes(*received);
        Some(Credit { processed, received })
    }
}

/// Why a stream could not be parsed. Always fatal for the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PeerFrameError {
    #[error(
        "peer frame has {len} bytes, expected {FRAME_HEADER_BYTES} to {limit}: run the same \
         release on both nodes"
    )]
    Length { len: u32, limit: u32 },
    #[error("peer frame checksum mismatch: check the network between the nodes")]
    Checksum,
    #[error(
        "peer frame has version {0}, this node supports {HANDSHAKE_VERSION} to {PEER_VERSION}: \
         upgrade the older node"
    )]
    Version(u8),
    #[error("peer frame has unknown kind {0}: upgrade the older node")]
    Kind(u8),
}

/// A frame, borrowed from the byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: FrameKind,
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the first frame of a stream. `limit` is the longest frame allowed.
    pub fn parse(bytes: &'a [u8], limit: u32) -> Result<ParseOutcome<Self>, PeerFrameError> {
        let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(ParseOutcome::Incomplete { need: FRAME_HEADER_BYTES });
        };
        let version = header[8];
        let kind = header[9];
        if !(HANDSHAKE_VERSION..=PEER_VERSION).contains(&version) {
            return Err(PeerFrameError::Version(version));
        }
        if header[10..] != compute_header_check(header) {
            return Err(PeerFrameError::Checksum);
        }
        let len = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
        if len < FRAME_HEADER_BYTES as u32 || len > limit {
            return Err(PeerFrameError::Length { len, limit });
        }
        let consumed = len as usize;
        let Some(bytes) = bytes.get(..consumed) else {
            return Ok(ParseOutcome::Incomplete { need: consumed });
        };
        let crc = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]);
        if coronet_crc::crc32c(&bytes[CHECKSUM_START_OFFSET..]) != crc {
            return Err(PeerFrameError::Checksum);
        }
        let kind = FrameKind::from_u8(kind).ok_or(PeerFrameError::Kind(kind))?;
        let frame = Frame { kind, body: &bytes[FRAME_HEADER_BYTES..] };
        Ok(ParseOutcome::Frame { frame, consumed })
    }

    /// Appends a frame in the version of handshakes. `write` appends its body.
    pub fn write(kind: FrameKind, into: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = begin_frame(HANDSHAKE_VERSION, kind, into);
        write(into);
        finish_frame(into, start);
    }
}

/// The last two bytes of a valid header.
fn compute_header_check(header: &[u8; FRAME_HEADER_BYTES]) -> [u8; 2] {
    let crc = coronet_crc::crc32c_append(coronet_crc::crc32c(&header[..4]), &header[8..10]);
    (crc as u16).to_le_bytes()
}

/// Starts a frame at the end of `into` and returns its offset, for [`finish_frame`].
pub fn begin_frame(version: u8, kind: FrameKind, into: &mut Vec<u8>) -> usize {
    let start = into.len();
    into.extend_from_slice(&[0; CHECKSUM_START_OFFSET]);
    into.extend_from_slice(&[version, kind as u8, 0, 0]);
    start
}

/// [`begin_frame`] for a batch in the version of handshakes.
pub fn begin_batch(into: &mut Vec<u8>) -> usize {
    begin_frame(HANDSHAKE_VERSION, FrameKind::Batch, into)
}

/// Writes length and checksums of the frame that starts at `start` and ends at the end of `into`.
/// The frame must be shorter than 4 GiB.
pub fn finish_frame(into: &mut [u8], start: usize) {
    let frame = &mut into[start..];
    let len = frame.len() as u32;
    frame[..4].copy_from_slice(&len.to_le_bytes());
    let check = frame.first_chunk().map(compute_header_check);
    frame[CHECKSUM_START_OFFSET + 2..FRAME_HEADER_BYTES]
        .copy_from_slice(&check.unwrap_or_default());
    let crc = coronet_crc::crc32c(&frame[CHECKSUM_START_OFFSET..]);
    frame[4..CHECKSUM_START_OFFSET].copy_from_slice(&crc.to_le_bytes());
}

/// The messages in the body of a batch. Ends at the first truncated one.
#[derive(Debug, Clone)]
pub struct Batch<'a> {
    rest: &'a [u8],
}

impl<'a> Batch<'a> {
    pub fn new(body: &'a [u8]) -> Self {
        Batch { rest: body }
    }

    /// Whether all bytes were consumed. After the last message, `false` means a truncated one.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Appends a message to a batch under construction. `write` appends its bytes.
    #[inline(always)]
    pub fn push(into: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let at = into.len();
        into.extend_from_slice(&[0; 4]);
        write(into);
        let len = (into.len() - at - 4) as u32; // bounded by the frame
        into[at..at + 4].copy_from_slice(&len.to_le_bytes());
    }
}

impl<'a> Iterator for Batch<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (len, rest) = self.rest.split_first_chunk::<4>()?;
        let (message, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        self.rest = rest;
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_batch(messages: &[&[u8]]) -> Vec<u8> {
        let mut bytes = b"before".to_vec();
        let at = begin_batch(&mut bytes);
        for message in messages {
            Batch::push(&mut bytes, |into| into.extend_from_slice(message));
        }
        finish_frame(&mut bytes, at);
        bytes.split_off(at)
    }

    #[test]
    fn batch_round_trips() {
        let bytes = encode_batch(&[b"one", b"", b"three"]);
        let Ok(ParseOutcome::Frame { frame, consumed }) = Frame::parse(&bytes, 100) else {
            panic!()
        };
        assert_eq!(frame.kind, FrameKind::Batch);
        assert_eq!(consumed, bytes.len());
        let mut messages = Batch::new(frame.body);
        assert_eq!(messages.by_ref().collect::<Vec<_>>(), [&b"one"[..], b"", b"three"]);
        assert!(messages.is_empty());
    }

    #[test]
    fn truncation_is_incomplete_and_bit_flips_are_detected() {
        let bytes = encode_batch(&[b"abc"]);
        for len in 0..bytes.len() {
            assert!(matches!(
                Frame::parse(&bytes[..len], 100),
                Ok(ParseOutcome::Incomplete { .. })
            ));
        }
        for at in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[at / 8] ^= 1 << (at % 8);
            assert!(
                !matches!(Frame::parse(&damaged, 100), Ok(ParseOutcome::Frame { .. })),
                "bit {at}"
            );
        }
    }

    #[test]
    fn length_is_checked_before_the_body_arrives() {
        let header = |len: u32| {
            let mut header = [0; FRAME_HEADER_BYTES];
            header[..4].copy_from_slice(&len.to_le_bytes());
            header[8..10].copy_from_slice(&[PEER_VERSION, FrameKind::Batch as u8]);
            let check = compute_header_check(&header);
            header[10..].copy_from_slice(&check);
            header
        };
        let refused = Err(PeerFrameError::Length { len: 101, limit: 100 });
        assert_eq!(Frame::parse(&header(101), 100), refused);
        assert!(matches!(Frame::parse(&header(11), 100), Err(PeerFrameError::Length { .. })));
        let incomplete = Ok(ParseOutcome::Incomplete { need: 50 });
        assert_eq!(Frame::parse(&header(50), 100), incomplete);
    }

    #[test]
    fn credit_round_trips() {
        let credit = Credit { processed: 7, received: 1 << 40 };
        let mut bytes = Vec::new();
        credit.write(&mut bytes);
        assert_eq!(Credit::decode(&bytes), Some(credit));
        assert_eq!(Credit::decode(&bytes[..15]), None);
    }

    /// A damaged length must not make the receiver wait for more bytes.
    #[test]
    fn damaged_header_is_detected_before_the_body_arrives() {
        let bytes = encode_batch(&[b"abc"]);
        for at in (0..32).chain(64..96) {
            let mut damaged = bytes[..FRAME_HEADER_BYTES].to_vec();
            damaged[at / 8] ^= 1 << (at % 8);
            assert!(Frame::parse(&damaged, u32::MAX).is_err(), "bit {at}");
        }
    }

    #[test]
    fn truncated_message_ends_the_batch() {
        let mut messages = Batch::new(&[5, 0, 0, 0, 1, 2]);
        assert_eq!(messages.next(), None);
        assert!(!messages.is_empty());
    }
}
