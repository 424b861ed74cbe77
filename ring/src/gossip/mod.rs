//! Gossip: spreads members, keyspace definitions and the topology through the cluster, and
//! detects unreachable members. No consensus, no leader.
//!
//! Once per interval a node sends a [`Digest`](message::Digest) of what it knows to one random
//! member, and one to a configured node that it has not met yet. The receiver replies with a
//! [`Delta`](message::Delta) of what is newer there and with its own digest; a second delta
//! completes the exchange. News reaches N nodes in about log2 N rounds.
//!
//! Each kind of data has one total order, and the newer value wins on every node, whatever the
//! order of arrival:
//!
//! * [`member`]: only the node itself updates its entry. It is ordered by start time, revision and
//!   heartbeat; the heartbeat advances only while the node's data cores make progress.
//! * [`keyspace`]: ordered by version, then by author.
//! * The [`topology`](crate::topology): ordered by version. Version 1 is computed by every initial
//!   node alone, from the same bootstrap settings, once it knows all of them. Later versions come
//!   from the topology log, through [`Gossip::adopt_topology`](state::Gossip::adopt_topology).
//!
//! The failure [`detector`] is one node's local opinion. It never leaves the node, and only the
//! topology removes a member: that is an operator's decision. A [`snapshot`] of everything known
//! lets a whole cluster stop and start again.
//!
//! Limits: 4096 nodes, 1024 keyspaces, about 48 KiB of members and keyspaces per message; what does
//! not fit follows in later rounds. Messages of another cluster, or of a node that was bootstrapped
//! with other settings, are ignored.

pub mod codec;
pub mod detector;
pub mod exchange;
pub mod keyspace;
pub mod member;
pub mod message;
pub mod snapshot;
pub mod state;
