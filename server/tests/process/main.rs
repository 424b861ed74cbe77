//! Tests that run `coronetd` as a child process.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

#[path = "../prerequisite/mod.rs"]
mod prerequisite;

mod identity;
mod names;
mod node;
mod pipelines;
mod preflight;
mod resp;
mod support;
mod surroundings;
mod topology;
