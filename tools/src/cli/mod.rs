//! The `coronet` command.
//!
//! Each subcommand is a function that takes its arguments, and a client if it needs one, and
//! returns an [`Exit`] code. Results go to standard output, everything else to standard error.

mod admin;
mod backup;
mod bench;
mod certs;
mod checkpoint;
mod client;
mod clocks;
mod cluster;
mod cluster_change;
mod compact;
mod concerns;
mod config;
mod confirm;
mod debug;
mod dev;
pub mod doctor;
mod files;
mod global_options;
mod health;
mod identity;
mod key;
mod key_commands;
mod key_sort;
mod keyspace;
mod keyspace_losses;
mod listing;
mod manuals;
mod mutate;
mod node_reports;
mod options;
mod prove;
mod quorum;
mod records;
mod region;
mod render;
mod repair;
mod replace_file;
mod replica_status;
mod ring_plan;
mod shell;
mod stats;
mod top;
mod truncate;
mod upgrade;
mod user;
mod users_status;
mod verbs;
mod watch;

use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::ArgMatches;
use coronet_text::escape_controls;
use rustix::fs::Mode;
use rustix::process::umask;
use serde::Serialize;

use crate::common::args::{GlobalArgs, parse_words};
use crate::common::exit::{CliError, Exit, to_exit_code};
use crate::common::simulator;
use crate::lab;
use crate::offline;
use confirm::{confirm_replacement, require_consent};
use options::{CliArgs, Command};

/// Set by a command that has failed before it prints, so that `| head` cannot make it a success.
static EXIT_ON_CLOSED_OUTPUT: std::sync::OnceLock<u8> = std::sync::OnceLock::new();

pub fn main() -> ExitCode {
    let (options, matches) = parse_words(std::env::args_os());
    to_exit_code(run(&options, &matches))
}

/// `matches` tell which global options stand on the command line.
fn run(options: &CliArgs, matches: &ArgMatches) -> Result<ExitCode, CliError> {
    // A script that sets it would otherwise get other behavior without notice.
    if std::env::var_os("CORONET_COMPAT").is_some() {
        return Err(CliError::usage(
            "CORONET_COMPAT is no longer supported: unset it, and see docs/operating/OLDER_RELEASES.md",
        ));
    }
    global_options::refuse_unused(options, matches)?;
    // Backups, exports, traces and pages have keys or values. Man pages are for all users.
    if !matches!(options.command, Command::Man { .. }) {
        umask(umask(Mode::empty()) | Mode::RWXG | Mode::RWXO);
    }
    match &options.command {
        // They create the login files, which the environment may already name.
        Command::Certs(_) | Command::User(_) => {}
        Command::Bench(args) if args.run.remote => {}
        _ => options.global.login.install()?,
    }
    let GlobalArgs { addr, keyspace, .. } = &options.global;
    match &options.command {
        Command::Certs(command) => certs::run(command).map(ExitCode::from),
        Command::User(args) => user::run(args).map(ExitCode::from),
        Command::Doctor(args) => doctor::run(args),
        Command::Shell => shell::run(addr, keyspace),
        Command::Completions { shell } => manuals::print_completions(*shell).map(ExitCode::from),
        Command::Man { dir } => manuals::write_man_pages(dir).map(ExitCode::from),
        Command::Lab(args) => {
            let verdict = lab::run(addr, keyspace, args)?;
            print(verdict.text.as_bytes())?;
            Ok(if verdict.is_positive { Exit::Ok } else { Exit::Data }.into())
        }
        Command::Sim { args } => {
            Err(simulator::explain_start_error(simulator::build_command().args(args).exec()))
        }
        Command::Prove(args) => prove::prove_cluster(addr, args).map(|()| Exit::Ok.into()),
        Command::Blob(command) => offline::blob::run(command).map(ExitCode::from),
        Command::Sst(command) => offline::sst::run(command).map(ExitCode::from),
        Command::Wal(command) => offline::wal::run(command).map(ExitCode::from),
        Command::Manifest(command) => offline::manifest::run(command).map(ExitCode::from),
        Command::Datadir(command) => offline::datadir::run(command).map(ExitCode::from),
        Command::Cluster(cluster_change::ClusterCommand::Identity(command)) => {
            identity::run(command).map(ExitCode::from)
        }
        Command::Bench(args) => bench::run(addr, keyspace, args).map(ExitCode::from),
        _ => start_runtime()?.block_on(run_client(options, matches)).map(ExitCode::from),
    }
}

fn start_runtime() -> Result<tokio::runtime::Runtime, CliError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| {
        CliError::new(Exit::Failed, format!("cannot start the runtime: {e}; check `ulimit -n`"))
    })
}

/// Needs no connection, so a missing flag is a usage error even if the node is down.
fn check_consent(command: &Command) -> Result<(), CliError> {
    match command {
        Command::AcceptLoss(args) => {
            let loss = "this gives up the quarantined data of the node, so reads can return older \
                        values, deleted ones or none";
            require_consent(loss, "accept the loss?", args.yes)
        }
        Command::Cluster(cluster_change::ClusterCommand::Finish { yes }) => {
            let loss = "this gives up the writes that only the leaving nodes have, and an old \
                        replica that is cut off can return outdated values";
            require_consent(loss, "finish the change?", *yes)
        }
        Command::Region(region::RegionAction::Remove { name, yes }) => {
            let loss = format!(
                "this gives up the writes of region {name} that have not arrived here, and the \
                 region can never return"
            );
            require_consent(&loss, "remove the region?", *yes)
        }
        _ => Ok(()),
    }
}

/// Runs the subcommands that use the client library.
async fn run_client(options: &CliArgs, matches: &ArgMatches) -> Result<Exit, CliError> {
    check_consent(&options.command)?;
    let GlobalArgs { addr, keyspace, .. } = &options.global;
    if let Some(request) = key_commands::find_request(&options.command) {
        let client = client::connect_for(addr, request).await?.keyspace(keyspace);
        return key_commands::run(&client, &options.command).await;
    }
    match &options.command {
        Command::Watch(args) => {
            watch::print_changes(&client::connect(addr).await?.keyspace(keyspace), args).await
        }
        Command::Status(args) => {
            cluster::print_status(&client::connect_pinned(addr).await?, args).await
        }
        Command::Cluster(command) => {
            cluster_change::run(&client::connect_pinned(addr).await?, command).await
        }
        Command::Region(action) => region::run(addr, action).await,
        Command::Dev(command) => dev::run(addr, *command).await,
        Command::Ring(args) => cluster::print_ring(&client::connect(addr).await?, args).await,
        Command::Stats(args) => stats::print_stats(&client::connect(addr).await?, args).await,
        Command::Top(args) => top::watch_node(&client::connect_pinned(addr).await?, args).await,
        Command::Scrub(args) => {
            admin::control_scrub(&client::connect_pinned(addr).await?, args).await
        }
        Command::AcceptLoss(args) => {
            admin::accept_loss(&client::connect_pinned(addr).await?, args).await
        }
        Command::Checkpoint(args) => {
            checkpoint::run(&client::connect_pinned(addr).await?, args).await
        }
        Command::Config(command) => {
            config::run(&client::connect_pinned(addr).await?, command).await
        }
        Command::Backup(command) => backup::run(addr, command).await,
        Command::Restore(args) => backup::restore::run(addr, keyspace, args).await,
        Command::Debug(command) => debug::run(addr, command).await,
        Command::Repair(args) => {
            let name = args
                .name
                .clone()
                .or_else(|| global_options::find_selected(&options.global, matches));
            repair::repair_replicas(
                &client::connect(addr).await?,
                &repair::RepairArgs { name, ..*args },
            )
            .await
        }
        Command::Quorum(command) => {
            quorum::run(&client::connect(addr).await?.keyspace(keyspace), command).await
        }
        Command::Route(args) => verbs::print_route(&client::connect(addr).await?, args).await,
        Command::Keyspace(command) => keyspace::run(&client::connect(addr).await?, command).await,
        Command::Trace(command) => {
            print(lab::trace::run(addr, keyspace, command, confirm_replacement).await?.as_bytes())?;
            Ok(Exit::Ok)
        }
        Command::Import(args) => records::import(&options.global, args).await.map(|()| Exit::Ok),
        Command::Export(args) => records::export(&options.global, args).await.map(|()| Exit::Ok),
        Command::Compact(args) => {
            let client = client::connect_pinned(addr).await?;
            let selected = global_options::has_keyspace(matches).then_some(keyspace);
            compact::compact_keyspaces(&client, args, selected).await.map(|()| Exit::Ok)
        }
        Command::Truncate(args) => truncate::truncate_keyspace(&client::connect(addr).await?, args)
            .await
            .map(|()| Exit::Ok),
        Command::Ping => verbs::ping_cores(&client::connect(addr).await?).await,
        Command::Load(args) => files::load(&options.global, args).await,
        Command::Verify(args) => files::verify(&options.global, args).await,
        Command::Bench(_)
        | Command::Certs(_)
        | Command::User(_)
        | Command::Doctor(_)
        | Command::Lab(_)
        | Command::Sim { .. }
        | Command::Prove(_)
        | Command::Shell
        | Command::Completions { .. }
        | Command::Man { .. }
        | Command::Sst(_)
        | Command::Blob(_)
        | Command::Wal(_)
        | Command::Manifest(_)
        | Command::Datadir(_) => unreachable!("runs without a client"),
        Command::Put(_)
        | Command::Get(_)
        | Command::Mget(_)
        | Command::Delete(_)
        | Command::Mutate(_)
        | Command::Ls(_) => unreachable!("has run above"),
    }
}

fn is_output_terminal() -> bool {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| std::io::stdout().is_terminal());
    *IS_TERMINAL
}

/// Writes to standard output: exactly to a file or pipe, with escaped control characters to a
/// terminal.
fn print(bytes: &[u8]) -> Result<(), CliError> {
    if is_output_terminal() {
        print_raw(escape_controls(bytes).as_bytes())
    } else {
        print_raw(bytes)
    }
}

/// Exits silently if the reader has closed standard output (`coronet ls | head`).
fn print_raw(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => {
            std::process::exit(EXIT_ON_CLOSED_OUTPUT.get().map_or(0, |code| i32::from(*code)))
        }
        written => written.map_err(|e| CliError::local("cannot write to standard output", &e)),
    }
}

/// Prints a JSON value on one line.
fn print_json(value: &impl Serialize) -> Result<(), CliError> {
    let mut text = serde_json::to_vec(value).map_err(|e| {
        CliError::new(Exit::Failed, format!("cannot encode JSON: {e}; report this bug"))
    })?;
    text.push(b'\n');
    print(&text)
}
