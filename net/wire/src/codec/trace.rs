//! TRACE: records the requests that one data core receives, without keys and values.

use coronet_model::bytes::Reader;

use super::{DecodeError, expect_end};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum TraceAction {
    /// Begins to record the keyspace of the request's header. Earlier releases, whose records are
    /// shorter, have the number 1.
    Start = 4,
    /// Takes the oldest records.
    Read = 2,
    /// Takes the oldest records and ends the recording; the remaining records count as dropped.
    Stop = 3,
}

/// The body of a TRACE request: action u8, session u64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceRequest {
    pub action: TraceAction,
    /// A random number that identifies the recording and seeds its hashes of keys.
    pub session: u64,
}

impl TraceRequest {
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let action = match reader.u8().ok_or(DecodeError::Truncated("action"))? {
            4 => TraceAction::Start,
            2 => TraceAction::Read,
            3 => TraceAction::Stop,
            _ => return Err(DecodeError::OutOfBounds("action")),
        };
        let session = reader.u64().ok_or(DecodeError::Truncated("session"))?;
        expect_end(&reader)?;
        Ok(TraceRequest { action, session })
    }

    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        body.push(self.action as u8);
        body.extend_from_slice(&self.session.to_le_bytes());
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum TracedOp {
    /// A GET, or one key of a MULTI_GET.
    #[default]
    Get = 1,
    Put = 2,
    Delete = 3,
    List = 4,
    /// Changes only the lifetime.
    Extend = 5,
    Increment = 6,
    /// Writes one field of a map, or one member of a set.
    SetField = 7,
    RemoveField = 8,
    PutIfPresent = 9,
    PutIfAbsent = 10,
    /// Has the size and lifetime of the value that it has left.
    Script = 11,
}

impl TracedOp {
    pub const ALL: [TracedOp; 11] = {
        use TracedOp::*;
        [
            Get,
            Put,
            Delete,
            List,
            Extend,
            Increment,
            SetField,
            RemoveField,
            PutIfPresent,
            PutIfAbsent,
            Script,
        ]
    };

    pub fn is_write(self) -> bool {
        !matches!(self, TracedOp::Get | TracedOp::List)
    }

    /// Whether the size is that of a whole value.
    pub fn has_value(self) -> bool {
        use TracedOp::{Put, PutIfAbsent, PutIfPresent, Script};
        matches!(self, Put | PutIfPresent | PutIfAbsent | Script)
    }
}

/// One request, or one step or field of it. The fields are encoded in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TraceRecord {
    /// Time since the start of the recording.
    pub micros: u64,
    /// Seeded hash of the key. A LIST hashes its cursor, or its prefix if it has no cursor.
    pub key_id: u64,
    pub key_bytes: u32,
    /// Bytes of the value, or of a field's name and value. LIST: most keys in the reply.
    pub size: u32,
    pub op: TracedOp,
    /// Of a write; 0 for none.
    pub lifetime_millis: u64,
    /// Seeded hash of the field or member.
    pub field_id: u32,
    /// No client has sent this write: it would store what the key had before its request.
    pub is_stored: bool,
}

impl TraceRecord {
    pub const BYTES: usize = 38;

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.micros.to_le_bytes());
        out.extend_from_slice(&self.key_id.to_le_bytes());
        out.extend_from_slice(&self.key_bytes.to_le_bytes());
        out.extend_from_slice(&self.size.to_le_bytes());
        out.push(self.op as u8);
        out.extend_from_slice(&self.lifetime_millis.to_le_bytes());
        out.extend_from_slice(&self.field_id.to_le_bytes());
        out.push(self.is_stored.into());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let truncated = DecodeError::Truncated("trace record");
        let micros = reader.u64().ok_or(truncated)?;
        let key_id = reader.u64().ok_or(truncated)?;
        let key_bytes = reader.u32().ok_or(truncated)?;
        let size = reader.u32().ok_or(truncated)?;
        let number = reader.u8().ok_or(truncated)?;
        let op = TracedOp::ALL.into_iter().find(|op| *op as u8 == number);
        let op = op.ok_or(DecodeError::OutOfBounds("traced operation"))?;
        let lifetime_millis = reader.u64().ok_or(truncated)?;
        let field_id = reader.u32().ok_or(truncated)?;
        let is_stored = reader.u8().ok_or(truncated)? != 0;
        Ok(TraceRecord {
            micros,
            key_id,
            key_bytes,
            size,
            op,
            lifetime_millis,
            field_id,
            is_stored,
        })
    }
}

/// The body of a TRACE reply: dropped u64, then records up to its end.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TraceBatch {
    /// Requests since the previous reply for which the core had no room.
    pub dropped: u64,
    /// Oldest first.
    pub records: Vec<TraceRecord>,
}

impl TraceBatch {
    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&self.dropped.to_le_bytes());
        self.records.iter().for_each(|record| record.write(body));
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let dropped = reader.u64().ok_or(DecodeError::Truncated("dropped records"))?;
        let mut records = Vec::with_capacity(reader.len() / TraceRecord::BYTES);
        while !reader.is_empty() {
            records.push(TraceRecord::read(&mut reader)?);
        }
        Ok(TraceBatch { dropped, records })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_exact_bytes_and_others_are_refused() {
        let request = TraceRequest { action: TraceAction::Read, session: 0x0107 };
        let mut body = Vec::new();
        request.write(&mut body);
        assert_eq!(body, [2, 7, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(TraceRequest::decode(&body), Ok(request));
        for invalid in [&body[..8], &[1; 9], &[4; 10]] {
            assert!(TraceRequest::decode(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn batch_has_exact_bytes_and_a_truncated_record_is_refused() {
        let record = TraceRecord {
            micros: 5,
            key_id: 6,
            key_bytes: 7,
            size: 8,
            op: TracedOp::Put,
            lifetime_millis: 9,
            field_id: 3,
            is_stored: true,
        };
        let batch = TraceBatch { dropped: 4, records: vec![record] };
        let mut body = Vec::new();
        batch.write(&mut body);
        assert_eq!(body[..24], [4u64, 5, 6].map(u64::to_le_bytes).concat());
        assert_eq!(body[24..], [7, 0, 0, 0, 8, 0, 0, 0, 2, 9, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 1]);
        assert_eq!(TraceBatch::decode(&body), Ok(batch));
        assert!(TraceBatch::decode(&body[..7 + TraceRecord::BYTES]).is_err());
    }
}
