//! WATCH: one page of the change feed.

use coronet_model::Conflicts;
use coronet_model::bytes::Reader;
use coronet_model::feed::{FeedOrigin, MAX_POSITION_BYTES};

use super::{DecodeError, expect_end};
use crate::limits::Limits;

/// Small, because each poll sends the prefix to every data core of the cluster.
const MAX_PREFIX_BYTES: u32 = 1024;
const FLAG_CAUGHT_UP: u8 = 1;
const FLAG_LAST_WRITE_WINS: u8 = 2;

/// How a page encodes the object of each change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ChangeFormat {
    /// As replicas store it, see [`ObjectRef`](coronet_model::ObjectRef).
    #[default]
    Object = 0,
    /// The timestamp u64 of the newest write, and the body of the reply to a GET at that time.
    GetReply = 1,
}

/// The body of a WATCH request: origin u8, format u8, wait u16, prefix and position (each u32
/// length, bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WatchBody<'a> {
    /// Applies if `position` is empty.
    pub origin: FeedOrigin,
    pub format: ChangeFormat,
    /// Longest wait for a change, in milliseconds; the node may end it sooner.
    pub wait_ms: u16,
    /// Empty for all keys.
    pub prefix: &'a [u8],
    /// The position of the previous page; empty to request a first position.
    pub position: &'a [u8],
}

impl<'a> WatchBody<'a> {
    /// A node shortens longer waits to 1 s, so that they do not delay its shutdown.
    pub const MAX_WAIT_MS: u16 = 1000;

    pub fn write(&self, body: &mut Vec<u8>) {
        body.push(self.origin as u8);
        body.push(self.format as u8);
        body.extend_from_slice(&self.wait_ms.to_le_bytes());
        write_field(body, self.prefix);
        write_field(body, self.position);
    }

    pub fn decode(body: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let origin = reader.u8().ok_or(DecodeError::Truncated("origin"))?;
        let origin = FeedOrigin::from_u8(origin).ok_or(DecodeError::OutOfBounds("origin"))?;
        let format = match reader.u8().ok_or(DecodeError::Truncated("format"))? {
            0 => ChangeFormat::Object,
            1 => ChangeFormat::GetReply,
            _ => return Err(DecodeError::OutOfBounds("format")),
        };
        let wait_ms = reader.u16().ok_or(DecodeError::Truncated("wait"))?;
        let prefix = read_field(&mut reader, "prefix")?;
        let position = read_field(&mut reader, "position")?;
        let len = prefix.len() as u32; // read from a u32
        let limit = limits.max_key.min(MAX_PREFIX_BYTES);
        if len > limit {
            return Err(DecodeError::KeyTooLarge { len, limit });
        }
        if position.len() > MAX_POSITION_BYTES {
            return Err(DecodeError::OutOfBounds("length of the position"));
        }
        expect_end(&reader)?;
        Ok(WatchBody { origin, format, wait_ms, prefix, position })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangedKey<'a> {
    pub key: &'a [u8],
    /// A replica's copy after the change, in the requested [`ChangeFormat`].
    pub object: &'a [u8],
}

impl ChangedKey<'_> {
    /// Appends the change to an encoded page.
    pub fn write(&self, body: &mut Vec<u8>) {
        write_field(body, self.key);
        write_field(body, self.object);
    }
}

/// The reply to a WATCH: flags u8, missing nodes u16, position, then key and object of each change
/// up to the end of the frame. Position, keys and objects follow a u32 length.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchPage<'a> {
    /// The nodes that have responded have no further changes.
    pub is_caught_up: bool,
    /// Determines which siblings of an object a read would return.
    pub conflicts: Conflicts,
    pub missing_nodes: u16,
    /// The position after the changes.
    pub position: &'a [u8],
    pub changes: Vec<ChangedKey<'a>>,
}

impl<'a> WatchPage<'a> {
    pub fn write(&self, body: &mut Vec<u8>) {
        let mut flags = if self.is_caught_up { FLAG_CAUGHT_UP } else { 0 };
        if self.conflicts == Conflicts::LastWriteWins {
            flags |= FLAG_LAST_WRITE_WINS;
        }
        body.push(flags);
        body.extend_from_slice(&self.missing_nodes.to_le_bytes());
        write_field(body, self.position);
        self.changes.iter().for_each(|change| change.write(body));
    }

    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let flags = reader.u8().ok_or(DecodeError::Truncated("flags"))?;
        let mut page = WatchPage {
            is_caught_up: flags & FLAG_CAUGHT_UP != 0,
            conflicts: match flags & FLAG_LAST_WRITE_WINS {
                0 => Conflicts::Siblings,
                _ => Conflicts::LastWriteWins,
            },
            missing_nodes: reader.u16().ok_or(DecodeError::Truncated("missing nodes"))?,
            position: read_field(&mut reader, "position")?,
            changes: Vec::new(),
        };
        while !reader.is_empty() {
            let key = read_field(&mut reader, "key")?;
            page.changes.push(ChangedKey { key, object: read_field(&mut reader, "object")? });
        }
        Ok(page)
    }
}

fn write_field(body: &mut Vec<u8>, bytes: &[u8]) {
    body.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // a frame is below 4 GiB
    body.extend_from_slice(bytes);
}

fn read_field<'a>(reader: &mut Reader<'a>, name: &'static str) -> Result<&'a [u8], DecodeError> {
    let len = reader.u32().ok_or(DecodeError::Truncated(name))?;
    reader.take(len as usize).ok_or(DecodeError::Truncated(name))
}
