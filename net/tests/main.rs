//! All tests of the wire format and the client, as one program. A filter selects a
//! file: `cargo test -p coronet-net codec::`.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod client;
mod client_cluster;
mod client_many;
mod codec;
mod fake;
mod golden;
mod text;
