//! The runtime on real files and sockets. A program of its own, because the cores run in the test's
//! process, whose descriptors a forked child would inherit.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod files;
mod sockets;
