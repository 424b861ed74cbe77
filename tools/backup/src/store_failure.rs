//! Tells which errors of a directory or bucket pass by themselves, and which need a person.

use std::error::Error;
use std::io::{self, ErrorKind};

use object_store::client::HttpError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFailure {
    /// The store is unreachable, overloaded or slow.
    Temporary,
    /// A temporary failure has hit the catalog, so the backup may exist.
    InDoubt,
    /// The service rejects the credentials, or they lack a right.
    Denied,
    Full,
    Other,
}

#[derive(Debug, thiserror::Error)]
#[error("the catalog is not confirmed: {0}")]
struct UnconfirmedCatalog(object_store::Error);

impl StoreFailure {
    pub fn of(error: &object_store::Error) -> Self {
        if list_causes(error).any(|cause| cause.is::<UnconfirmedCatalog>()) {
            return StoreFailure::InDoubt;
        }
        let text = find_root_cause(error);
        if list_causes(error).any(|cause| cause.is::<HttpError>()) {
            let is_misconfigured =
                ["certificate", "corrupt message", "URL"].iter().any(|word| text.contains(word));
            return if is_misconfigured { StoreFailure::Other } else { StoreFailure::Temporary };
        }
        match list_causes(error).find_map(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) => classify_io_error(cause.kind()),
            None => classify_response(&text),
        }
    }
}

fn classify_io_error(kind: ErrorKind) -> StoreFailure {
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreFailure::Full,
        ErrorKind::TimedOut
        | ErrorKind::ResourceBusy
        | ErrorKind::StaleNetworkFileHandle
        | ErrorKind::NotConnected
        | ErrorKind::HostUnreachable
        | ErrorKind::NetworkUnreachable
        | ErrorKind::NetworkDown => StoreFailure::Temporary,
        _ => StoreFailure::Other,
    }
}

/// `object_store` reveals the HTTP status and the error code of S3 only as text.
fn classify_response(text: &str) -> StoreFailure {
    let find_word_after = |prefix: &str| {
        text.split_once(prefix)?.1.split(|letter: char| !letter.is_ascii_alphanumeric()).next()
    };
    let status = find_word_after("status code: ").and_then(|word| word.parse::<u16>().ok());
    let code = find_word_after("<Code>").or_else(|| find_word_after("(code: "));
    match (status.unwrap_or_default(), code.unwrap_or_default()) {
        (507, _) => StoreFailure::Full,
        (_, code) if code.ends_with("QuotaExceeded") => StoreFailure::Full,
        (401 | 403, _) | (_, "AccessDenied" | "ExpiredToken" | "InvalidToken") => {
            StoreFailure::Denied
        }
        (408 | 429 | 500 | 502.., _)
        | (_, "InternalError" | "SlowDown" | "ServiceUnavailable" | "RequestTimeout")
        | (_, "IncompleteBody" | "OperationAborted" | "ConditionalRequestConflict") => {
            StoreFailure::Temporary
        }
        _ => StoreFailure::Other,
    }
}

fn list_causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &dyn Error), |&cause| cause.source())
}

fn find_root_cause(error: &object_store::Error) -> String {
    list_causes(error).last().map(ToString::to_string).unwrap_or_default()
}

/// One line with the root cause, which the errors of HTTP omit.
pub(super) fn describe_error(error: &object_store::Error) -> String {
    let text = match error {
        object_store::Error::Generic { source, .. } => source.to_string(),
        other => other.to_string(),
    };
    let cause = find_root_cause(error);
    let text = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
    text.replace(['\r', '\n'], " ")
}

pub(super) fn suggest_fix(error: &object_store::Error) -> &'static str {
    match StoreFailure::of(error) {
        StoreFailure::Temporary => "repeat the command when the store is back",
        StoreFailure::InDoubt => "`coronet backup ls` shows whether the backup exists",
        StoreFailure::Denied => "check the credentials, their rights and this machine's clock",
        StoreFailure::Full => "free some space, for example with `coronet backup rm`",
        StoreFailure::Other if error.to_string().contains("?delete") => {
            "if the service lacks DeleteObjects, set AWS_DISABLE_BULK_DELETE=true"
        }
        StoreFailure::Other if is_about_checksums(error) => {
            "set AWS_CHECKSUM_ALGORITHM to sha256 for a bucket with Object Lock, or to none for a \
             service without checksums"
        }
        StoreFailure::Other => "check its location, free space and credentials",
    }
}

fn is_about_checksums(error: &object_store::Error) -> bool {
    let text = find_root_cause(error).to_ascii_lowercase();
    ["checksum", "content-md5"].iter().any(|word| text.contains(word))
}

pub(super) fn mark_in_doubt(error: object_store::Error) -> object_store::Error {
    wrap_error(UnconfirmedCatalog(error))
}

pub(super) fn wrap_error(source: impl Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "repository", source: Box::new(source) }
}
