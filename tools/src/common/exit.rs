//! Exit codes of `coronet`. Scripts rely on them, so they never change their meaning.

use std::io::ErrorKind;
use std::process::ExitCode;

use coronet_text::escape_controls;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Ok = 0,
    /// Any other failure.
    Failed = 1,
    /// Invalid arguments.
    Usage = 2,
    /// The key has no value.
    NotFound = 3,
    /// The key has several values, and the command wants one.
    Siblings = 4,
    /// The server is unreachable or refuses temporarily; nothing was applied. Includes an unknown
    /// keyspace, because a new one may not have reached the node yet.
    Unavailable = 5,
    /// No reply in time: a write may or may not have been applied.
    InDoubt = 6,
    /// The login failed, or the user lacks a right.
    Denied = 7,
    /// A local file or directory failed, or data is damaged or not as expected.
    Data = 8,
    /// The condition of a write is false; nothing was applied.
    ConditionFailed = 9,
    /// Ended by Ctrl-C or SIGTERM, after a summary of the work so far.
    Interrupted = 130,
}

/// Shown by `--help`.
pub const HELP: &str = "\
Exit codes:
  0  all is done; a query has its answer, even if that is empty
  1  any other failure
  2  invalid or empty arguments, or a loss without consent
  3  the key has no value
  4  the key has several values; `get --json` prints them
  5  server unreachable, temporarily refusing or without this keyspace; nothing was applied
  6  no reply in time: a write may or may not have been applied
  7  the login failed, or the user lacks a right
  8  a local file or directory failed, or data is damaged or not as expected
  9  the condition of a write is false; nothing was applied
  70 to 79  doctor: the exit code of coronetd
  130  interrupted";

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Prints the message of an error.
pub fn to_exit_code(result: Result<impl Into<ExitCode>, CliError>) -> ExitCode {
    result.map_or_else(|error| report_error(error).into(), Into::into)
}

pub fn report_error(error: CliError) -> Exit {
    anstream::eprintln!("coronet: {}", escape_controls(error.message.as_bytes()));
    error.exit
}

/// An error that ends the program with `exit`.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CliError {
    pub exit: Exit,
    pub message: String,
}

impl CliError {
    pub fn new(exit: Exit, message: impl Into<String>) -> CliError {
        CliError { exit, message: message.into() }
    }

    pub fn usage(message: impl ToString) -> CliError {
        CliError::new(Exit::Usage, message.to_string())
    }

    /// An I/O error on this machine.
    pub fn local(what: impl std::fmt::Display, source: &std::io::Error) -> CliError {
        let advice = match source.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
                "; check the path"
            }
            ErrorKind::PermissionDenied => "; run as a user who has access",
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "; free some space",
            _ => "",
        };
        CliError::new(Exit::Data, format!("{what}: {source}{advice}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_code() {
        let codes = [
            Exit::Ok,
            Exit::Failed,
            Exit::Usage,
            Exit::NotFound,
            Exit::Siblings,
            Exit::Unavailable,
            Exit::InDoubt,
            Exit::Denied,
            Exit::Data,
            Exit::ConditionFailed,
        ];
        for (number, code) in codes.into_iter().enumerate() {
            assert_eq!(code as usize, number);
            assert!(HELP.lines().any(|line| line.trim_start().starts_with(&format!("{number}  "))));
        }
    }
}
