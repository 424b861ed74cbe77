//! What the tools and the command line share. Imports only libraries.

pub mod args;
pub mod client_error;
pub mod exit;
pub mod html;
pub mod interrupt;
pub mod json_bytes;
pub mod login;
