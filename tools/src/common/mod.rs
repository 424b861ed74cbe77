//! What the tools and the command line share. Imports only libraries.

pub mod args;
pub(crate) mod client_error;
pub(crate) mod empty_values;
pub mod exit;
pub(crate) mod html;
pub(crate) mod interrupt;
pub(crate) mod json_bytes;
pub(crate) mod login;
pub(crate) mod numbered_keys;
pub(crate) mod simulator;
mod wording;

pub(crate) use wording::{describe_hardware, format_command_line, quote_word};

/// Unlike `eprintln!`, does not panic after the terminal has closed.
pub(crate) fn print_progress(line: &str) {
    use std::io::Write;
    let _ = writeln!(anstream::stderr(), "{line}");
}
