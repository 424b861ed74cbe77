//! Topology: which nodes form the cluster and which of them hold which partition, while that
//! changes.
//!
//! All of it is one versioned [`document`]: the placement table that serves reads and, during a
//! change, a second one. Up to five *voters* store the document in a replicated [`log`] of
//! commands; every other node receives the newest version by gossip. The data path never waits for
//! the log: a node serves requests with the last version that it knows.
//!
//! A change has two stages, so that coordinators that are one stage apart can work side by side:
//!
//! | stage | reads | writes are acknowledged by W of | ends when |
//! |---|---|---|---|
//! | filling | old replicas | the old and the new replicas | each new replica has fetched its data |
//! | settling | new replicas | the old and the new replicas | every reachable node knows that the new ones serve reads, and leaving nodes have delivered their hints |
//!
//! A change may also set the N of keyspaces. The two sets of replicas then differ in size, and W is
//! resolved for each. If a set shrinks, the replicas that remain fetch data, too.
//!
//! A node deletes its copies that the cluster does not [need](Topology::is_copy_needed) before it
//! fetches any data, and again after the change.
//!
//! The document also lists the [stale nodes](StaleNode), without which garbage is collected,
//! and the [first definition](Topology::creations) of each keyspace.
//!
//! Invariants: a removed id never returns; an epoch is used for one placement table only; the first
//! version is a function of the bootstrap settings, so all initial nodes begin with the same one.

pub mod codec;
mod detach;
pub mod document;
pub mod log;
pub mod spread;

pub use coronet_model::topology::{ClusterVersion, VersionRaise};
pub use document::{
    Change, Command, CommandError, Stage, StaleMark, StaleNode, StaleStep, Topology,
    is_foreign_origin,
};
