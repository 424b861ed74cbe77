//! Maps failures to the error codes of the protocol.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::codec::ErrorReply;
use coronet_net::{ErrorCode, FrameWriter, ReplyFlags, ReplyHeader};
use coronet_ring::ObjectError;
use coronet_ring::causality::update::ChangeError;
use coronet_ring::data_types::MutationError;
use coronet_ring::rpc::{CoordinationError, ReplicaError};

use crate::node::PendingReply;
use crate::node::request::Order;

/// Suggested pause before a client retries a request that was refused as "busy"; clients add their
/// own backoff.
const BUSY_RETRY_MS: u32 = 10;

impl PendingReply {
    pub(super) fn write_error(&self, error: &RequestError, out: &mut Vec<u8>) {
        let header = ReplyHeader { acks: 0, racks: 0, ..self.build_header(error.code.into()) };
        write_error(out, &header, error);
    }
}

pub(super) fn write_error(out: &mut Vec<u8>, header: &ReplyHeader, error: &RequestError) {
    let in_doubt = error.code == ErrorCode::InDoubt;
    let flags = if in_doubt { header.flags | ReplyFlags::IN_DOUBT } else { header.flags };
    let mut frame = FrameWriter::reply(out, &ReplyHeader { flags, ..*header });
    let body = ErrorReply { retry_after_ms: error.retry_after_ms, text: &error.text };
    body.write(frame.body());
    frame.finish();
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RequestError {
    pub code: ErrorCode,
    /// Suggested pause before a retry; 0 leaves it to the client.
    pub retry_after_ms: u32,
    pub text: Cow<'static, str>,
}

/// A write that is too old after a shorter wait has come so, as from a client whose clock lags.
const MIN_AGING_TIME: Duration = Duration::from_millis(500);

impl RequestError {
    /// Makes the error true of the whole request. A first attempt that is "too old" has only waited
    /// in the cluster, as behind a stalled disk, and so is "busy".
    pub(super) fn for_client(self, reply: &PendingReply, now: Nanos) -> Self {
        let route = reply.to.route;
        let has_aged_here = self.code == ErrorCode::TooOld
            && route.is_first_attempt
            && now.since(reply.to.arrived) >= MIN_AGING_TIME;
        if has_aged_here { Self::overloaded() } else { self }.after_round(route.order)
    }

    /// The error of a plain write whose round has come first, and has or may have applied it.
    fn after_round(self, order: Order) -> Self {
        match order {
            Order::Agreed => Self::new(
                ErrorCode::InDoubt,
                "a majority has the mutation, but fewer nodes or racks than requested have \
                 confirmed it: repeat it with the same token",
            ),
            Order::AbandonedInDoubt if !self.code.possibly_applied() => {
                let text = format!("the deletion has got no answer, and then: {}", self.text);
                Self::new(ErrorCode::InDoubt, text)
            }
            _ => self,
        }
    }

    pub(super) fn new(code: ErrorCode, text: impl Into<Cow<'static, str>>) -> Self {
        RequestError { code, retry_after_ms: 0, text: text.into() }
    }

    pub(super) fn deadline_exceeded() -> Self {
        Self::new(
            ErrorCode::DeadlineExceeded,
            "the deadline passed before the request was processed: retry with a longer timeout",
        )
    }

    pub(super) fn client_gone() -> Self {
        Self::new(
            ErrorCode::DeadlineExceeded,
            "the client has closed its side of the connection: keep it open until the reply",
        )
    }

    pub(super) fn from_damaged_object(error: &ObjectError) -> Self {
        let text = format!("{error}; check the disks of the key's replicas");
        Self::new(ErrorCode::Corruption, text)
    }

    pub(super) fn shutting_down() -> Self {
        Self::new(
            ErrorCode::ShuttingDown,
            "the node is shutting down, the request was not applied: use another node",
        )
    }

    pub(super) fn overloaded() -> Self {
        let text = "the node is overloaded: retry later, or send fewer requests".into();
        RequestError { code: ErrorCode::Busy, retry_after_ms: BUSY_RETRY_MS, text }
    }

    pub(super) fn damaged_verdict() -> Self {
        Self::new(ErrorCode::Internal, "the key's object is damaged")
    }

    pub(super) fn too_many_unread_bytes(bytes: usize) -> Self {
        let text = format!(
            "{bytes} bytes of replies wait on this connection: read them, or pipeline fewer reads"
        );
        RequestError { code: ErrorCode::Busy, retry_after_ms: BUSY_RETRY_MS, text: text.into() }
    }

    /// Whether the engine refuses writes for now.
    pub(super) fn is_full_or_busy(&self) -> bool {
        matches!(self.code, ErrorCode::Busy | ErrorCode::DiskFull)
    }

    /// The write was applied, but its commit failed: it may or may not survive a restart.
    pub(super) fn failed_commit(error: &coronet_lsm::Error) -> Self {
        Self::new(ErrorCode::InDoubt, format!("the write may or may not be durable: {error}"))
    }
}

/// Maps errors of reads, and of writes that the engine rejected before it applied anything.
impl From<&coronet_lsm::Error> for RequestError {
    fn from(error: &coronet_lsm::Error) -> Self {
        match error {
            coronet_lsm::Error::Busy { retry_after_ms } => {
                let retry_after_ms = (*retry_after_ms).max(1);
                // Shorter than the engine's text, because the code implies "busy, not applied".
                let text =
                    format!("the engine accepts no writes for {retry_after_ms} ms: retry then");
                RequestError { code: ErrorCode::Busy, retry_after_ms, text: text.into() }
            }
            coronet_lsm::Error::TooLarge { what: "key", .. } => {
                Self::new(ErrorCode::KeyTooLarge, error.to_string())
            }
            coronet_lsm::Error::TooLarge { .. } => {
                Self::new(ErrorCode::ValueTooLarge, error.to_string())
            }
            coronet_lsm::Error::DiskFull
            | coronet_lsm::Error::Closed
            | coronet_lsm::Error::Corruption { .. }
            | coronet_lsm::Error::Io { .. }
            | coronet_lsm::Error::WalFailed(_)
            | coronet_lsm::Error::UnknownVersion { .. }
            | coronet_lsm::Error::Policy(_)
            | coronet_lsm::Error::Keyspace { .. }
            | coronet_lsm::Error::BadOptions(_) => {
                Self::new(to_error_code(to_replica_error(error)), error.to_string())
            }
        }
    }
}

impl From<coronet_lsm::Error> for RequestError {
    fn from(error: coronet_lsm::Error) -> Self {
        RequestError::from(&error)
    }
}

impl From<ChangeError> for RequestError {
    fn from(error: ChangeError) -> Self {
        let text = error.to_string();
        RequestError::new(to_error_code(error.into()), text)
    }
}

impl From<&CoordinationError> for RequestError {
    fn from(error: &CoordinationError) -> Self {
        let code = match error {
            CoordinationError::InvalidQuorum { .. } => ErrorCode::InvalidArgument,
            CoordinationError::Unavailable { .. }
            | CoordinationError::TooFewRacks { .. }
            | CoordinationError::FeedUnavailable { .. } => ErrorCode::NotEnoughReplicas,
            CoordinationError::InDoubt { .. } => ErrorCode::InDoubt,
            CoordinationError::Forgotten => ErrorCode::TooOld,
            CoordinationError::TooFewResponses { .. } => ErrorCode::DeadlineExceeded,
            CoordinationError::Refused(error) => to_error_code(*error),
            CoordinationError::PositionTooOld => ErrorCode::PositionTooOld,
            CoordinationError::Unmergeable(_) => ErrorCode::Corruption,
        };
        let retry_after_ms = if code == ErrorCode::Busy { BUSY_RETRY_MS } else { 0 };
        RequestError { code, retry_after_ms, text: error.to_string().into() }
    }
}

/// The code that a client receives for a replica's error.
fn to_error_code(error: ReplicaError) -> ErrorCode {
    match error {
        ReplicaError::Busy => ErrorCode::Busy,
        ReplicaError::NotReplica
        | ReplicaError::Fenced
        | ReplicaError::Incomplete
        | ReplicaError::MissingBase
        | ReplicaError::Outdated => ErrorCode::NotEnoughReplicas,
        ReplicaError::DiskFull => ErrorCode::DiskFull,
        ReplicaError::ShuttingDown => ErrorCode::ShuttingDown,
        ReplicaError::Corrupt => ErrorCode::Corruption,
        ReplicaError::Io => ErrorCode::Internal,
        ReplicaError::UnknownKeyspace => ErrorCode::UnknownKeyspace,
        ReplicaError::BadContext => ErrorCode::BadContext,
        ReplicaError::TooOld => ErrorCode::TooOld,
        ReplicaError::Changed => ErrorCode::Changed,
        ReplicaError::Mutation(MutationError::WrongType) => ErrorCode::WrongType,
        ReplicaError::Mutation(MutationError::TooLarge) => ErrorCode::ValueTooLarge,
        ReplicaError::Mutation(MutationError::Overflow | MutationError::Malformed) => {
            ErrorCode::InvalidArgument
        }
        ReplicaError::TooManySiblings | ReplicaError::TooLarge { .. } | ReplicaError::Invalid => {
            ErrorCode::InvalidArgument
        }
    }
}

/// Maps the error of a request that the engine rejected before it applied anything.
pub(super) fn to_replica_error(error: &coronet_lsm::Error) -> ReplicaError {
    match error {
        coronet_lsm::Error::Busy { .. } => ReplicaError::Busy,
        coronet_lsm::Error::DiskFull
        | coronet_lsm::Error::Io {
            kind: ErrorKind::StorageFull | ErrorKind::QuotaExceeded, ..
        } => ReplicaError::DiskFull,
        coronet_lsm::Error::Closed => ReplicaError::ShuttingDown,
        coronet_lsm::Error::TooLarge { .. } => ReplicaError::Invalid,
        coronet_lsm::Error::Corruption { .. } => ReplicaError::Corrupt,
        // Nothing is known to be wrong with the stored data.
        coronet_lsm::Error::Io { .. }
        | coronet_lsm::Error::WalFailed(_)
        | coronet_lsm::Error::UnknownVersion { .. }
        | coronet_lsm::Error::Policy(_)
        | coronet_lsm::Error::Keyspace { .. }
        | coronet_lsm::Error::BadOptions(_) => ReplicaError::Io,
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use super::*;

    #[test]
    fn io_error_is_not_reported_as_corruption() {
        let io =
            |kind| coronet_lsm::Error::io("read", Path::new("000001.sst"), &io::Error::from(kind));
        let failed_wal = coronet_lsm::Error::WalFailed("sync".to_owned());
        let damaged = coronet_lsm::Error::corruption(Path::new("000001.sst"), 0, "checksum");
        for (error, expected, code) in [
            (io(ErrorKind::Other), ReplicaError::Io, ErrorCode::Internal),
            (io(ErrorKind::StorageFull), ReplicaError::DiskFull, ErrorCode::DiskFull),
            (io(ErrorKind::QuotaExceeded), ReplicaError::DiskFull, ErrorCode::DiskFull),
            (failed_wal, ReplicaError::Io, ErrorCode::Internal),
            (damaged, ReplicaError::Corrupt, ErrorCode::Corruption),
        ] {
            assert_eq!(to_replica_error(&error), expected, "{error}");
            assert_eq!(RequestError::from(&error).code, code, "{error}");
        }
    }
}
