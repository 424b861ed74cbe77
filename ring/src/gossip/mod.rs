//! Gossip: spreads members, keyspace definitions and the topology through the cluster, and
//! detects unreachable members. No consensus, no leader.
//!
//! Once per round a node sends a hash of what it knows, the summary, to one random member, and to
//! an initial node that it has not met yet. Only a receiver with another hash replies, with a
//! [`Digest`](message::Digest) of its versions; two [`Delta`](message::Delta)s then carry what is
//! newer on either side. News reaches N nodes in about log2 N rounds.
//!
//! Each kind of data has one total order, and the newer value wins on every node, whatever the
//! order of arrival:
//!
//! * [`member`]: only the node itself updates its entry. It is ordered by start time and revision.
//! * [`keyspace`]: ordered by version, then by author.
//! * The [`topology`](crate::topology): ordered by version. Version 1 is computed by every initial
//!   node alone, from the same bootstrap settings, once it knows all of them. Later versions come
//!   from the topology log, through [`Gossip::adopt_topology`](state::Gossip::adopt_topology).
//!
//! [`liveness`] sends heartbeats to 4 *neighbors* in the order of the ids, and the [`detector`]
//! judges theirs. A node that suspects a neighbor *sweeps*: it probes all members and names the
//! suspect, which each of them then probes itself. A [`snapshot`] of everything known lets a whole
//! cluster stop and start again.
//!
//! Invariants: without news or failures a node sends 5 messages of fixed size per round. A node
//! suspects a member only for a silence that it has observed itself. Only the topology removes a
//! member: that is an operator's decision.
//!
//! Limits: 4096 nodes, 1024 keyspaces, about 48 KiB of members and keyspaces per message; what does
//! not fit follows in later rounds. Messages of another cluster, or of a node that was bootstrapped
//! with other settings, are ignored.

pub mod codec;
pub mod detector;
pub mod exchange;
pub mod identity;
pub mod liveness;
pub mod mask_secret;
pub mod member;
pub mod message;
pub mod runs;
pub mod snapshot;
pub mod state;

/// Time between two rounds of a node.
pub const ROUND_MICROS: u64 = 300_000;
