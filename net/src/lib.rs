//! The client library of Coronet.
//!
//! * [`client`]: async client on tokio, and its [blocking](client::blocking) counterpart.
//! * [`text_file`]: decodes files as editors save them.
//!
//! The other modules are the wire format, from [`coronet_wire`]. The types of [`coronet_model`] that
//! the client takes or returns are exported here, too.
//!
//! The default feature `tls` needs a C compiler. Without it, the crate is pure Rust.

// A user must be able to name every type of a public field or signature.
#![deny(unnameable_types)]

pub mod client;
pub mod text_file;

pub use coronet_model;
pub use coronet_model::conditional::{Action, Condition, ConditionalWrite};
pub use coronet_model::feed::FeedOrigin;
pub use coronet_model::topology::{ClusterVersion, TopologyChange};
pub use coronet_model::{
    Conflicts, CoreId, Epoch, Expiry, Hlc, Incarnation, KeyspaceId, NodeId, PartitionId,
    PartitionMap, PlacedNode, PlacementTable, Subpartition,
};
pub use coronet_wire::*;
