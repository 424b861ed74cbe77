//! The data that monitoring stores about a request until its reply is sent.

use std::fmt;
use std::num::NonZeroU64;

use coronet_lsm::env::Nanos;
use coronet_net::text::{escape_bytes, escape_start};
use coronet_net::{ErrorCode, Quorum, ReplyFlags, Status};
use coronet_ring::KeyspaceId;

use crate::node::load_shedding::QueuePosition;

const KEY_START_BYTES: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestTag {
    pub(crate) keyspace: KeyspaceId,
    /// R or W, as the client has sent it.
    pub(crate) quorum: Quorum,
    pub(crate) is_explained: bool,
    /// A proposer decides the request.
    pub(crate) is_linearizable: bool,
    /// The request has no condition, and gets the reply of a plain one.
    pub(crate) is_plain: bool,
    /// A majority has the mutation already.
    pub(crate) is_agreed: bool,
    /// The first replica of the key is to issue the write, so that it does not collide.
    pub(crate) is_for_first_replica: bool,
    /// A replica could apply the mutation together with others.
    pub(crate) can_delegate: bool,
    /// The client has not sent the request before. Set only for a coordinator.
    pub(crate) is_first_attempt: bool,
    /// A front end reads the reply.
    pub(crate) is_translated: bool,
    /// That front end serves a Redis client.
    pub(crate) is_redis: bool,
    /// Identifies the key among the hot keys, if the request is in their sample.
    pub(crate) sample: Option<NonZeroU64>,
    pub(crate) key: KeyStart,
    pub(crate) position: QueuePosition,
}

/// The first 32 bytes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KeyStart {
    bytes: [u8; KEY_START_BYTES],
    /// Length of the whole key, capped at 255.
    len: u8,
}

impl KeyStart {
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        let mut bytes = [0; KEY_START_BYTES];
        let kept = key.len().min(KEY_START_BYTES);
        bytes[..kept].copy_from_slice(&key[..kept]);
        KeyStart { bytes, len: u8::try_from(key.len()).unwrap_or(u8::MAX) }
    }
}

impl fmt::Display for KeyStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes.get(..usize::from(self.len)) {
            Some(whole) => f.write_str(&escape_bytes(whole)),
            None => f.write_str(&escape_start(&self.bytes)),
        }
    }
}

/// The statuses of replies, by what an operator would do about them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestResult {
    Ok,
    Unavailable,
    Timeout,
    InDoubt,
    Busy,
    /// The client's fault.
    Invalid,
    /// The node's fault.
    Failed,
}

impl RequestResult {
    pub fn of(status: Status) -> Self {
        let Status::Error(code) = status else { return Self::Ok };
        match code {
            ErrorCode::NotEnoughReplicas | ErrorCode::ShuttingDown => Self::Unavailable,
            ErrorCode::DeadlineExceeded => Self::Timeout,
            ErrorCode::InDoubt | ErrorCode::TooOld => Self::InDoubt,
            ErrorCode::Busy | ErrorCode::TooManyInFlight => Self::Busy,
            ErrorCode::DiskFull
            | ErrorCode::Corruption
            | ErrorCode::Internal
            | ErrorCode::Unknown(_) => Self::Failed,
            ErrorCode::BadFrame
            | ErrorCode::UnsupportedVersion
            | ErrorCode::UnknownOp
            | ErrorCode::HelloRequired
            | ErrorCode::Unauthenticated
            | ErrorCode::Denied
            | ErrorCode::InvalidArgument
            | ErrorCode::Unsupported
            | ErrorCode::BadContext
            | ErrorCode::BadCursor
            | ErrorCode::PositionTooOld
            | ErrorCode::NoFeed
            | ErrorCode::UnknownKeyspace
            | ErrorCode::KeyTooLarge
            | ErrorCode::ValueTooLarge
            | ErrorCode::FrameTooLarge
            | ErrorCode::Changed
            | ErrorCode::WrongType => Self::Invalid,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::InDoubt => "in_doubt",
            Self::Busy => "busy",
            Self::Invalid => "invalid",
            Self::Failed => "failed",
        }
    }
}

/// Replies to requests that arrived together and differ only in their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplyGroup {
    pub op: u8,
    pub arrived: Nanos,
    /// Tag of the first request; the other requests are never in the sample.
    pub tag: RequestTag,
    pub result: RequestResult,
    pub flags: ReplyFlags,
    pub count: u32,
}

impl ReplyGroup {
    #[inline]
    pub fn can_include(&self, next: &ReplyGroup) -> bool {
        self.op == next.op
            && self.arrived == next.arrived
            && self.tag.keyspace == next.tag.keyspace
            && self.tag.quorum == next.tag.quorum
            && self.result == next.result
            && self.flags == next.flags
            && next.tag.sample.is_none()
    }
}
