//! The replies that monitoring counts.

use coronet_lsm::env::Nanos;
use coronet_net::{ErrorCode, ReplyFlags, Status};

use crate::node::RequestTag;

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
