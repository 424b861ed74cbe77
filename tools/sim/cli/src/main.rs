//! `coronet-sim`, to which `coronet sim` hands over. It is a program of its own because the
//! simulator compiles node and engine a second time, which a build of `coronet` need not wait for.
//!
//! [`seeds`] runs clusters under faults and checks them. [`load`] measures clusters whose work takes
//! time, for `coronet sim load` and, through [`predict`], for `coronet prove`.

mod args;
mod load;
mod load_args;
mod predict;
mod seeds;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use coronet_tools::common::args::parse_words;
use coronet_tools::common::exit::{CliError, to_exit_code};

use args::{SimArgs, SimCommand};

/// Simulated nodes allocate like real ones.
#[global_allocator]
static ALLOCATOR: coronet_server::daemon::Allocator = coronet_server::daemon::Allocator;

/// The line is parsed as one of `coronet`, so that help and errors name that command.
#[derive(Parser)]
#[command(name = "coronet", max_term_width = 100)]
struct CliArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate clusters under faults and check their replies. Exits with code 8 if a check fails.
    Sim(SimArgs),
}

fn main() -> ExitCode {
    let words = ["coronet", "sim"].map(OsString::from).into_iter();
    let (CliArgs { command: Command::Sim(args), .. }, _) =
        parse_words(words.chain(std::env::args_os().skip(1)));
    to_exit_code(match &args.command {
        Some(SimCommand::Load(load)) => load_args::run(load),
        Some(SimCommand::Predict { slice }) => predict::run(slice),
        None => seeds::run(&args),
    })
}

fn print_line(text: &str) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{text}").map_err(|e| CliError::local("cannot write to standard output", &e))
}
