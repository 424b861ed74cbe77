//! Finds `coronet-sim`, as git finds its subcommands.

use std::io::{self, ErrorKind};
use std::process::Command;

use super::exit::{CliError, Exit};

const PROGRAM: &str = "coronet-sim";

/// The simulator beside this program, or else the one on `PATH`.
pub fn build_command() -> Command {
    let beside = std::env::current_exe().ok().map(|this| this.with_file_name(PROGRAM));
    Command::new(beside.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into()))
}

pub fn explain_start_error(error: io::Error) -> CliError {
    if error.kind() != ErrorKind::NotFound {
        return CliError::local(format!("cannot start {PROGRAM}"), &error);
    }
    let text = format!(
        "the simulator {PROGRAM} is neither beside coronet nor on PATH: build it like coronet, as \
         in `cargo build --profile quick --bin {PROGRAM}`"
    );
    CliError::new(Exit::Failed, text)
}
