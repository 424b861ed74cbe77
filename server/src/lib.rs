//! A Coronet node.
//!
//! * [`node`] serves requests. It is generic over its environment, so that the simulator runs the
//!   same code.
//! * [`rt`] is the production environment: executors, sockets and files.
//! * [`data_dir`] manages the files of a node around its engines; [`inspect`] reads them offline.
//! * [`config`] reads the settings, and [`daemon`] runs a node as the process `coronetd`.

pub mod config;
pub mod daemon;
pub mod data_dir;
pub mod inspect;
pub mod machine;
pub mod node;
pub mod rt;
pub mod security;

#[cfg(test)]
#[path = "../tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
