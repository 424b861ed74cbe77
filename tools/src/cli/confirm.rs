//! The one rule for commands that drop or hide stored data: they need `--yes`, or an answer.

use std::io::{BufRead, IsTerminal, stderr, stdin};

use anstream::eprintln;
use coronet_net::ErrorCode;
use coronet_net::client::ClientError;
use coronet_text::escape_bytes;

use crate::common::exit::CliError;

/// Names the loss. Without --yes it asks an operator who has typed the command, and fails in a
/// script or in `ssh HOST COMMAND`.
pub(super) fn require_consent(loss: &str, question: &str, has_yes: bool) -> Result<(), CliError> {
    if !has_yes && !is_typed() {
        return Err(CliError::usage(format!("{loss}: add --yes to do it")));
    }
    eprintln!("warning: {loss}");
    if has_yes {
        return Ok(());
    }
    eprintln!("{question} [y/N]");
    read_consent(stdin().lock())
}

/// For a command without --yes that has searched for a key whose value it would replace.
pub(super) fn confirm_replacement(
    search: Result<Option<Vec<u8>>, ClientError>,
) -> Result<(), CliError> {
    let loss = match search {
        Ok(None) => return Ok(()),
        Ok(Some(key)) => {
            format!("this can replace the stored value of \"{}\", and others", escape_bytes(&key))
        }
        Err(error) if error.code() == Some(ErrorCode::Denied) => {
            format!("this can replace stored values, and cannot look for them ({error})")
        }
        Err(error) => return Err(error.into()),
    };
    require_consent(&loss, "replace them?", false)
}

fn is_typed() -> bool {
    stdin().is_terminal() && stderr().is_terminal() && is_job_of_shell()
}

/// An interactive shell gives each command a process group; a script on a terminal does not.
fn is_job_of_shell() -> bool {
    rustix::process::getpgrp() == rustix::process::getpid()
}

fn read_consent(input: impl BufRead) -> Result<(), CliError> {
    let answer = input.lines().next().and_then(Result::ok).unwrap_or_default();
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::usage("nothing was changed: answer y, or add --yes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        let answers = ["y\n", "Yes\n", "n\n", "\n", ""];
        let confirmed = answers.map(|answer| read_consent(answer.as_bytes()).is_ok());
        assert_eq!(confirmed, [true, true, false, false, false]);
    }
}
