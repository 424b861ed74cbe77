//! The `coronet` command (client, administration, load generator, offline inspection) and the
//! deterministic simulation of whole clusters.

pub mod backup;
pub mod bench;
pub mod cli;
pub mod fuzz;
pub mod html;
mod interrupt;
pub mod lab;
mod legacy;
mod login;
pub mod offline;
mod relay;
pub mod sim;
pub mod transfer;

#[cfg(test)]
#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
