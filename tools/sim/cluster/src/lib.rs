//! Simulation of whole nodes and clusters in one thread.
//!
//! The nodes run the production code of `coronet-server`; only their environment is simulated.
//! Executor, virtual clock and disks are those of `coronet-sim`. This crate does what
//! `server/src/rt` does in production: connections of clients and messages between cores
//! ([`node_transport`], [`mod@env`]), connections between nodes ([`peer_network`]), start and stop
//! of a process ([`node`]).
//!
//! * [`workload`] reads and writes one node that crashes at random points; [`model`] checks each
//!   response (`tests/node.rs`).
//! * [`cluster`] runs one to nine nodes under random faults, with clients whose every response is
//!   checked (`tests/cluster.rs`, `coronet sim`). Kinds of faults are in `cluster/fault.rs`,
//!   clients in `cluster/clients.rs`, checks in `cluster/history` and [`checkers`].
//! * [`gossip_only`] runs up to 2000 nodes without data (`tests/gossip_only.rs`).
//! * [`service_times`] makes the work of nodes take time, for `tools/sim/cli/src/load`
//!   (`coronet sim load`).
//!
//! One seed replays one history: each delay, fault, client operation and scheduling decision is
//! drawn from a generator that derives from the seed. Simulated code must therefore not read the
//! real clock, use other randomness, start threads or depend on addresses or on the order of a
//! `HashMap`.
//!
//! To add
//! * a fault: a variant in `cluster/fault.rs` and in its `ALL` (which changes what every seed
//!   draws), what it disturbs in `Fault::to_scope`, its effect in `Nemesis::inject`, its end as a
//!   `Recovery`;
//! * a checker: a function of client operations and their results in [`checkers`], called by
//!   `cluster/history/checks.rs` or, for the healed cluster, by `cluster/check.rs`; the prefix of
//!   its violations goes into `CHECKERS` of `cluster/seeded.rs`;
//! * a seeded bug: a variant in `tools/probe/src/bugs.rs`, `seeded(Bug::X)` where the production
//!   code could have the bug, and in `cluster/seeded.rs` the faults that reveal it.

pub mod caption;
pub mod checkers;
pub mod client;
pub mod cluster;
pub mod env;
pub mod gossip_only;
pub mod model;
pub mod node;
pub mod node_transport;
pub mod peer_network;
mod peers;
pub mod record;
pub mod redis_client;
pub mod service_times;
mod socket;
pub mod stepped;
pub mod timeline;
pub mod workload;

pub use client::{Client, Reply};
pub use env::SimNodeEnv;
pub use node::{Membership, SimNode, StartError};
pub use node_transport::NodeTransport;
