//! One node on a simulated disk. One program, because each further one would compile the generic node
//! again, for 30 s.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod amnesia;
mod connections;
mod data_dir;
mod http;
mod keyspaces;
mod operations;
mod replicas;
mod resp;
mod support;
