//! The one rule for `--keyspace` and `--addr`: a command honors the option, or refuses it.
//!
//! Their variables are defaults for the commands that honor them, and are never refused.

use clap::ArgMatches;
use clap::parser::ValueSource;
use coronet_ring::keyspace::DEFAULT_NAME;

use super::keyspace::{CreateArgs, KeyspaceCommand, SetArgs};
use super::options::{CliArgs, Command};
use crate::common::args::GlobalArgs;
use crate::common::exit::CliError;
use crate::lab::trace::TraceCommand;

/// What `--keyspace` may be for a command.
enum Scope<'a> {
    Any,
    /// The keyspace that the command names itself, or the default.
    Named(&'a str),
    /// Only the default, which scripts pass to all commands.
    Unused,
    /// Not even that: the command would drop or write more than the operator expects.
    Refused,
}

fn find_scope(command: &Command) -> Scope<'_> {
    match command {
        Command::Put(_)
        | Command::Get(_)
        | Command::Mget(_)
        | Command::Delete(_)
        | Command::Mutate(_)
        | Command::Ls(_)
        | Command::Watch(_)
        | Command::Shell
        | Command::Quorum(_)
        | Command::Route(_)
        | Command::Load(_)
        | Command::Verify(_)
        | Command::Lab(_)
        | Command::Trace(TraceCommand::Record(_) | TraceCommand::Replay(_))
        | Command::Import(_)
        | Command::Export(_) => Scope::Any,
        Command::Bench(args) if args.has_keyspace() => Scope::Any,
        Command::Repair(args) => args.name.as_deref().map_or(Scope::Any, Scope::Named),
        Command::Compact(args) => args.name.as_deref().map_or(Scope::Any, Scope::Named),
        Command::Truncate(args) => Scope::Named(&args.name),
        Command::Keyspace(
            KeyspaceCommand::Create(CreateArgs { name, .. })
            | KeyspaceCommand::Set(SetArgs { name, .. })
            | KeyspaceCommand::Drop { name, .. },
        ) => Scope::Named(name),
        Command::Restore(args) if args.overwrite => Scope::Refused,
        Command::AcceptLoss(_) | Command::Prove(_) => Scope::Refused,
        _ => Scope::Unused,
    }
}

pub(super) fn refuse_unused(options: &CliArgs, matches: &ArgMatches) -> Result<(), CliError> {
    let command = matches.subcommand_name().unwrap_or_default();
    let keyspace = options.global.keyspace.as_str();
    let refusal = match find_scope(&options.command) {
        _ if !is_given(matches, "in_keyspace") => None,
        Scope::Any => None,
        Scope::Named(_) | Scope::Unused if keyspace == DEFAULT_NAME => None,
        Scope::Named(name) if name == keyspace => None,
        Scope::Named(name) => Some(format!("names the keyspace {name}, not {keyspace}")),
        _ if command == "restore" => Some("selects keyspaces with --only".to_owned()),
        Scope::Unused | Scope::Refused => Some("cannot be limited to one keyspace".to_owned()),
    };
    if let Some(refusal) = refusal {
        return Err(CliError::usage(format!("`coronet {command}` {refusal}: omit --keyspace")));
    }
    // The other commands without a connection name the files on which they work.
    let is_for_this_machine = match &options.command {
        Command::Lab(args) => args.command.is_none(),
        command => matches!(command, Command::Doctor(_)),
    };
    if is_for_this_machine && is_given(matches, "addr") {
        return Err(CliError::usage(format!(
            "`coronet {command}` runs on this machine, and connects to no node: omit --addr"
        )));
    }
    Ok(())
}

/// `CORONET_KEYSPACE=default` selects nothing, because `coronet shell` always sets the variable.
pub(super) fn find_selected(global: &GlobalArgs, matches: &ArgMatches) -> Option<String> {
    let is_selected = is_given(matches, "in_keyspace") || global.keyspace != DEFAULT_NAME;
    is_selected.then(|| global.keyspace.clone())
}

/// On the command line or by its variable.
pub(super) fn has_keyspace(matches: &ArgMatches) -> bool {
    matches.value_source("in_keyspace") != Some(ValueSource::DefaultValue)
}

pub(super) fn is_given(matches: &ArgMatches, option: &str) -> bool {
    matches.value_source(option) == Some(ValueSource::CommandLine)
}
