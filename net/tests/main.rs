//! All tests of the wire format, the client and the front ends, as one program. A filter selects a
//! file: `cargo test -p coronet-net codec::`.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;

mod call_bytes;
mod client;
mod client_cluster;
mod client_many;
mod codec;
mod fake;
mod golden;
mod http;
mod openapi;
mod peer;
mod resp;
mod resp_node_state;
mod text;
