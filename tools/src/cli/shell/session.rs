//! Runs the commands on keys within the shell, on one client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use coronet_net::client::Client;
use tokio::runtime::Runtime;

use crate::cli::options::{CliArgs, Command};
use crate::cli::{client, global_options, key_commands, start_runtime};
use crate::common::empty_values::refuse_empty_values;
use crate::common::exit::{CliError, Exit, report_error};

const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Session {
    /// Has only the commands on keys, and of the global options only `--keyspace`.
    parser: clap::Command,
    /// `get KEY` without options. Parsing it again would be a third of its cost.
    plain_get: Command,
    /// With the name of its keyspace.
    client: Option<(Client, String)>,
    runtime: Runtime,
    /// Set by Ctrl-C at a prompt.
    pub is_interrupted: Arc<AtomicBool>,
}

impl Session {
    pub fn new() -> Result<Self, CliError> {
        let all = CliArgs::command();
        let names = ["put", "get", "mget", "delete", "mutate", "ls"];
        let mut parser = clap::Command::new("coronet")
            .no_binary_name(true)
            .args(all.get_arguments().filter(|arg| arg.get_id() == "in_keyspace"))
            .subcommands(names.iter().filter_map(|name| all.find_subcommand(name)));
        let Some((plain_get, _)) = parse_line(&mut parser, &["get", "KEY"].map(String::from))
        else {
            unreachable!("`get` needs only a key")
        };
        Ok(Session {
            parser,
            plain_get,
            client: None,
            runtime: start_runtime()?,
            is_interrupted: Arc::default(),
        })
    }

    /// `None` if the line needs a process of its own: for another command, another login, the help,
    /// an error in its arguments, or a value from standard input.
    pub fn try_execute(&mut self, words: &[String], addr: &str, keyspace: &str) -> Option<Exit> {
        let parsed;
        let (command, given) = match (words, &mut self.plain_get) {
            ([verb, key], Command::Get(args))
                if verb == "get" && !key.is_empty() && !key.starts_with('-') =>
            {
                args.key.key = key.into();
                (&self.plain_get, None)
            }
            _ => {
                parsed = parse_line(&mut self.parser, words)?;
                (&parsed.0, parsed.1.as_deref())
            }
        };
        let keyspace = given.unwrap_or(keyspace);
        let request = key_commands::find_request(command)?;
        let Session { client: kept, runtime, is_interrupted, .. } = self;
        let run = async {
            let client = match kept.take() {
                Some((client, name)) if name == keyspace => client,
                Some((client, _)) => client.keyspace(keyspace),
                None => client::connect_for(addr, request).await?.keyspace(keyspace),
            };
            key_commands::run(&kept.insert((client, keyspace.to_owned())).0, command).await
        };
        is_interrupted.store(false, Ordering::Relaxed);
        let interruption = async {
            while !is_interrupted.load(Ordering::Relaxed) {
                tokio::time::sleep(INTERRUPT_INTERVAL).await;
            }
            Ok(Exit::Interrupted)
        };
        let result = runtime.block_on(async {
            tokio::select! { biased; result = run => result, result = interruption => result }
        });
        Some(result.unwrap_or_else(report_error))
    }
}

/// Returns the command, and the keyspace if the line names one.
fn parse_line(parser: &mut clap::Command, words: &[String]) -> Option<(Command, Option<String>)> {
    let mut matches = parser.try_get_matches_from_mut(words).ok()?;
    refuse_empty_values(parser, &matches).ok()?;
    let is_given = global_options::is_given(&matches, "in_keyspace");
    let keyspace = matches.remove_one::<String>("in_keyspace").filter(|_| is_given);
    let command = Command::from_arg_matches_mut(&mut matches).ok()?;
    (!command.takes_value_from_input()).then_some((command, keyspace))
}
