//! The global `--keyspace`, for the commands that by default concern all keyspaces.

use anstream::eprintln;
use clap::ArgMatches;
use clap::parser::ValueSource;
use coronet_ring::keyspace::DEFAULT_NAME;

use super::options::Command;
use crate::common::args::GlobalArgs;

/// `CORONET_KEYSPACE=default` selects nothing, because `coronet shell` always sets the variable.
pub(super) fn find_selected(global: &GlobalArgs, matches: &ArgMatches) -> Option<String> {
    (is_given(matches) || global.keyspace != DEFAULT_NAME).then(|| global.keyspace.clone())
}

/// No error, because scripts pass the same flags to all commands.
pub(super) fn warn_if_ignored(command: &Command, matches: &ArgMatches) {
    let is_ignored = matches!(
        command,
        Command::AcceptLoss(_)
            | Command::Backup(_)
            | Command::Checkpoint(_)
            | Command::Cluster(_)
            | Command::Region(_)
            | Command::Ring(_)
            | Command::Scrub(_)
            | Command::Stats(_)
            | Command::Status(_)
            | Command::Top(_)
    );
    if is_ignored && is_given(matches) {
        let name = matches.subcommand_name().unwrap_or_default();
        eprintln!("warning: --keyspace has no effect on `coronet {name}`");
    }
}

pub(super) fn is_given(matches: &ArgMatches) -> bool {
    matches.value_source("in_keyspace") == Some(ValueSource::CommandLine)
}

/// On the command line or by its variable.
pub(super) fn is_set(matches: &ArgMatches) -> bool {
    matches.value_source("in_keyspace") != Some(ValueSource::DefaultValue)
}
