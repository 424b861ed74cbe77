//! Requests that the front end refuses itself, and the HTTP status of a node's errors.

use std::borrow::Cow;

use coronet_wire::ErrorCode;

pub(super) const TOO_LARGE: &str = "too_large";

/// An error response that the front end sends without passing the request to the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) text: Cow<'static, str>,
    /// Set if the status does not imply it.
    code: Option<ErrorCode>,
    /// Value of the `Allow` header in a 405 response.
    pub(super) allow: Option<&'static str>,
    /// The connection closes after the response, for example because the framing is lost.
    pub(super) is_fatal: bool,
}

impl Refusal {
    pub(super) fn new(status: u16, text: impl Into<Cow<'static, str>>) -> Self {
        Refusal { status, text: text.into(), code: None, allow: None, is_fatal: false }
    }

    /// With the code that the node has for the same fault.
    pub(super) fn with_code(code: ErrorCode, text: &'static str) -> Self {
        Refusal { code: Some(code), ..Refusal::new(to_http_status(code), text) }
    }

    pub(super) fn fatal(status: u16, text: impl Into<Cow<'static, str>>) -> Self {
        Refusal { is_fatal: true, ..Refusal::new(status, text) }
    }

    pub(super) fn header(name: &str, value: &str, allowed: &str) -> Self {
        Refusal::new(400, format!("header {name} is {value:?}: use {allowed}"))
    }

    pub(super) fn method(allow: &'static str) -> Self {
        let text = format!("method not allowed: use {allow}");
        Refusal { allow: Some(allow), ..Refusal::new(405, text) }
    }

    /// The `code` in the body.
    pub(super) fn name(&self) -> &'static str {
        match self.status {
            _ if let Some(code) = self.code => code.name(),
            401 => ErrorCode::Unauthenticated.name(),
            403 => ErrorCode::Denied.name(),
            408 => ErrorCode::DeadlineExceeded.name(),
            413 | 431 => TOO_LARGE,
            405 | 415 | 417 | 501 => ErrorCode::Unsupported.name(),
            500 => ErrorCode::Internal.name(),
            _ => ErrorCode::InvalidArgument.name(),
        }
    }

    /// The body exceeds the limit. It is not read, so the connection closes.
    pub(super) fn body(limit: usize) -> Self {
        Refusal::fatal(413, format!("the body exceeds {limit} bytes: send a smaller value"))
    }
}

/// The `code` in the body of an error. A limit has one name, whichever layer has noticed it.
pub(super) fn name_error(code: ErrorCode) -> &'static str {
    if to_http_status(code) == 413 { TOO_LARGE } else { code.name() }
}

/// The HTTP status of an error. Never 404, which always means that the key has no value.
pub(super) fn to_http_status(code: ErrorCode) -> u16 {
    match code {
        ErrorCode::KeyTooLarge | ErrorCode::ValueTooLarge | ErrorCode::FrameTooLarge => 413,
        ErrorCode::Busy | ErrorCode::TooManyInFlight => 429,
        ErrorCode::DeadlineExceeded | ErrorCode::ShuttingDown | ErrorCode::NotEnoughReplicas => 503,
        // The write may have been applied, or may still be.
        ErrorCode::InDoubt | ErrorCode::TooOld => 504,
        ErrorCode::DiskFull => 507,
        ErrorCode::Changed | ErrorCode::WrongType => 409,
        ErrorCode::PositionTooOld => 410,
        ErrorCode::Unauthenticated => 401,
        ErrorCode::Denied => 403,
        ErrorCode::BadFrame
        | ErrorCode::UnsupportedVersion
        | ErrorCode::UnknownOp
        | ErrorCode::HelloRequired
        | ErrorCode::InvalidArgument
        | ErrorCode::Unsupported
        | ErrorCode::BadContext
        | ErrorCode::BadCursor
        | ErrorCode::NoFeed
        | ErrorCode::UnknownKeyspace => 400,
        ErrorCode::Corruption | ErrorCode::Internal | ErrorCode::Unknown(_) => 500,
    }
}

pub(super) fn describe_status(status: u16) -> &'static str {
    match status {
        200 => "OK",
        300 => "Multiple Choices",
        400 => "Bad Request",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        415 => "Unsupported Media Type",
        417 => "Expectation Failed",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        507 => "Insufficient Storage",
        _ => "Unknown",
    }
}
