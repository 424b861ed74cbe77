//! The reply to a conditional write.

use coronet_model::Hlc;
use coronet_model::bytes::Reader;

use super::{DecodeError, GetReply, PutReply, read_u16_bytes};

/// Has the status "success" whether or not the condition held. Body: applied u8; if 1, that of a
/// PUT or MUTATE reply; then that of a GET reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConditionalReply<'a> {
    /// `None` if the condition failed.
    pub written: Option<PutReply<'a>>,
    /// The values on which the condition was tested. Empty after a write that has not asked for
    /// them.
    pub found: GetReply<'a>,
}

impl<'a> ConditionalReply<'a> {
    /// The caller appends the body of a GET reply.
    pub fn write_start(body: &mut Vec<u8>, written: Option<PutReply<'_>>) {
        body.push(written.is_some().into());
        if let Some(written) = written {
            PutReply::write(body, written.hlc, |into| into.extend_from_slice(written.context));
        }
    }

    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let written = match reader.u8().ok_or(DecodeError::Truncated("applied"))? {
            0 => None,
            1 => Some(PutReply {
                hlc: Hlc(reader.u64().ok_or(DecodeError::Truncated("timestamp"))?),
                context: read_u16_bytes(&mut reader, "context")?,
            }),
            _ => return Err(DecodeError::OutOfBounds("applied")),
        };
        Ok(Self { written, found: GetReply::decode(reader.rest())? })
    }
}
