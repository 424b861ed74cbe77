//! Encodes frames into an output buffer.

use coronet_model::KeyspaceId;
use zerocopy::IntoBytes;

use super::header::{CHECKSUM_START_OFFSET, HEADER_BYTES, ReplyHeader, RequestHeader};
use super::{RequestFlags, TOKEN_BYTES};

/// Builds one frame in place at the end of a buffer.
///
/// [`finish`](FrameWriter::finish) fills in length and checksum. A writer dropped before that
/// truncates the buffer to its previous length.
///
/// ```
/// use coronet_wire::{FrameWriter, Op, ReplyHeader, Status};
///
/// let mut output = Vec::new();
/// let header = ReplyHeader::new(Op::Ping.to_u8(), 7, Status::Ok);
/// let mut frame = FrameWriter::reply(&mut output, &header);
/// frame.body().extend_from_slice(b"pong");
/// assert_eq!(frame.finish(), 44);
/// assert_eq!(output.len(), 44);
/// ```
#[derive(Debug)]
pub struct FrameWriter<'a> {
    pub(crate) out: &'a mut Vec<u8>,
    pub(crate) start: usize,
    is_finished: bool,
}

impl<'a> FrameWriter<'a> {
    /// Starts a request. Sets the flags TOKEN, FIRST_ATTEMPT, EXPIRY and KEYSPACE to match `token`
    /// and the header.
    #[inline]
    pub fn request(
        out: &'a mut Vec<u8>,
        header: &RequestHeader,
        token: Option<&[u8; TOKEN_BYTES]>,
    ) -> Self {
        let mut header = *header;
        let has_keyspace = header.keyspace != KeyspaceId::DEFAULT;
        header.flags.set(RequestFlags::TOKEN, token.is_some());
        header.flags.set(RequestFlags::FIRST_ATTEMPT, header.first_attempt.is_some());
        header.flags.set(RequestFlags::EXPIRY, header.expiry.is_some());
        header.flags.set(RequestFlags::KEYSPACE, has_keyspace);
        let start = out.len();
        out.extend_from_slice(header.to_wire().as_bytes());
        if let Some(token) = token {
            out.extend_from_slice(token);
        }
        if let Some(time) = header.first_attempt {
            out.extend_from_slice(&time.to_le_bytes());
        }
        if let Some(expiry) = header.expiry {
            out.extend_from_slice(&expiry.0.to_le_bytes());
        }
        if has_keyspace {
            out.extend_from_slice(&header.keyspace.0.to_le_bytes());
        }
        Self { out, start, is_finished: false }
    }

    #[inline]
    pub fn reply(out: &'a mut Vec<u8>, header: &ReplyHeader) -> Self {
        let start = out.len();
        out.extend_from_slice(header.to_wire().as_bytes());
        Self { out, start, is_finished: false }
    }

    /// The output buffer: append the body, change nothing before it.
    #[inline]
    pub fn body(&mut self) -> &mut Vec<u8> {
        self.out
    }

    /// Length of the frame so far, header included.
    pub fn len(&self) -> usize {
        self.out.len() - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.len() <= HEADER_BYTES
    }

    /// Replaces the header of a reply: status, flags and times are often known last.
    #[inline]
    pub fn set_reply_header(&mut self, header: &ReplyHeader) {
        let written = &mut self.out[self.start..self.start + HEADER_BYTES];
        written.copy_from_slice(header.to_wire().as_bytes());
    }

    /// Writes length and checksum. Returns the length of the frame.
    ///
    /// # Panics
    /// If the frame exceeds 4 GiB, far above any configurable limit.
    #[inline]
    pub fn finish(self) -> usize {
        let frame = &mut self.out[self.start..];
        let crc = coronet_crc::crc32c(&frame[CHECKSUM_START_OFFSET..]);
        frame[4..CHECKSUM_START_OFFSET].copy_from_slice(&crc.to_le_bytes());
        self.finish_without_checksum()
    }

    /// Like [`Self::finish`], for a reply to a front end, which stays in this process.
    #[inline]
    pub fn finish_without_checksum(mut self) -> usize {
        self.is_finished = true;
        let frame = &mut self.out[self.start..];
        let len = frame.len();
        assert!(len <= u32::MAX as usize, "frame has {len} bytes, the limit is 4 GiB");
        frame[..4].copy_from_slice(&((len - 4) as u32).to_le_bytes());
        len
    }
}

impl Drop for FrameWriter<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.out.truncate(self.start);
        }
    }
}
