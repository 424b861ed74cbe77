//! Maps the errors of a client to exit codes and advice.

use coronet_net::ErrorCode;
use coronet_net::client::ClientError;

use super::exit::{CliError, Exit};

const RETRY_ADVICE: &str = "try again; `coronet top` shows the node's load";
const IN_DOUBT_ADVICE: &str =
    "see `coronet status` and the node's log, and check the result before you repeat it";
const SIBLINGS_ADVICE: &str = "`get --json` prints all of them, `put --context` replaces them, \
                               and --lww takes the newest";
const CHECK_TLS_ADVICE: &str = "check that the node uses TLS, that --ca is its authority, and that its \
                         certificate names this address";
pub const CHECK_PORT_ADVICE: &str = "check that --addr is the client port of a Coronet node (4720 by default), \
                          not one for HTTP or Redis";

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        if let ClientError::Siblings { count } = error {
            let text = format!("the key has {count} concurrent values: {SIBLINGS_ADVICE}");
            return CliError::new(Exit::Siblings, text);
        }
        let advice = suggest_fix(&error).map(|advice| format!("; {advice}")).unwrap_or_default();
        CliError::new(to_exit(&error), format!("{error}{advice}"))
    }
}

/// What to do next; `None` if the error says so itself.
fn suggest_fix(error: &ClientError) -> Option<&'static str> {
    Some(match error {
        ClientError::InvalidAddress(_) | ClientError::InvalidSize { .. } => return None,
        ClientError::Siblings { .. } => return None,
        ClientError::Protocol(_) => CHECK_PORT_ADVICE,
        _ if error.possibly_applied() => IN_DOUBT_ADVICE,
        ClientError::Connect { source, .. } => match source.kind() {
            std::io::ErrorKind::ConnectionRefused => {
                "start a node with `coronetd dev`, or name one with --addr or CORONET_ADDR"
            }
            std::io::ErrorKind::InvalidData => CHECK_TLS_ADVICE,
            _ => CHECK_PORT_ADVICE,
        },
        ClientError::ConnectionLost { .. } => "check --addr and the node's log, then try again",
        ClientError::Timeout { .. } => return suggest_fix_for_code(ErrorCode::DeadlineExceeded),
        ClientError::Server { code, .. } => return suggest_fix_for_code(*code),
    })
}

fn suggest_fix_for_code(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::InvalidArgument | ErrorCode::KeyTooLarge | ErrorCode::ValueTooLarge => {
            return None;
        }
        ErrorCode::BadContext | ErrorCode::Changed => "`get --json` prints the key's context",
        ErrorCode::WrongType
        | ErrorCode::Denied
        | ErrorCode::NoFeed
        | ErrorCode::PositionTooOld => return None,
        ErrorCode::Unauthenticated => {
            "check --ca, and --cert or --user (docs/operating/SECURITY.md)"
        }
        ErrorCode::BadCursor => {
            "copy all of what `ls --limit` or `watch` wrote, and use the same prefix"
        }
        ErrorCode::DeadlineExceeded => "raise --deadline-ms, or see `coronet status`",
        ErrorCode::NotEnoughReplicas => "see `coronet status` for nodes that are down",
        ErrorCode::UnknownKeyspace => "`coronet keyspace ls` shows the keyspaces",
        ErrorCode::DiskFull => "free space on the node; see `coronet checkpoint ls`",
        ErrorCode::Corruption => "docs/operating/DAMAGE.md says how to restore the key",
        ErrorCode::InDoubt => IN_DOUBT_ADVICE,
        ErrorCode::ShuttingDown => "name another node with --addr",
        ErrorCode::Busy | ErrorCode::TooManyInFlight => RETRY_ADVICE,
        ErrorCode::Unknown(_) if code.is_retryable() => RETRY_ADVICE,
        ErrorCode::BadFrame
        | ErrorCode::UnsupportedVersion
        | ErrorCode::UnknownOp
        | ErrorCode::HelloRequired
        | ErrorCode::FrameTooLarge
        | ErrorCode::Unsupported
        | ErrorCode::Internal
        | ErrorCode::TooOld
        | ErrorCode::Unknown(_) => {
            "use the same version of coronet and coronetd, and check the node's log"
        }
    })
}

fn to_exit(error: &ClientError) -> Exit {
    match error {
        ClientError::InvalidAddress(_) | ClientError::InvalidSize { .. } => Exit::Usage,
        ClientError::Siblings { .. } => Exit::Siblings,
        ClientError::Protocol(_) => Exit::Failed,
        ClientError::Timeout { .. } => Exit::InDoubt,
        _ if error.possibly_applied() => Exit::InDoubt,
        ClientError::Connect { .. } | ClientError::ConnectionLost { .. } => Exit::Unavailable,
        ClientError::Server { code, .. } => map_code_to_exit(*code),
    }
}

fn map_code_to_exit(code: ErrorCode) -> Exit {
    match code {
        ErrorCode::InvalidArgument
        | ErrorCode::KeyTooLarge
        | ErrorCode::ValueTooLarge
        | ErrorCode::BadContext
        | ErrorCode::NoFeed
        | ErrorCode::WrongType
        | ErrorCode::BadCursor => Exit::Usage,
        ErrorCode::Busy
        | ErrorCode::TooManyInFlight
        | ErrorCode::DeadlineExceeded
        | ErrorCode::ShuttingDown
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::UnknownKeyspace
        | ErrorCode::DiskFull => Exit::Unavailable,
        ErrorCode::InDoubt => Exit::InDoubt,
        ErrorCode::Unauthenticated | ErrorCode::Denied => Exit::Denied,
        ErrorCode::Corruption | ErrorCode::PositionTooOld => Exit::Data,
        ErrorCode::Unknown(_) if code.is_retryable() => Exit::Unavailable,
        ErrorCode::BadFrame
        | ErrorCode::UnsupportedVersion
        | ErrorCode::UnknownOp
        | ErrorCode::HelloRequired
        | ErrorCode::FrameTooLarge
        | ErrorCode::Unsupported
        | ErrorCode::Internal
        | ErrorCode::TooOld
        | ErrorCode::Changed
        | ErrorCode::Unknown(_) => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_server_error(code: ErrorCode, possibly_applied: bool) -> ClientError {
        ClientError::Server { code, text: String::new(), possibly_applied }
    }

    #[test]
    fn possibly_applied_errors_exit_in_doubt() {
        assert_eq!(to_exit(&build_server_error(ErrorCode::Busy, false)), Exit::Unavailable);
        assert_eq!(to_exit(&build_server_error(ErrorCode::Busy, true)), Exit::InDoubt);
        assert_eq!(to_exit(&build_server_error(ErrorCode::InDoubt, true)), Exit::InDoubt);
        assert_eq!(to_exit(&build_server_error(ErrorCode::InDoubt, false)), Exit::InDoubt);
        assert_eq!(to_exit(&ClientError::ConnectionLost { possibly_applied: true }), Exit::InDoubt);
        assert_eq!(
            to_exit(&ClientError::ConnectionLost { possibly_applied: false }),
            Exit::Unavailable
        );
        assert_eq!(to_exit(&ClientError::Timeout { possibly_applied: false }), Exit::InDoubt);
    }

    #[test]
    fn server_errors_map_to_exit_codes() {
        assert_eq!(to_exit(&build_server_error(ErrorCode::DiskFull, false)), Exit::Unavailable);
        assert_eq!(to_exit(&build_server_error(ErrorCode::BadContext, false)), Exit::Usage);
        assert_eq!(to_exit(&build_server_error(ErrorCode::Corruption, false)), Exit::Data);
        assert_eq!(to_exit(&build_server_error(ErrorCode::Unsupported, false)), Exit::Failed);
    }
}
