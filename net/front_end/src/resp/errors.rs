//! The first word of an error, by which client libraries decide what to do.
//!
//! phpredis returns `false` for `ERR`, which programs take for a result. So `ERR` comes first only
//! in errors that Redis has, too. Other libraries send a command again after `NOREPLICAS`,
//! `TRYAGAIN` or `BUSY`, so an error of a command that may have been applied begins with `INDOUBT`.

use coronet_ring::data_types::MutationError;
use coronet_wire::ErrorCode;
use coronet_wire::codec::{DecodeError, ErrorReply};

use super::data_types::{OVERFLOW_ERROR, WRONG_TYPE_ERROR};

/// `body`: of the node's reply.
pub(super) fn format_error(code: ErrorCode, body: &[u8]) -> String {
    let text = ErrorReply::decode(body).map(|error| error.text).unwrap_or_default();
    if text.contains(&MutationError::Overflow.to_string()) {
        return OVERFLOW_ERROR.to_owned();
    }
    describe_error(code, text)
}

/// The error for a Redis client, without the leading `-`.
pub fn describe_error(code: ErrorCode, text: &str) -> String {
    let kind = match code {
        ErrorCode::WrongType => return WRONG_TYPE_ERROR.to_owned(),
        ErrorCode::NotEnoughReplicas => "NOREPLICAS",
        ErrorCode::Unauthenticated => "WRONGPASS",
        ErrorCode::Denied => "NOPERM",
        ErrorCode::Unsupported
        | ErrorCode::KeyTooLarge
        | ErrorCode::ValueTooLarge
        | ErrorCode::FrameTooLarge => "UNSUPPORTED ERR",
        _ if code.possibly_applied() => "INDOUBT ERR",
        // After TRYAGAIN, go-redis would repeat a whole pipeline, with its applied commands.
        _ if code.is_retryable() => "BUSY ERR",
        _ => "FAILED ERR",
    };
    format!("{kind} {code}: {text}")
}

pub(super) fn describe_invalid_reply(error: DecodeError) -> String {
    describe_error(ErrorCode::Internal, &format!("invalid reply: {error}; report this bug"))
}

/// Turns the error of one key into that of a command which may have written others.
pub(super) fn describe_partial_write(error: &str) -> String {
    const OUTCOME: &str = "possibly applied to some keys";
    match error.split_once(' ') {
        Some(("INDOUBT" | "NOPERM", _)) | None => error.to_owned(),
        Some((_, rest)) => {
            let cause = rest.trim_start_matches("ERR ");
            match cause.contains("not applied") {
                true => format!("INDOUBT ERR {}", cause.replace("not applied", OUTCOME)),
                false => format!("INDOUBT ERR {OUTCOME}: {cause}"),
            }
        }
    }
}
