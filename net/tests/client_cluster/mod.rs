//! The client and a cluster of scripted nodes.
#![allow(clippy::unwrap_used)]

// Each test program uses only part of the module.
#[allow(dead_code)]
#[path = "../fake/mod.rs"]
mod fake;

mod clocks;
mod cluster;
mod cut_off;
mod discovery;
mod failover;
mod retries;
mod routing;
mod updates;
