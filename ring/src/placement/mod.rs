//! Placement: assigns keys to partitions, partitions to nodes, and partitions to the cores of a
//! node.
//!
//! The top bits of a key's hash select one of 2^k partitions. The
//! [`PlacementTable`](table::PlacementTable) lists the nodes of each partition explicitly, best
//! first. A table that is *split* has a list for each [`subpartition`] instead; planning and
//! reports then count each of these as a partition.
//!
//! A keyspace with N replicas uses the first N, its preference list, so keyspaces with
//! different N share one placement table. Within a node each data core owns a contiguous range of
//! partitions ([`partition`]).
//!
//! [`rebalance`] derives the next placement table from the last one and the new set of nodes, first
//! for N = 3, then for each larger N with the earlier replicas fixed:
//!
//! 1. `quota` gives each node a number of replicas by weight, within what its rack may hold.
//! 2. `plan` reassigns the replicas of removed nodes, and moves replicas from nodes above their
//!    quota to nodes below it. So a join moves only the new node's share.
//! 3. `grouping` chooses, among equally many moves, those that leave few [`copysets`].
//! 4. `order` arranges the first 3 replicas so that N = 1 and N = 2 are balanced as well.
//!
//! Invariants: the replicas of a partition are on distinct nodes and on as many racks as possible;
//! for N = 3 a node is at most one partition away from its quota; the same nodes and the same
//! previous placement table give the same result on every node. [`report`] measures balance and
//! movement, so that an operator can preview a change.
//!
//! Limits: 2^15 partitions or subpartitions, 4096 nodes, 16 replicas.

mod codec;
pub mod copysets;
mod grouping;
mod order;
pub mod partition;
mod plan;
mod quota;
pub mod rebalance;
pub mod report;
pub mod subpartition;
pub mod table;
