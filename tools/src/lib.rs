//! The `coronet` command: client, administration, load generator and offline inspection.
//!
//! [`cli`] parses and prints. Each other module is one tool, or `common` to several; none of them
//! imports `cli`.

pub mod bench;
pub mod cli;
mod common;
pub mod files;
pub mod fuzz;
pub mod lab;
mod legacy;
pub mod offline;
mod prove;
mod records;
pub mod sim_load;

// The paths of released programs (`docs/using/RUST_API.md`).
pub use common::html;
pub use coronet_backup as backup;
pub use files as transfer;

/// The items of `coronet-sim-cluster` and [`sim_load`], under their released paths.
pub mod sim {
    pub use coronet_sim_cluster::{
        Client, Membership, NodeTransport, Reply, SimNode, SimNodeEnv, StartError, caption,
        checkers, client, cluster, env, gossip_only, model, node, node_transport, peer_network,
        record, service_times, timeline, workload,
    };

    pub use crate::sim_load as load;
}

#[cfg(test)]
#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
