//! Warns an operator before a command gives up writes. A script has confirmed by its options.

use std::io::{BufRead, IsTerminal, stderr, stdin};

use anstream::eprintln;

use crate::common::exit::CliError;

/// Names the loss: in a warning if `flag` is given, otherwise in the error.
pub(super) fn require_flag(loss: &str, flag: &str, is_given: bool) -> Result<(), CliError> {
    if !is_given {
        return Err(CliError::usage(format!("{loss}: add {flag} to do it")));
    }
    eprintln!("warning: {loss}");
    Ok(())
}

/// Always warns. Fails if an operator has typed the command without --yes and does not answer yes.
pub(super) fn confirm_loss(loss: &str, question: &str, has_yes: bool) -> Result<(), CliError> {
    eprintln!("warning: {loss}");
    if has_yes || !is_typed() {
        return Ok(());
    }
    eprintln!("{question} [y/N]");
    read_consent(stdin().lock())
}

/// Like [`confirm_loss`], but a script or `ssh HOST COMMAND` needs --yes.
pub(super) fn require_consent(loss: &str, question: &str, has_yes: bool) -> Result<(), CliError> {
    match is_typed() {
        true => confirm_loss(loss, question, has_yes),
        false => require_flag(loss, "--yes", has_yes),
    }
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
