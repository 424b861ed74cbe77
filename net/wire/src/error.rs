//! Status codes of replies.

use std::fmt;

/// Set in the number of errors after which the same request may succeed later.
const RETRYABLE_BIT: u16 = 0x4000;
/// Set in the number of errors after which a write may have been, or may still be, applied.
const IN_DOUBT_BIT: u16 = 0x8000;
/// Set in the number of every error.
const ERROR_BIT: u16 = 0x2000;

/// Why a node did not execute a request.
///
/// Two bits of the number on the wire determine how a client reacts, so that it also handles codes
/// of later versions: see [`is_retryable`](ErrorCode::is_retryable) and
/// [`possibly_applied`](ErrorCode::possibly_applied).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorCode {
    /// The frame or its body is malformed.
    BadFrame,
    /// The node speaks neither the frame's version nor any version that HELLO offers.
    UnsupportedVersion,
    /// The node does not know the operation.
    UnknownOp,
    /// Only PING may precede HELLO on a connection.
    HelloRequired,
    /// The frame is longer than [`Limits::max_frame`](crate::Limits::max_frame).
    FrameTooLarge,
    /// The key is longer than [`Limits::max_key`](crate::Limits::max_key).
    KeyTooLarge,
    /// The value is longer than [`Limits::max_value`](crate::Limits::max_value).
    ValueTooLarge,
    /// A field is out of range, such as a W larger than the number of replicas.
    InvalidArgument,
    /// The request is valid, but this node does not support it.
    Unsupported,
    /// The causal context is damaged, forged, or belongs to another key or cluster.
    BadContext,
    /// The LIST cursor or WATCH position is damaged, or belongs to another prefix or keyspace.
    BadCursor,
    /// The node is overloaded; nothing was done.
    Busy,
    /// The connection has more requests in flight than HELLO granted; nothing was done.
    TooManyInFlight,
    /// The deadline passed before the node started on the request; nothing was done.
    DeadlineExceeded,
    /// The node is shutting down; nothing was done.
    ShuttingDown,
    /// The disk has no room for writes; nothing was done. Reads still work.
    DiskFull,
    /// The outcome of the write is unknown: it may have been applied, or may be later.
    InDoubt,
    /// Stored data failed its checksum; none of it is returned.
    Corruption,
    /// An unexpected failure in the node; a write may have been applied.
    Internal,
    /// Too few replicas, or replicas on too few racks, are reachable; nothing was done.
    NotEnoughReplicas,
    /// The keyspace does not exist, or this node has not learned of it yet; nothing was done.
    UnknownKeyspace,
    /// The write arrived after the retry horizon, so the node refused it; an earlier attempt may
    /// have been applied and superseded. Read the key to learn its state.
    TooOld,
    /// The write was conditional, and the key has changed since it was read; nothing was done.
    Changed,
    /// The key or field holds another type of value; nothing was done.
    WrongType,
    /// The change feed no longer has all changes after the position.
    PositionTooOld,
    /// The keyspace has no change feed.
    NoFeed,
    /// The node has users, and the client has not logged in as one; the connection closes.
    Unauthenticated,
    /// The user lacks the right for the request; nothing was done.
    Denied,
    /// A code of a later protocol version: its number on the wire.
    Unknown(u16),
}

/// Code, number on the wire and text.
const ERROR_CODES: &[(ErrorCode, u16, &str, &str)] = &[
    (ErrorCode::BadFrame, ERROR_BIT | 1, "bad_frame", "malformed frame"),
    (
        ErrorCode::UnsupportedVersion,
        ERROR_BIT | 2,
        "unsupported_version",
        "unsupported protocol version",
    ),
    (ErrorCode::UnknownOp, ERROR_BIT | 3, "unknown_op", "unknown operation"),
    (ErrorCode::HelloRequired, ERROR_BIT | 4, "hello_required", "HELLO required first"),
    (ErrorCode::FrameTooLarge, ERROR_BIT | 5, "frame_too_large", "frame too large"),
    (ErrorCode::KeyTooLarge, ERROR_BIT | 6, "key_too_large", "key too large"),
    (ErrorCode::ValueTooLarge, ERROR_BIT | 7, "value_too_large", "value too large"),
    (ErrorCode::InvalidArgument, ERROR_BIT | 8, "invalid_argument", "invalid argument"),
    (ErrorCode::Unsupported, ERROR_BIT | 9, "unsupported", "not supported by this node"),
    (ErrorCode::BadContext, ERROR_BIT | 10, "bad_context", "invalid context"),
    (ErrorCode::BadCursor, ERROR_BIT | 11, "bad_cursor", "invalid cursor"),
    (ErrorCode::Busy, ERROR_BIT | RETRYABLE_BIT | 12, "busy", "busy, not applied"),
    (
        ErrorCode::TooManyInFlight,
        ERROR_BIT | RETRYABLE_BIT | 13,
        "too_many_in_flight",
        "too many requests in flight",
    ),
    (
        ErrorCode::DeadlineExceeded,
        ERROR_BIT | RETRYABLE_BIT | 14,
        "deadline_exceeded",
        "deadline exceeded, not applied",
    ),
    (
        ErrorCode::ShuttingDown,
        ERROR_BIT | RETRYABLE_BIT | 15,
        "shutting_down",
        "shutting down, not applied",
    ),
    (ErrorCode::DiskFull, ERROR_BIT | 16, "disk_full", "disk full, not applied"),
    (ErrorCode::InDoubt, ERROR_BIT | IN_DOUBT_BIT | 17, "in_doubt", "in doubt, possibly applied"),
    (ErrorCode::Corruption, ERROR_BIT | 18, "corruption", "stored data is corrupt"),
    (
        ErrorCode::Internal,
        ERROR_BIT | IN_DOUBT_BIT | 19,
        "internal",
        "internal error, possibly applied",
    ),
    (
        ErrorCode::NotEnoughReplicas,
        ERROR_BIT | RETRYABLE_BIT | 20,
        "not_enough_replicas",
        "not enough replicas, not applied",
    ),
    (
        ErrorCode::UnknownKeyspace,
        ERROR_BIT | RETRYABLE_BIT | 21,
        "unknown_keyspace",
        "unknown keyspace, not applied",
    ),
    (
        ErrorCode::TooOld,
        ERROR_BIT | IN_DOUBT_BIT | 22,
        "too_old",
        "too old, possibly applied before",
    ),
    (ErrorCode::Changed, ERROR_BIT | 23, "changed", "changed since it was read, not applied"),
    (ErrorCode::WrongType, ERROR_BIT | 24, "wrong_type", "wrong type, not applied"),
    (ErrorCode::PositionTooOld, ERROR_BIT | 26, "position_too_old", "position too old"),
    (ErrorCode::NoFeed, ERROR_BIT | 27, "no_feed", "keyspace has no feed"),
    (ErrorCode::Unauthenticated, ERROR_BIT | 30, "unauthenticated", "not authenticated"),
    (ErrorCode::Denied, ERROR_BIT | 31, "denied", "permission denied"),
];

impl ErrorCode {
    pub fn to_u16(self) -> u16 {
        if let ErrorCode::Unknown(number) = self {
            return number;
        }
        ERROR_CODES
            .iter()
            .find(|(code, ..)| *code == self)
            .map_or(ERROR_BIT, |(_, number, ..)| *number)
    }

    /// Maps a number this version does not know to [`ErrorCode::Unknown`].
    pub fn from_u16(number: u16) -> Self {
        let row = ERROR_CODES.iter().find(|(_, row_number, ..)| *row_number == number);
        row.map_or(ErrorCode::Unknown(number), |(code, ..)| *code)
    }

    /// Whether the same request may succeed later. It was not applied.
    pub fn is_retryable(self) -> bool {
        self.to_u16() & RETRYABLE_BIT != 0
    }

    /// Whether a write may have been applied despite this error, or may still be.
    pub fn possibly_applied(self) -> bool {
        self.to_u16() & IN_DOUBT_BIT != 0
    }

    /// Short description for operators, as in the protocol specification.
    pub fn text(self) -> &'static str {
        let row = ERROR_CODES.iter().find(|(code, ..)| *code == self);
        row.map_or("unknown error code", |(.., text)| text)
    }

    /// A name for programs, such as `too_old`.
    pub fn name(self) -> &'static str {
        let row = ERROR_CODES.iter().find(|(code, ..)| *code == self);
        row.map_or("unknown", |(_, _, name, _)| name)
    }

    /// All codes of this version.
    pub fn all() -> impl Iterator<Item = ErrorCode> {
        ERROR_CODES.iter().map(|(code, ..)| *code)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ErrorCode::Unknown(number) => write!(f, "{} ({number:#06x})", self.text()),
            _ => f.write_str(self.text()),
        }
    }
}

/// Outcome of a request, in the header of its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Status {
    Ok,
    /// The request succeeded; the key has no value.
    NotFound,
    /// The request failed; the body is an [`ErrorReply`](crate::codec::ErrorReply).
    Error(ErrorCode),
}

impl Status {
    #[inline]
    pub fn to_u16(self) -> u16 {
        match self {
            Status::Ok => 0,
            Status::NotFound => 1,
            Status::Error(code) => code.to_u16(),
        }
    }

    #[inline]
    pub fn from_u16(number: u16) -> Self {
        match number {
            0 => Status::Ok,
            1 => Status::NotFound,
            _ => Status::Error(ErrorCode::from_u16(number)),
        }
    }
}

impl From<ErrorCode> for Status {
    fn from(code: ErrorCode) -> Self {
        Status::Error(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_distinct_and_round_trip() {
        let numbers: std::collections::BTreeSet<u16> =
            ErrorCode::all().map(ErrorCode::to_u16).collect();
        assert_eq!(numbers.len(), ERROR_CODES.len());
        for code in ErrorCode::all() {
            assert_eq!(ErrorCode::from_u16(code.to_u16()), code);
            assert_eq!(Status::from_u16(code.to_u16()), Status::Error(code));
            assert!(!(code.is_retryable() && code.possibly_applied()), "{code}");
        }
        assert_eq!(Status::from_u16(Status::Ok.to_u16()), Status::Ok);
        assert_eq!(Status::from_u16(Status::NotFound.to_u16()), Status::NotFound);
    }

    #[test]
    fn unknown_code_retains_its_class_bits() {
        let unknown = ErrorCode::from_u16(ERROR_BIT | RETRYABLE_BIT | 0x1ff);
        assert_eq!(unknown, ErrorCode::Unknown(0x61ff));
        assert!(unknown.is_retryable());
        assert!(!unknown.possibly_applied());
        assert_eq!(unknown.to_string(), "unknown error code (0x61ff)");
    }
}
