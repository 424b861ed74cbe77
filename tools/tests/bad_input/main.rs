//! Malformed frames, files and other input. Apart from `process`, because one test raises the limit
//! of open files, which all later child processes inherit.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

#[path = "../support/mod.rs"]
mod support;

mod connections;
mod fuzz_corpus;
mod offline;
