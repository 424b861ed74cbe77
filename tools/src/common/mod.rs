//! What the tools and the command line share. Imports only libraries.

pub mod args;
pub mod client_error;
pub mod exit;
pub mod html;
pub mod interrupt;
pub mod json_bytes;
pub mod login;
pub(crate) mod simulator;
mod wording;

pub(crate) use wording::{describe_hardware, format_command_line, quote_word};

/// Unlike `eprintln!`, does not panic after the terminal has closed.
pub(crate) fn print_progress(line: &str) {
    use std::io::Write;
    let _ = writeln!(anstream::stderr(), "{line}");
}
