//! Decodes and encodes requests of every operation.

use coronet_model::ObjectRef;
use coronet_model::bytes::Reader;
use coronet_model::causality::context::MAX_CONTEXT_BYTES;
use coronet_model::conditional::{Action, ConditionalWrite, RecordValue};

use super::admin::AdminRequest;
use super::checkpoint::CheckpointRequest;
use super::cluster::ClusterRequest;
use super::hello::Hello;
use super::keyspace::KeyspaceRequest;
use super::list::ListBody;
use super::multi::KeyList;
use super::selection::SelectiveGet;
use super::trace::TraceRequest;
use super::watch::WatchBody;
use super::{DecodeError, check_key_len, expect_end, read_key};
use crate::frame::{FrameWriter, RequestFlags, RequestFrame, RequestHeader, TOKEN_BYTES};
use crate::limits::Limits;
use crate::op::Op;
use crate::report::ReportKind;

/// The body of a PUT: key length u32, context length u16, key, context, then the value up to the
/// end of the frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutBody<'a> {
    pub key: &'a [u8],
    /// Causal context of the client's last read or write of the key; empty for a blind write.
    pub context: &'a [u8],
    pub value: &'a [u8],
}

/// The body of a DELETE: key length u32, context length u16, key, context.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeleteBody<'a> {
    pub key: &'a [u8],
    /// Causal context of the client's last read or write of the key; empty for a blind delete.
    pub context: &'a [u8],
}

/// A decoded request, borrowed from its frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request<'a> {
    /// The reply returns these bytes.
    Ping(&'a [u8]),
    Hello(Hello<'a>),
    Put(PutBody<'a>),
    /// Body: key (u32 length, bytes).
    Get {
        key: &'a [u8],
    },
    Delete(DeleteBody<'a>),
    /// The value is an encoded [`Mutation`](crate::Mutation), which the issuing replica validates.
    Mutate(PutBody<'a>),
    /// The value is an encoded object; only the limit for frames bounds it.
    Restore(PutBody<'a>),
    Checkpoint(CheckpointRequest<'a>),
    MultiGet(KeyList<'a>),
    List(ListBody<'a>),
    Watch(WatchBody<'a>),
    /// Empty body.
    Stats,
    /// Body: key (u32 length, bytes).
    Route {
        key: &'a [u8],
    },
    /// Empty body.
    Topology,
    Keyspace(KeyspaceRequest<'a>),
    Admin(AdminRequest<'a>),
    Cluster(ClusterRequest<'a>),
    Report(ReportKind),
    Trace(TraceRequest),
}

impl<'a> Request<'a> {
    /// Decodes the body of a frame. Refuses keys and values beyond `limits`.
    #[inline(always)]
    pub fn decode(frame: &RequestFrame<'a>, limits: &Limits) -> Result<Self, DecodeError> {
        let body = frame.body;
        match frame.header.op {
            Op::Get if frame.header.flags.contains(RequestFlags::SELECTION) => {
                Ok(Request::Get { key: SelectiveGet::decode(body, limits)?.key })
            }
            Op::Get => Ok(Request::Get { key: decode_key(body, limits)? }),
            Op::Put => Ok(Request::Put(decode_put(frame, limits)?)),
            Op::Mutate => Ok(Request::Mutate(decode_put(frame, limits)?)),
            Op::Delete => {
                let write = decode_write(body, limits)?;
                expect_end(&Reader::new(write.value))?;
                Ok(Request::Delete(DeleteBody { key: write.key, context: write.context }))
            }
            Op::Restore => Ok(Request::Restore(decode_put(frame, limits)?)),
            Op::Checkpoint => Ok(Request::Checkpoint(CheckpointRequest::decode(body)?)),
            Op::MultiGet => Ok(Request::MultiGet(KeyList::decode(body, limits)?)),
            Op::List => Ok(Request::List(ListBody::decode(body, limits)?)),
            Op::Watch => Ok(Request::Watch(WatchBody::decode(body, limits)?)),
            Op::Route => Ok(Request::Route { key: decode_key(body, limits)? }),
            Op::Ping => Ok(Request::Ping(body)),
            Op::Hello => Ok(Request::Hello(Hello::decode(body)?)),
            Op::Stats => expect_end(&Reader::new(body)).map(|()| Request::Stats),
            Op::Admin => Ok(Request::Admin(AdminRequest::decode(body)?)),
            Op::Cluster => Ok(Request::Cluster(ClusterRequest::decode(body)?)),
            Op::Report => Ok(Request::Report(ReportKind::decode(body)?)),
            Op::Trace => Ok(Request::Trace(TraceRequest::decode(body)?)),
            Op::Topology => expect_end(&Reader::new(body)).map(|()| Request::Topology),
            Op::Keyspace => Ok(Request::Keyspace(KeyspaceRequest::decode(body)?)),
        }
    }

    /// Like [`Self::decode`]. Also returns the selection of a GET, which is empty for a whole value.
    #[inline(always)]
    pub fn decode_with_selection(
        frame: &RequestFrame<'a>,
        limits: &Limits,
    ) -> Result<(Self, &'a [u8]), DecodeError> {
        if frame.header.op == Op::Get && frame.header.flags.contains(RequestFlags::SELECTION) {
            let SelectiveGet { key, selection } = SelectiveGet::decode(frame.body, limits)?;
            return Ok((Request::Get { key }, selection));
        }
        Ok((Self::decode(frame, limits)?, &[]))
    }

    /// Refuses a request for one key that [`Self::decode`] would refuse.
    #[inline(always)]
    pub fn check_limits(&self, header: &RequestHeader, limits: &Limits) -> Result<(), DecodeError> {
        let Some(key) = self.key() else { return Ok(()) };
        check_key_len(key.len().try_into().unwrap_or(u32::MAX), limits)?;
        match self {
            Request::Delete(delete) => check_context_len(delete.context.len()),
            Request::Put(put) | Request::Mutate(put) | Request::Restore(put) => {
                check_context_len(put.context.len())?;
                check_value(header, put.value, limits)
            }
            _ => Ok(()),
        }
    }

    /// The key of a GET or a write.
    #[inline(always)]
    pub fn key(&self) -> Option<&'a [u8]> {
        match self {
            Request::Get { key } => Some(key),
            Request::Put(put) | Request::Mutate(put) | Request::Restore(put) => Some(put.key),
            Request::Delete(delete) => Some(delete.key),
            _ => None,
        }
    }

    pub fn op(&self) -> Op {
        match self {
            Request::Ping(_) => Op::Ping,
            Request::Hello(_) => Op::Hello,
            Request::Put(_) => Op::Put,
            Request::Get { .. } => Op::Get,
            Request::Delete(_) => Op::Delete,
            Request::Mutate(_) => Op::Mutate,
            Request::Restore(_) => Op::Restore,
            Request::Checkpoint(_) => Op::Checkpoint,
            Request::MultiGet(_) => Op::MultiGet,
            Request::List(_) => Op::List,
            Request::Watch(_) => Op::Watch,
            Request::Stats => Op::Stats,
            Request::Topology => Op::Topology,
            Request::Keyspace(_) => Op::Keyspace,
            Request::Admin(_) => Op::Admin,
            Request::Cluster(_) => Op::Cluster,
            Request::Report(_) => Op::Report,
            Request::Trace(_) => Op::Trace,
            Request::Route { .. } => Op::Route,
        }
    }

    /// Appends a complete frame and returns its length. Overrides the header's operation with the
    /// request's. Does not check limits: the node does.
    pub fn encode(
        &self,
        header: &RequestHeader,
        token: Option<&[u8; TOKEN_BYTES]>,
        out: &mut Vec<u8>,
    ) -> usize {
        let header = RequestHeader { op: self.op(), ..*header };
        let mut frame = FrameWriter::request(out, &header, token);
        self.write_body(frame.body());
        frame.finish()
    }

    pub(super) fn write_body(&self, body: &mut Vec<u8>) {
        match self {
            Request::Ping(bytes) => body.extend_from_slice(bytes),
            Request::Hello(hello) => hello.write(body),
            Request::Put(put) | Request::Mutate(put) | Request::Restore(put) => {
                write_key_and_context(body, put.key, put.context);
                body.extend_from_slice(put.value);
            }
            Request::Get { key } | Request::Route { key } => write_key(body, key),
            Request::Delete(delete) => write_key_and_context(body, delete.key, delete.context),
            Request::Checkpoint(request) => request.write(body),
            Request::MultiGet(keys) => keys.write(body),
            Request::List(list) => list.write(body),
            Request::Watch(watch) => watch.write(body),
            Request::Trace(trace) => trace.write(body),
            Request::Keyspace(request) => request.write(body),
            Request::Admin(admin) => admin.write(body),
            Request::Cluster(request) => request.write(body),
            Request::Report(kind) => body.push(*kind as u8),
            Request::Stats | Request::Topology => {}
        }
    }
}

#[inline(always)]
fn decode_put<'a>(frame: &RequestFrame<'a>, limits: &Limits) -> Result<PutBody<'a>, DecodeError> {
    let put = decode_write(frame.body, limits)?;
    check_value(&frame.header, put.value, limits)?;
    Ok(put)
}

#[inline(always)]
fn check_value(header: &RequestHeader, value: &[u8], limits: &Limits) -> Result<(), DecodeError> {
    let len = match header.op {
        Op::Restore => return check_object(value),
        Op::Put if header.flags.contains(RequestFlags::LINEARIZABLE) => measure_conditional(value)?,
        _ => value.len(),
    };
    if len > limits.max_value as usize {
        return Err(DecodeError::ValueTooLarge { len, limit: limits.max_value });
    }
    Ok(())
}

/// The bytes of the values that a conditional write would store.
#[cold]
fn measure_conditional(value: &[u8]) -> Result<usize, DecodeError> {
    let write = ConditionalWrite::decode(value).ok_or(DecodeError::OutOfBounds("condition"))?;
    let Action::Import(record) = write.action else { return Ok(write.value().len()) };
    let values = RecordValue::decode_all(record).ok_or(DecodeError::OutOfBounds("record"))?;
    Ok(values.iter().map(|value| value.bytes.len()).sum())
}

#[cold]
fn check_object(value: &[u8]) -> Result<(), DecodeError> {
    match ObjectRef::decode(value) {
        Ok(object) if !object.is_empty() => Ok(()),
        _ => Err(DecodeError::OutOfBounds("object")),
    }
}

#[inline]
fn check_context_len(len: usize) -> Result<(), DecodeError> {
    if len > MAX_CONTEXT_BYTES { Err(DecodeError::ContextTooLarge(len)) } else { Ok(()) }
}

#[inline]
fn decode_key<'a>(body: &'a [u8], limits: &Limits) -> Result<&'a [u8], DecodeError> {
    let mut reader = Reader::new(body);
    let key = read_key(&mut reader, limits)?;
    expect_end(&reader)?;
    Ok(key)
}

/// Decodes key and context. The remaining bytes become the value, without a check of their length.
#[inline]
fn decode_write<'a>(body: &'a [u8], limits: &Limits) -> Result<PutBody<'a>, DecodeError> {
    let mut reader = Reader::new(body);
    let key = reader.u32().ok_or(DecodeError::Truncated("lengths"))?;
    let context = reader.u16().ok_or(DecodeError::Truncated("lengths"))?;
    check_key_len(key, limits)?;
    let context = usize::from(context);
    check_context_len(context)?;
    let key = reader.take(key as usize).ok_or(DecodeError::Truncated("key"))?;
    let context = reader.take(context).ok_or(DecodeError::Truncated("context"))?;
    Ok(PutBody { key, context, value: reader.rest() })
}

pub(super) fn write_key(body: &mut Vec<u8>, key: &[u8]) {
    body.extend_from_slice(&(key.len() as u32).to_le_bytes()); // a frame is below 4 GiB
    body.extend_from_slice(key);
}

/// Truncates a context that overflows the length field; the node then refuses it as damaged.
fn write_key_and_context(body: &mut Vec<u8>, key: &[u8], context: &[u8]) {
    let context = &context[..context.len().min(usize::from(u16::MAX))];
    body.extend_from_slice(&(key.len() as u32).to_le_bytes());
    body.extend_from_slice(&(context.len() as u16).to_le_bytes()); // at most 65,535
    body.extend_from_slice(key);
    body.extend_from_slice(context);
}
