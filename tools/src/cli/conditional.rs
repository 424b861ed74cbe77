//! `put --if-absent`, `--if-unchanged` of `put` and `delete`, and `get --linearizable`.

use std::process::ExitCode;

use anstream::eprintln;
use clap::{Arg, ArgAction, ArgMatches};
use coronet_net::client::{Condition, ConditionalResult};

use super::client::{connect_for, print_reply_info};
use super::key::KeyArg;
use super::options::{CliArgs, Command, WriteArgs};
use super::render::Token;
use super::verbs;
use crate::common::exit::{CONDITION_FAILED, CliError};

const IF_ABSENT: &str = "if-absent";
const IF_UNCHANGED: &str = "if-unchanged";
const LINEARIZABLE: &str = "linearizable";

// The flags are no fields of the commands' structs, because those are released.
pub(super) fn define_if_absent() -> Arg {
    Arg::new(IF_ABSENT)
        .long(IF_ABSENT)
        .action(ArgAction::SetTrue)
        .conflicts_with_all([IF_UNCHANGED, "context", "w"])
        .help("Write only if the key has no value; otherwise print it and exit with code 9")
}

pub(super) fn define_if_unchanged() -> Arg {
    Arg::new(IF_UNCHANGED)
        .long(IF_UNCHANGED)
        .value_name("CONTEXT")
        .value_parser(clap::value_parser!(Token))
        .conflicts_with_all(["context", "w"])
        .help(
            "Write only if the key still has the value for which --json printed this context; \
             otherwise print the current value and exit with code 9",
        )
}

pub(super) fn define_linearizable() -> Arg {
    Arg::new(LINEARIZABLE)
        .long(LINEARIZABLE)
        .action(ArgAction::SetTrue)
        .conflicts_with("r")
        .help("Read in one order with conditional writes, from a majority of the replicas")
}

/// `None` if the command has none of the flags.
pub(super) async fn run(
    options: &CliArgs,
    matches: &ArgMatches,
) -> Result<Option<ExitCode>, CliError> {
    let Some((_, flags)) = matches.subcommand() else { return Ok(None) };
    let connect = async |request| {
        Ok::<_, CliError>(connect_for(&options.addr, request).await?.keyspace(&options.keyspace))
    };
    let unchanged =
        || flags.get_one(IF_UNCHANGED).map(|token: &Token| Condition::Unchanged(&token.0));
    let exit = match &options.command {
        Command::Get(args) if flags.get_flag(LINEARIZABLE) => {
            let client = connect(&args.read.request).await?;
            let key = args.key.to_bytes()?;
            let found = client.get_linearizable_with(&key, &args.read.to_options()).await?;
            verbs::print_read(found, args)?.into()
        }
        Command::Put(args) => {
            let absent = flags.get_flag(IF_ABSENT).then_some(Condition::Absent);
            let Some(condition) = absent.or_else(unchanged) else { return Ok(None) };
            let client = connect(&args.write.request).await?;
            let key = args.key.to_bytes()?;
            let (value, options) = verbs::prepare_put(&client, args)?;
            let result = client.put_if_with(&key, &value, condition, &options).await?;
            print_result(result, &args.key, &args.write, args.json)?
        }
        Command::Delete(args) => {
            let Some(condition) = unchanged() else { return Ok(None) };
            let client = connect(&args.write.request).await?;
            let key = args.key.to_bytes()?;
            let result = client.delete_if_with(&key, condition, &args.write.to_options()).await?;
            print_result(result, &args.key, &args.write, args.json)?
        }
        _ => return Ok(None),
    };
    Ok(Some(exit))
}

fn print_result(
    result: ConditionalResult,
    key: &KeyArg,
    write: &WriteArgs,
    json: bool,
) -> Result<ExitCode, CliError> {
    if write.verbose {
        print_reply_info(result.as_ref().map_or_else(|found| &found.info, |stored| &stored.info));
    }
    let current = match result {
        Ok(stored) => return verbs::print_write(key, &stored, json).map(ExitCode::from),
        Err(current) => current,
    };
    let state = if current.exists() {
        "its current value follows"
    } else {
        "it has no value, `put --if-absent` creates one"
    };
    eprintln!("the condition is false, the key was not written: {state}");
    super::EXIT_ON_CLOSED_OUTPUT.get_or_init(|| CONDITION_FAILED);
    verbs::print_values(key, current, json)?;
    Ok(CONDITION_FAILED.into())
}
