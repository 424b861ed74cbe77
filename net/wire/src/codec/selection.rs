//! The body of a GET with the flag [`SELECTION`](RequestFlags::SELECTION): a key and a [`Selection`].

use coronet_model::bytes::Reader;
use coronet_model::data_types::Selection;

use super::request::write_key;
use super::{DecodeError, read_key};
use crate::frame::{FrameWriter, RequestFlags, RequestHeader};
use crate::limits::Limits;
use crate::op::Op;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelectiveGet<'a> {
    pub key: &'a [u8],
    /// An encoded [`Selection`].
    pub selection: &'a [u8],
}

impl<'a> SelectiveGet<'a> {
    /// Of key and selection together. The frame then fits the lowest limit that a node can have.
    pub const MAX_BYTES: usize = 15 << 10;

    pub fn has_valid_size(&self) -> bool {
        !self.selection.is_empty() && self.key.len() + self.selection.len() <= Self::MAX_BYTES
    }

    pub fn decode(body: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let get = SelectiveGet { key: read_key(&mut reader, limits)?, selection: reader.rest() };
        let is_valid = get.has_valid_size() && Selection::decode(get.selection).is_some();
        is_valid.then_some(get).ok_or(DecodeError::OutOfBounds("selection"))
    }

    /// Sets the operation and the flag. The caller finishes the frame.
    pub fn start_frame<'b>(&self, header: &RequestHeader, out: &'b mut Vec<u8>) -> FrameWriter<'b> {
        let flags = header.flags | RequestFlags::SELECTION;
        let mut frame =
            FrameWriter::request(out, &RequestHeader { op: Op::Get, flags, ..*header }, None);
        self.write(frame.body());
        frame
    }

    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        write_key(body, self.key);
        body.extend_from_slice(self.selection);
    }
}
