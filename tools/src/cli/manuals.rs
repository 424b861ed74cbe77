//! `coronet completions` and `coronet man`, both derived from the arguments.

use std::path::Path;

use anstream::eprintln;
use clap::CommandFactory;

use super::options::CliArgs;
use super::print;
use crate::common::exit::{CliError, Exit};

pub fn print_completions(shell: clap_complete::Shell) -> Result<Exit, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CliArgs::command(), "coronet", &mut script);
    print(&script)?;
    Ok(Exit::Ok)
}

pub fn write_man_pages(dir: &Path) -> Result<Exit, CliError> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(CliArgs::command(), dir))
        .map_err(|e| CliError::local(format!("cannot write to {}", dir.display()), &e))?;
    eprintln!("start with `man -l {}`", dir.join("coronet.1").display());
    Ok(Exit::Ok)
}
