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
//! Limits: 2^15 partitions or subpartitions, 4096 nodes, 16 replicas.

mod codec;
pub mod partition;
pub mod subpartition;
pub mod table;
