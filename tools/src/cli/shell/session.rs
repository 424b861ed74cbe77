//! Runs the commands on keys within the shell, on one client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use coronet_net::client::Client;
use tokio::runtime::Runtime;

use crate::cli::options::{CliArgs, Command};
use crate::cli::{client, global_options, key_commands, start_runtime};
use crate::common::exit::{CliError, Exit, report_error};

const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Session {
    /// Has only the commands on keys, and of the global options only `--keyspace`.
    parser: clap::Command,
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
        let parser = clap::Command::new("coronet")
            .no_binary_name(true)
            .args(all.get_arguments().filter(|arg| arg.get_id() == "in_keyspace"))
            .subcommands(names.iter().filter_map(|name| all.find_subcommand(name)));
        Ok(Session {
            parser,
            client: None,
            runtime: start_runtime()?,
            is_interrupted: Arc::default(),
        })
    }

    /// `None` if the line needs a process of its own: for another command, another login, the help,
    /// an error in its arguments, or a value from standard input.
    pub fn try_execute(&mut self, words: &[String], addr: &str, keyspace: &str) -> Option<Exit> {
        let mut matches = self.parser.try_get_matches_from_mut(words).ok()?;
        let is_given = global_options::is_given(&matches, "in_keyspace");
        let given = matches.remove_one::<String>("in_keyspace").filter(|_| is_given);
        let keyspace = given.as_deref().unwrap_or(keyspace);
        let command = Command::from_arg_matches_mut(&mut matches).ok()?;
        if command.takes_value_from_input() {
            return None;
        }
        let request = key_commands::find_request(&command)?;
        let Session { client: kept, runtime, is_interrupted, .. } = self;
        let run = async {
            let client = match kept.take() {
                Some((client, name)) if name == keyspace => client,
                Some((client, _)) => client.keyspace(keyspace),
                None => client::connect_for(addr, request).await?.keyspace(keyspace),
            };
            key_commands::run(&kept.insert((client, keyspace.to_owned())).0, &command).await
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
