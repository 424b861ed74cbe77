//! The one rule for empty arguments, options and variables: they are refused, because an unset
//! variable of a script would otherwise select everything, or remove a condition.

use std::ffi::OsString;

use clap::builder::ValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use super::exit::CliError;

/// Command and id of the arguments that are stored as they are.
const STORED_VALUES: [(&str, &str); 2] = [("put", "value"), ("mutate", "operands")];

/// Precedes the parsers of the values, so that all have the same message.
pub(super) fn refuse_empty_words(command: Command, words: &[OsString]) -> Result<(), CliError> {
    let mut command = accept_any_value(command);
    match command.try_get_matches_from_mut(words) {
        Ok(matches) => refuse_empty_values(&command, &matches),
        // The words ask for help.
        Err(_) => Ok(()),
    }
}

fn accept_any_value(command: Command) -> Command {
    command.ignore_errors(true).mut_subcommands(accept_any_value).mut_args(|arg| {
        if arg.get_action().takes_values() {
            arg.value_parser(ValueParser::os_string())
        } else {
            arg
        }
    })
}

pub(crate) fn refuse_empty_values(command: &Command, matches: &ArgMatches) -> Result<(), CliError> {
    for arg in command.get_arguments() {
        let id = arg.get_id().as_str();
        let values = Vec::from_iter(matches.try_get_raw(id).ok().flatten().into_iter().flatten());
        let has_empty = values.iter().any(|value| value.is_empty());
        if !has_empty || STORED_VALUES.contains(&(command.get_name(), id)) {
            continue;
        }
        let fault = if values.len() > 1 { "has an item that is empty" } else { "is empty" };
        let (name, remedy) = match (matches.value_source(id), arg.get_env()) {
            (Some(ValueSource::DefaultValue), _) => continue,
            (Some(ValueSource::EnvVariable), Some(name)) => {
                (name.display().to_string(), ", or unset it")
            }
            _ if arg.is_required_set() => (format_name(arg), ""),
            _ => (format_name(arg), ", or omit it"),
        };
        return Err(CliError::usage(format!(
            "{name} {fault}, perhaps because a variable is not set: give it a value{remedy}"
        )));
    }
    let Some((name, matches)) = matches.subcommand() else { return Ok(()) };
    command.find_subcommand(name).map_or(Ok(()), |command| refuse_empty_values(command, matches))
}

/// As `--help` shows it.
fn format_name(arg: &Arg) -> String {
    match (arg.get_long(), arg.get_value_names()) {
        (Some(long), _) => format!("--{long}"),
        (None, Some([name, ..])) => name.to_string(),
        (None, _) => arg.get_id().to_string(),
    }
}
