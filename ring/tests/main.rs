//! All tests of the ring, as one program. A filter selects a file: `cargo test -p coronet-ring
//! gossip::`.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod anti_entropy;
mod consensus_model;
mod coordinate;
mod direct_model;
mod gossip;
mod placement;
mod records;
mod rng;
mod round_heads;
mod terms_model;
mod topology_log;
