//! The messages of healthy requests, borrowed from their bytes.
//!
//! A [`Record`] is an encoded merge, read or step of [`PeerMessage`](super::PeerMessage), and an
//! [`Answer`] an encoded response. So either node can treat them like any other message.

use coronet_ring::bytes::Reader;
use coronet_ring::rpc::{Call, Durability, Reply};
use coronet_ring::{Cycle, KeyspaceId, PartitionId};

use super::call::decode_step;
use super::fields::write_bytes;
use super::kinds;
use super::reply::decode_promise;

/// Kind, RPC id, topology, timeout, cycle, keyspace, partition and the length of the key.
const HEADER_BYTES: usize = 39;
const KEYSPACE_AT: usize = 29;
/// One extension, of type 3 and 8 bytes.
const HEAD_PREFIX: [u8; 6] = [1, 3, 8, 0, 0, 0];
/// Two extensions: that one, then one of type 4 and 8 bytes.
const SUMMED_HEAD_PREFIX: [u8; 6] = [2, 3, 8, 0, 0, 0];
const SUM_PREFIX: [u8; 5] = [4, 8, 0, 0, 0];

/// The fields up to the key are those of [`PeerMessage::Request`](super::PeerMessage::Request).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    pub rpc_id: u64,
    pub topology: u64,
    pub timeout_us: u32,
    pub cycle: Cycle,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub key: &'a [u8],
    pub action: RecordAction<'a>,
    /// The [hash of a head](coronet_ring::ObjectRef::hash_head). A replica whose copy has it stores
    /// the object of a merge unchanged, and answers a read with this hash as the digest.
    pub head: Option<u64>,
    /// What the object with that head adds to the sums of its leaf. In the ordered read of an absent key,
    /// the time at which its coordinator has found none, in milliseconds since the Unix epoch.
    pub sum: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordAction<'a> {
    Merge {
        object: &'a [u8],
        durability: Durability,
    },
    Read {
        max_inline_bytes: u32,
    },
    MonotonicRead {
        is_whole: bool,
    },
    /// The bytes of a [`Step`](coronet_ring::rpc::step::Step), which may not decode.
    Step(&'a [u8]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer<'a> {
    Stored,
    Digest(u64),
    Copy(Option<&'a [u8]>),
    /// The bytes of a [`Promise`](coronet_ring::rpc::step::Promise), which may not decode.
    Promise(&'a [u8]),
}

impl<'a> Record<'a> {
    #[inline(always)]
    pub fn write(&self, into: &mut Vec<u8>) {
        let mut header = [0; HEADER_BYTES];
        header[0] = match self.action {
            RecordAction::Merge { .. } => kinds::CALL_MERGE,
            RecordAction::Read { .. } => kinds::CALL_READ,
            RecordAction::MonotonicRead { .. } => kinds::CALL_MONOTONIC_READ,
            RecordAction::Step(_) => kinds::CALL_STEP,
        };
        header[1..9].copy_from_slice(&self.rpc_id.to_le_bytes());
        header[9..17].copy_from_slice(&self.topology.to_le_bytes());
        header[17..21].copy_from_slice(&self.timeout_us.to_le_bytes());
        header[21..29].copy_from_slice(&self.cycle.0.to_le_bytes());
        header[29..33].copy_from_slice(&self.keyspace.0.to_le_bytes());
        header[33..35].copy_from_slice(&self.partition.0.to_le_bytes());
        header[35..].copy_from_slice(&encode_len(self.key));
        into.extend_from_slice(&header);
        into.extend_from_slice(self.key);
        match self.action {
            RecordAction::Merge { object, durability } => {
                into.extend_from_slice(&encode_len(object));
                into.extend_from_slice(object);
                into.extend_from_slice(&[durability as u8, 0]);
            }
            RecordAction::Read { max_inline_bytes } => {
                into.extend_from_slice(&max_inline_bytes.to_le_bytes());
            }
            RecordAction::MonotonicRead { is_whole } => into.push(is_whole.into()),
            RecordAction::Step(step) => write_bytes(step, into),
        }
        let Some(head) = self.head else { return into.push(0) };
        let mut end = [0; 27];
        end[..6].copy_from_slice(if self.sum.is_some() {
            &SUMMED_HEAD_PREFIX
        } else {
            &HEAD_PREFIX
        });
        end[6..14].copy_from_slice(&head.to_le_bytes());
        let Some(sum) = self.sum else { return into.extend_from_slice(&end[..14]) };
        end[14..19].copy_from_slice(&SUM_PREFIX);
        end[19..].copy_from_slice(&sum.to_le_bytes());
        into.extend_from_slice(&end);
    }

    /// Only for a message that is a record.
    #[inline]
    pub fn parse_key(message: &'a [u8]) -> Option<(KeyspaceId, PartitionId, &'a [u8])> {
        let mut reader = Reader::new(message.get(KEYSPACE_AT..)?);
        Some((KeyspaceId(reader.u32()?), PartitionId(reader.u16()?), read_slice(&mut reader)?))
    }

    #[inline]
    pub fn is_step(message: &[u8]) -> bool {
        message.first() == Some(&kinds::CALL_STEP)
    }

    /// `None` for any other message, also for a merge with a hint or with further extensions.
    #[inline(always)]
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let (header, rest) = message.split_first_chunk::<HEADER_BYTES>()?;
        let mut header = Reader::new(header);
        let mut rest = Reader::new(rest);
        let kind = header.u8()?;
        let record = Record {
            rpc_id: header.u64()?,
            topology: header.u64()?,
            timeout_us: header.u32()?,
            cycle: Cycle(header.u64()?),
            keyspace: KeyspaceId(header.u32()?),
            partition: PartitionId(header.u16()?),
            key: rest.take(header.u32()? as usize)?,
            action: RecordAction::read(kind, &mut rest)?,
            head: None,
            sum: None,
        };
        let read_last = |end: &[u8]| Some(u64::from_le_bytes(end.try_into().ok()?));
        let (head, sum) = match rest.rest() {
            [0] => return Some(record),
            end @ [1, ..] => (read_last(end.strip_prefix(&HEAD_PREFIX)?)?, None),
            end => {
                let (head, end) = end.strip_prefix(&SUMMED_HEAD_PREFIX)?.split_first_chunk()?;
                (u64::from_le_bytes(*head), Some(read_last(end.strip_prefix(&SUM_PREFIX)?)?))
            }
        };
        Some(Record { head: Some(head), sum, ..record })
    }
}

impl<'a> RecordAction<'a> {
    #[inline(always)]
    fn read(kind: u8, reader: &mut Reader<'a>) -> Option<Self> {
        match kind {
            kinds::CALL_READ => Some(RecordAction::Read { max_inline_bytes: reader.u32()? }),
            kinds::CALL_MERGE => Some(RecordAction::Merge {
                object: read_slice(reader)?,
                durability: match reader.array()? {
                    [0, 0] => Durability::Durable,
                    [1, 0] => Durability::Buffered,
                    _ => return None,
                },
            }),
            kinds::CALL_STEP => read_slice(reader).map(RecordAction::Step),
            kinds::CALL_MONOTONIC_READ => {
                let is_whole = reader.u8().filter(|flag| *flag <= 1)? == 1;
                Some(RecordAction::MonotonicRead { is_whole })
            }
            _ => None,
        }
    }

    pub fn to_call(self) -> Call {
        match self {
            RecordAction::Merge { object, durability } => {
                Call::Merge { object: object.to_vec(), durability, hint_for: None }
            }
            RecordAction::Read { max_inline_bytes } => Call::Read { max_inline_bytes },
            RecordAction::MonotonicRead { is_whole } => Call::MonotonicRead { is_whole },
            RecordAction::Step(step) => decode_step(step),
        }
    }
}

impl<'a> Answer<'a> {
    #[inline]
    pub fn write(self, rpc_id: u64, into: &mut Vec<u8>) {
        let mut header = [0; 9];
        header[0] = match self {
            Answer::Stored => kinds::REPLY_STORED,
            Answer::Digest(_) => kinds::REPLY_DIGEST,
            Answer::Copy(_) => kinds::REPLY_COPY,
            Answer::Promise(_) => kinds::REPLY_PROMISE,
        };
        header[1..].copy_from_slice(&rpc_id.to_le_bytes());
        into.extend_from_slice(&header);
        match self {
            Answer::Stored => {}
            Answer::Digest(digest) => into.extend_from_slice(&digest.to_le_bytes()),
            Answer::Copy(None) => into.push(0),
            Answer::Copy(Some(copy)) => {
                into.push(1);
                into.extend_from_slice(&encode_len(copy));
                into.extend_from_slice(copy);
            }
            Answer::Promise(promise) => write_bytes(promise, into),
        }
        into.push(0);
    }

    /// The RPC id of any response, and its content if that is an answer.
    #[inline]
    pub fn parse(message: &'a [u8]) -> Option<(u64, Option<Self>)> {
        let mut reader = Reader::new(message);
        let kind = reader.u8().filter(|kind| kinds::is_reply(*kind))?;
        Some((reader.u64()?, Self::read(kind, &mut reader).filter(|_| reader.rest() == [0])))
    }

    #[inline]
    fn read(kind: u8, reader: &mut Reader<'a>) -> Option<Self> {
        match kind {
            kinds::REPLY_STORED => Some(Answer::Stored),
            kinds::REPLY_DIGEST => reader.u64().map(Answer::Digest),
            kinds::REPLY_PROMISE => read_slice(reader).map(Answer::Promise),
            kinds::REPLY_COPY => match reader.u8()? {
                0 => Some(Answer::Copy(None)),
                1 => Some(Answer::Copy(Some(read_slice(reader)?))),
                _ => None,
            },
            _ => None,
        }
    }

    pub fn to_reply(self) -> Reply {
        match self {
            Answer::Stored => Reply::Stored,
            Answer::Digest(digest) => Reply::Digest(digest),
            Answer::Copy(copy) => Reply::Copy(copy.map(<[u8]>::to_vec)),
            Answer::Promise(promise) => decode_promise(promise),
        }
    }

    #[inline]
    pub fn count_copy_bytes(self) -> usize {
        match self {
            Answer::Copy(Some(bytes)) | Answer::Promise(bytes) => bytes.len(),
            Answer::Stored | Answer::Digest(_) | Answer::Copy(None) => 0,
        }
    }
}

#[inline]
fn encode_len(bytes: &[u8]) -> [u8; 4] {
    (bytes.len() as u32).to_le_bytes() // messages are far below 4 GiB
}

#[inline]
fn read_slice<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = reader.u32()?;
    reader.take(len as usize)
}

#[cfg(test)]
mod tests {
    use coronet_ring::rpc::step::{EncodedStep, Promise, Wish};

    use super::*;
    use crate::PeerMessage;

    fn parse_as_message(bytes: &[u8]) -> Option<PeerMessage> {
        if let Some((rpc_id, answer)) = Answer::parse(bytes) {
            return Some(PeerMessage::Response { rpc_id, response: answer?.to_reply() });
        }
        Record::parse(bytes).map(|record| PeerMessage::Request {
            rpc_id: record.rpc_id,
            topology: record.topology,
            timeout_us: record.timeout_us,
            cycle: record.cycle,
            keyspace: record.keyspace.0,
            partition: record.partition,
            key: record.key.to_vec(),
            request: record.action.to_call(),
        })
    }

    /// Also after any damage, the borrowed form is that of the decoded message or is refused.
    fn compare_with_decoder(bytes: &[u8]) {
        assert_eq!(parse_as_message(bytes), Some(PeerMessage::decode(bytes).unwrap()));
        assert_eq!(parse_as_message(&[bytes, &[0]].concat()), None);
        for bit in 0..bytes.len() * 8 {
            assert_eq!(parse_as_message(&bytes[..bit / 8]), None);
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            if let Some(message) = parse_as_message(&damaged) {
                assert_eq!(PeerMessage::decode(&damaged), Ok(message));
            }
        }
    }

    #[test]
    fn records_are_ordinary_requests() {
        let merge = RecordAction::Merge { object: b"object", durability: Durability::Buffered };
        let step = EncodedStep::prepare(7, b"key", Wish::default());
        let others = [
            RecordAction::Read { max_inline_bytes: 7 },
            RecordAction::MonotonicRead { is_whole: true },
            RecordAction::Step(step.as_bytes()),
        ];
        for action in [merge].into_iter().chain(others) {
            for head in [None, Some(8)] {
                let record = Record {
                    rpc_id: 1,
                    topology: 2,
                    timeout_us: 3,
                    cycle: Cycle(4),
                    keyspace: KeyspaceId(5),
                    partition: PartitionId(6),
                    key: b"key",
                    action,
                    head,
                    sum: None,
                };
                let mut bytes = Vec::new();
                record.write(&mut bytes);
                assert_eq!(Record::parse(&bytes), Some(record));
                assert_eq!(
                    bytes.ends_with(b"\x01\x03\x08\0\0\0\x08\0\0\0\0\0\0\0"),
                    head.is_some()
                );
                compare_with_decoder(&bytes);
                bytes.clear();
                Record { sum: Some(9), ..record }.write(&mut bytes);
                assert_eq!(
                    Record::parse(&bytes),
                    Some(Record { sum: head.and(Some(9)), ..record })
                );
                assert_eq!(bytes.ends_with(b"\x04\x08\0\0\0\x09\0\0\0\0\0\0\0"), head.is_some());
                compare_with_decoder(&bytes);
            }
        }
    }

    #[test]
    fn answers_are_ordinary_responses() {
        let copy = Answer::Copy(Some(b"copy"));
        let mut promise = Vec::new();
        Promise::default().write(&mut promise);
        let promise = Answer::Promise(&promise);
        for answer in [Answer::Stored, Answer::Digest(2), Answer::Copy(None), copy, promise] {
            let mut bytes = Vec::new();
            answer.write(1, &mut bytes);
            assert_eq!(Answer::parse(&bytes), Some((1, Some(answer))));
            compare_with_decoder(&bytes);
        }
    }
}
