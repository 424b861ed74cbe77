//! The `coronet` command: client, administration, load generator and offline inspection.
//!
//! [`cli`] parses and prints. Each other module is one tool, or `common` to several; none of them
//! imports `cli`.

pub mod bench;
pub mod cli;
pub mod common;
mod files;
pub mod fuzz;
mod lab;
mod offline;
pub mod prove;
mod records;

#[cfg(test)]
#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
