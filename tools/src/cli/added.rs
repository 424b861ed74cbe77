//! The commands that the released `Command` lacks: a further variant would break its users' matches.

use std::process::ExitCode;

use anstream::eprintln;
use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches, Subcommand};

use super::compact::{CompactArgs, compact_keyspaces};
use super::key::parse_key;
use super::prove::prove_cluster;
use super::truncate::{TruncateArgs, truncate_keyspace};
use super::{client, print, print_json};
use crate::common::args::RequestArgs;
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;
use crate::common::login::LoginArgs;
use crate::prove::ProveArgs;
use crate::records::{ExportArgs, ImportArgs, export_keys, import_keys};

#[derive(Subcommand)]
enum AddedCommand {
    /// Store the keys of a JSON Lines or CSV file, or of a running Redis. Exits with code 8 if one
    /// is rejected.
    Import(ImportArgs),
    /// Write keys with their values, types, lifetimes and siblings as JSON Lines or CSV.
    Export(ExportArgs),
    /// Free the space of deleted and replaced values now, by rewriting keyspaces.
    Compact(CompactArgs),
    /// Delete all keys of a keyspace, which retains its name and settings.
    Truncate(TruncateArgs),
    /// Find the highest rates that a cluster serves with data larger than its memory, and write a
    /// page. Shows its plan first. Exits with code 8 if no rate meets the p99.
    Prove(ProveArgs),
}

pub(super) fn define_commands() -> Vec<clap::Command> {
    let parent = AddedCommand::augment_subcommands(clap::Command::new("coronet"));
    parent.get_subcommands().map(|command| command.clone().display_order(None)).collect()
}

/// `None` if the command line has another command.
pub(super) fn run_if_named(matches: &ArgMatches) -> Option<ExitCode> {
    matches.subcommand_name().filter(|name| AddedCommand::has_subcommand(name))?;
    let result = run(matches).inspect_err(|error| eprintln!("coronet: {error}"));
    Some(result.map_or_else(|error| error.exit, |()| Exit::Ok).into())
}

fn run(matches: &ArgMatches) -> Result<(), CliError> {
    LoginArgs::from_arg_matches(matches).map_err(CliError::usage)?.install()?;
    let command = AddedCommand::from_arg_matches(matches).map_err(CliError::usage)?;
    if let AddedCommand::Prove(args) = &command {
        return prove_cluster(args, matches);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| CliError::local("cannot start the runtime", &e))?;
    // The requests in flight share one task, which tokio's budget would make poll them in vain.
    runtime.block_on(tokio::task::unconstrained(run_client(command, matches)))
}

async fn run_client(command: AddedCommand, matches: &ArgMatches) -> Result<(), CliError> {
    let global = |id| matches.get_one::<String>(id).map_or("", String::as_str);
    let connect = async |deadline_ms| {
        let request = RequestArgs { deadline_ms, ..RequestArgs::default() };
        let client = client::connect_for(global("addr"), &request).await?;
        interrupt::defer_signals();
        Ok::<_, CliError>(client.keyspace(global("in_keyspace")))
    };
    match command {
        AddedCommand::Prove(_) => unreachable!("runs without a runtime"),
        AddedCommand::Import(args) => {
            let client = connect(args.shared.deadline_ms).await?;
            let (summary, result) = import_keys(&client, &args).await?;
            if args.json {
                print_json(&summary)?;
            } else {
                print(format!("{summary}\n").as_bytes())?;
            }
            result
        }
        AddedCommand::Compact(args) => {
            let is_selected =
                matches.value_source("in_keyspace") != Some(ValueSource::DefaultValue);
            let selected = matches.get_one("in_keyspace").filter(|_| is_selected);
            compact_keyspaces(&client::connect_pinned(global("addr")).await?, &args, selected).await
        }
        AddedCommand::Truncate(args) => {
            truncate_keyspace(&client::connect(global("addr")).await?, &args).await
        }
        AddedCommand::Export(args) => {
            let prefix = parse_key(&args.prefix, args.escaped)?;
            export_keys(&connect(args.shared.deadline_ms).await?, &prefix, &args).await
        }
    }
}
