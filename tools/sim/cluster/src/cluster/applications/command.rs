//! Requests of applications and their results, whatever the protocol.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::{ErrorCode, Quorum, QuorumMode};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Resp,
    Http,
    Library,
}

/// No write has a context. A value is a number that is written only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Get,
    Set(u64, Option<Duration>),
    Delete,
    Increment,
    // The others exist only in RESP.
    SetKeepTtl(u64),
    Expire(Duration),
    GetEx(Duration),
    Persist,
}

impl Action {
    pub fn value(self) -> Option<u64> {
        match self {
            Action::Set(value, _) | Action::SetKeepTtl(value) => Some(value),
            _ => None,
        }
    }

    pub fn lifetime(self) -> Option<Duration> {
        match self {
            Action::Set(_, lifetime) => lifetime,
            Action::Expire(lifetime) | Action::GetEx(lifetime) => Some(lifetime),
            _ => None,
        }
    }

    pub fn is_lifetime_change(self) -> bool {
        matches!(self, Action::Expire(_) | Action::GetEx(_) | Action::Persist)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Command {
    pub protocol: Protocol,
    pub key: String,
    pub action: Action,
    /// R or W. RESP always uses a majority, in the mode that the nodes choose.
    pub quorum: Quorum,
    pub mode: QuorumMode,
    /// In the library, a token that the application has chosen.
    pub idempotency_key: Option<u64>,
}

impl Command {
    /// A command for a strict majority.
    pub fn new(protocol: Protocol, key: &str, action: Action) -> Self {
        Command {
            protocol,
            key: key.to_owned(),
            action,
            quorum: Quorum::MAJORITY,
            mode: QuorumMode::Strict,
            idempotency_key: None,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Success {
    /// In RESP only the newest one.
    pub values: Vec<u64>,
    /// A write of RESP found nothing to change.
    pub is_void: bool,
    pub acks: u8,
    /// Whether `acks` may include fallback replicas.
    pub is_sloppy: bool,
}

impl Success {
    /// Lower bound of the replicas that took part.
    pub fn count_replicas(&self) -> u8 {
        if self.is_sloppy { 0 } else { self.acks }
    }
}

#[derive(Debug, Clone)]
pub(in crate::cluster) struct Failure {
    /// `None` if no node responded.
    pub code: Option<ErrorCode>,
    pub is_in_doubt: bool,
    pub text: String,
}

impl Failure {
    pub fn without_response(is_in_doubt: bool) -> Self {
        Failure { code: None, is_in_doubt, text: "no response".to_owned() }
    }

    /// Front ends name the error code only in their text.
    pub fn from_text(text: &str) -> Self {
        let known = ErrorCode::all().find(|code| text.contains(code.text()));
        let code = known.unwrap_or(ErrorCode::Internal);
        Failure { code: Some(code), is_in_doubt: code.possibly_applied(), text: text.to_owned() }
    }
}

pub(super) type Response = Result<Success, Failure>;

/// One request that has ended.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub command: Command,
    /// The host of the front end.
    pub host: Option<usize>,
    pub start: Nanos,
    pub end: Nanos,
    pub has_lost_connection: bool,
    pub response: Response,
}
