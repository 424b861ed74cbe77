//! Bodies of requests and replies.
//!
//! Decoders return views that borrow from the frame ([`Request`], [`GetReply`], [`ListPage`]), so a
//! node serves a PUT and a client reads a value without copying it first. Encoders append to the
//! body of a [`FrameWriter`](crate::FrameWriter); those with `Writer` in their name build a body
//! piece by piece, so a node can stop at a size limit.
//!
//! Integers are little endian. The documentation of each type gives its layout. Request decoders
//! check lengths against [`Limits`] before they take the bytes, and refuse trailing bytes; only
//! HELLO, ROUTE replies and error replies may grow in later versions.

mod admin;
mod checkpoint;
mod cluster;
mod conditional;
mod credentials;
mod cursor;
mod error;
mod hello;
mod keyspace;
mod list;
mod multi;
mod object;
mod packed;
mod reply;
mod request;
mod selection;
mod topology;
mod trace;
mod watch;

pub use admin::{AdminRequest, MAX_CHECKPOINT_NAME_BYTES, is_valid_checkpoint_name};
pub use checkpoint::{CheckpointAction, CheckpointFile, CheckpointRequest};
pub use cluster::ClusterRequest;
pub use conditional::ConditionalReply;
pub use credentials::{Credentials, CredentialsBuf, MAX_CREDENTIAL_BYTES};
pub use cursor::{Cursor, CursorError};
pub use error::{DecodeError, ErrorReply};
pub use hello::{Hello, HelloReply, negotiate_version};
pub use keyspace::{
    KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, MAX_SETTINGS, Settings,
};
pub use list::{ListBody, ListEntries, ListEntry, ListPage, ListPageWriter};
pub use multi::{KeyList, KeyListBuf, Keys, MultiGetResult, MultiGetResults, MultiGetWriter};
pub use object::{GetReply, GetReplyWriter, MutateReply, PutReply, ReplySibling, ReplySiblings};
pub use packed::PackedRequest;
pub use reply::{RouteReply, StatsReply};
pub use request::{DeleteBody, PutBody, Request};
pub use selection::SelectiveGet;
pub use topology::{TopologyNode, TopologyReply};
pub use trace::{TraceAction, TraceBatch, TraceRecord, TraceRequest, TracedOp};
pub use watch::{ChangeFormat, ChangedKey, WatchBody, WatchPage};

use coronet_model::bytes::Reader;

use crate::limits::Limits;

/// Reads a key: u32 length, bytes.
fn read_key<'a>(reader: &mut Reader<'a>, limits: &Limits) -> Result<&'a [u8], DecodeError> {
    let len = reader.u32().ok_or(DecodeError::Truncated("key length"))?;
    check_key_len(len, limits)?;
    reader.take(len as usize).ok_or(DecodeError::Truncated("key"))
}

fn check_key_len(len: u32, limits: &Limits) -> Result<(), DecodeError> {
    if len == 0 {
        return Err(DecodeError::EmptyKey);
    }
    if len > limits.max_key {
        return Err(DecodeError::KeyTooLarge { len, limit: limits.max_key });
    }
    Ok(())
}

/// Reads a u16 length and as many bytes.
fn read_u16_bytes<'a>(
    reader: &mut Reader<'a>,
    field: &'static str,
) -> Result<&'a [u8], DecodeError> {
    let len = reader.u16().ok_or(DecodeError::Truncated(field))?;
    reader.take(usize::from(len)).ok_or(DecodeError::Truncated(field))
}

/// Appends a u16 length and the bytes that `write` appends. Truncates them to 65,535, which no
/// field within its limits exceeds.
#[inline(always)]
fn write_u16_bytes(body: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let at = body.len();
    body.extend_from_slice(&[0; 2]);
    write(body);
    body.truncate(at + 2 + usize::from(u16::MAX));
    let len = (body.len() - at - 2) as u16; // at most 65,535
    body[at..at + 2].copy_from_slice(&len.to_le_bytes());
}

fn expect_end(reader: &Reader<'_>) -> Result<(), DecodeError> {
    if reader.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(reader.len())) }
}
