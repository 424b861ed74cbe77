//! Parses frames from a byte stream.

use coronet_model::{Epoch, Expiry, KeyspaceId, PartitionId};
use thiserror::Error;
use zerocopy::FromBytes;

use super::TOKEN_BYTES;
use super::flags::{Consistency, DIRECTION_REPLY, Quorum, RequestFlags};
use super::header::{
    CHECKSUM_START_OFFSET, HEADER_BYTES, ReplyHeader, RequestHeader, WirePrefix, WireReply,
    WireRequest,
};
use crate::error::ErrorCode;
use crate::op::Op;
use crate::{MIN_VERSION, VERSION};

/// Result of parsing the start of a byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParseOutcome<T> {
    /// The first frame has not fully arrived.
    Incomplete {
        /// Total length the stream must have before parsing it again is worthwhile.
        need: usize,
    },
    Frame {
        frame: T,
        /// Length of the frame: where the next one starts.
        consumed: usize,
    },
}

/// Why the start of a byte stream was not accepted as a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FrameError {
    /// Fatal: the next frame cannot be found.
    #[error("frame has {len} bytes, which is out of range: send {HEADER_BYTES} to {limit}")]
    Length {
        /// Length of the frame, length field included.
        len: u64,
        limit: u32,
    },
    /// Fatal: the length itself may be damaged.
    #[error("frame checksum mismatch: reconnect, and check the network if it recurs")]
    Checksum,
    /// The frame is intact but not acceptable; parsing can continue after it.
    #[error(
        "{code}: {detail} (operation {op}); check the sender against docs/internals/PROTOCOL.md"
    )]
    Refused {
        /// Status for the error reply.
        code: ErrorCode,
        detail: &'static str,
        request_id: u64,
        op: u8,
        /// Length of the refused frame.
        consumed: usize,
    },
}

impl FrameError {
    /// Status for the error reply.
    pub fn code(&self) -> ErrorCode {
        match self {
            FrameError::Length { len, .. } if *len < HEADER_BYTES as u64 => ErrorCode::BadFrame,
            FrameError::Length { .. } => ErrorCode::FrameTooLarge,
            FrameError::Checksum => ErrorCode::BadFrame,
            FrameError::Refused { code, .. } => *code,
        }
    }

    /// Whether the connection must be closed because the next frame cannot be found.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, FrameError::Refused { .. })
    }
}

/// A request, borrowed from the byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestFrame<'a> {
    pub header: RequestHeader,
    /// The same in all attempts of one write, so that replicas apply it once.
    pub token: Option<&'a [u8; TOKEN_BYTES]>,
    /// The body without token, first attempt, expiry and keyspace.
    pub body: &'a [u8],
}

impl<'a> RequestFrame<'a> {
    /// Parses the first request of a stream. `max_frame` limits the whole frame.
    #[inline]
    pub fn parse(bytes: &'a [u8], max_frame: u32) -> Result<ParseOutcome<Self>, FrameError> {
        let (frame, consumed) = match IntactFrame::parse(bytes, max_frame)? {
            ParseOutcome::Incomplete { need } => return Ok(ParseOutcome::Incomplete { need }),
            ParseOutcome::Frame { frame, consumed } => (frame, consumed),
        };
        let prefix = frame.prefix;
        let Ok((wire, body)) = WireRequest::ref_from_prefix(frame.bytes) else {
            return Err(FrameError::Length { len: consumed as u64, limit: max_frame });
        };
        let flags = prefix.flags.get();
        if flags & DIRECTION_REPLY != 0 {
            return Err(
                frame.refuse_frame(ErrorCode::BadFrame, "expected a request, received a reply")
            );
        }
        let op = Op::from_u8(prefix.op)
            .ok_or_else(|| frame.refuse_frame(ErrorCode::UnknownOp, "frame header"))?;
        if flags & !RequestFlags::KNOWN.0 != 0 || wire.reserved.get() != 0 {
            return Err(frame.refuse_frame(ErrorCode::InvalidArgument, "unknown request flags"));
        }
        let consistency = Consistency::from_u16(wire.consistency.get()).ok_or_else(|| {
            frame.refuse_frame(ErrorCode::InvalidArgument, "unknown consistency flags")
        })?;
        let flags = RequestFlags(flags);
        let (token, body) = if flags.contains(RequestFlags::TOKEN) {
            let (token, body) = body
                .split_first_chunk::<TOKEN_BYTES>()
                .ok_or_else(|| frame.refuse_frame(ErrorCode::BadFrame, "token is truncated"))?;
            (Some(token), body)
        } else {
            (None, body)
        };
        let (first_attempt, body) = if flags.contains(RequestFlags::FIRST_ATTEMPT) {
            let (time, body) = body.split_first_chunk::<8>().ok_or_else(|| {
                frame.refuse_frame(ErrorCode::BadFrame, "time of the first attempt is truncated")
            })?;
            (Some(u64::from_le_bytes(*time)), body)
        } else {
            (None, body)
        };
        let (expiry, body) = if flags.contains(RequestFlags::EXPIRY) {
            let (time, body) = body
                .split_first_chunk::<8>()
                .ok_or_else(|| frame.refuse_frame(ErrorCode::BadFrame, "expiry is truncated"))?;
            (Some(Expiry(u64::from_le_bytes(*time))), body)
        } else if flags.contains(RequestFlags::LIFETIME) {
            return Err(frame.refuse_frame(ErrorCode::InvalidArgument, "LIFETIME needs EXPIRY"));
        } else {
            (None, body)
        };
        let (keyspace, body) = if flags.contains(RequestFlags::KEYSPACE) {
            let (id, body) = body.split_first_chunk::<4>().ok_or_else(|| {
                frame.refuse_frame(ErrorCode::BadFrame, "keyspace id is truncated")
            })?;
            (KeyspaceId(u32::from_le_bytes(*id)), body)
        } else {
            (KeyspaceId::DEFAULT, body)
        };
        let header = RequestHeader {
            op,
            flags,
            request_id: prefix.request_id.get(),
            deadline_us: wire.deadline_us.get(),
            partition: PartitionId(wire.partition.get()),
            r: Quorum(wire.r),
            w: Quorum(wire.w),
            consistency,
            epoch: Epoch(wire.epoch.get()),
            keyspace,
            first_attempt,
            expiry,
        };
        Ok(ParseOutcome::Frame { frame: Self { header, token, body }, consumed })
    }
}

/// A reply, borrowed from the byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyFrame<'a> {
    pub header: ReplyHeader,
    pub body: &'a [u8],
}

impl<'a> ReplyFrame<'a> {
    /// Splits off the first of the frames that this process has written itself, without verifying
    /// its checksum.
    #[inline]
    pub fn split_own(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let len = u32::from_le_bytes(*bytes.first_chunk()?) as usize + 4;
        let (frame, rest) = bytes.split_at_checked(len)?;
        let (wire, body) = WireReply::ref_from_prefix(frame).ok()?;
        Some((Self { header: ReplyHeader::from_wire(wire), body }, rest))
    }

    /// Parses the first reply of a stream. `max_frame` limits the whole frame.
    #[inline]
    pub fn parse(bytes: &'a [u8], max_frame: u32) -> Result<ParseOutcome<Self>, FrameError> {
        let (frame, consumed) = match IntactFrame::parse(bytes, max_frame)? {
            ParseOutcome::Incomplete { need } => return Ok(ParseOutcome::Incomplete { need }),
            ParseOutcome::Frame { frame, consumed } => (frame, consumed),
        };
        let prefix = frame.prefix;
        let Ok((wire, body)) = WireReply::ref_from_prefix(frame.bytes) else {
            return Err(FrameError::Length { len: consumed as u64, limit: max_frame });
        };
        if prefix.flags.get() & DIRECTION_REPLY == 0 {
            return Err(
                frame.refuse_frame(ErrorCode::BadFrame, "expected a reply, received a request")
            );
        }
        Ok(ParseOutcome::Frame {
            frame: Self { header: ReplyHeader::from_wire(wire), body },
            consumed,
        })
    }
}

/// A complete frame whose length, checksum and version are valid.
#[derive(Clone, Copy)]
struct IntactFrame<'a> {
    bytes: &'a [u8],
    prefix: &'a WirePrefix,
}

impl<'a> IntactFrame<'a> {
    #[inline]
    fn parse(bytes: &'a [u8], max_frame: u32) -> Result<ParseOutcome<Self>, FrameError> {
        let Some(len) = bytes.first_chunk::<4>() else {
            return Ok(ParseOutcome::Incomplete { need: HEADER_BYTES });
        };
        let len = u64::from(u32::from_le_bytes(*len)) + 4;
        if len < HEADER_BYTES as u64 || len > u64::from(max_frame) {
            return Err(FrameError::Length { len, limit: max_frame });
        }
        let consumed = len as usize; // at most max_frame
        let Some(bytes) = bytes.get(..consumed) else {
            return Ok(ParseOutcome::Incomplete { need: consumed });
        };
        let Ok((prefix, _)) = WirePrefix::ref_from_prefix(bytes) else {
            return Err(FrameError::Length { len, limit: max_frame });
        };
        if coronet_crc::crc32c(&bytes[CHECKSUM_START_OFFSET..]) != prefix.crc.get() {
            return Err(FrameError::Checksum);
        }
        let frame = IntactFrame { bytes, prefix };
        if !(MIN_VERSION..=VERSION).contains(&prefix.version) {
            return Err(frame.refuse_frame(ErrorCode::UnsupportedVersion, "frame version"));
        }
        Ok(ParseOutcome::Frame { frame, consumed })
    }

    fn refuse_frame(&self, code: ErrorCode, detail: &'static str) -> FrameError {
        FrameError::Refused {
            code,
            detail,
            request_id: self.prefix.request_id.get(),
            op: self.prefix.op,
            consumed: self.bytes.len(),
        }
    }
}
