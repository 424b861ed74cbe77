//! Anti-entropy: finds and repairs differences between two replicas of a partition.
//!
//! Each replica stores 256 sums per partition and keyspace, which every write updates by the
//! difference between the old and the new object ([`leaves`]). A [`session`] compares them with
//! those of one other replica, again after a pause because writes are in flight. It finds the keys
//! behind the differences in the [`log`]s of both ([`rewind`]), and lists the leaves that those do
//! not explain. It reads both copies of each such key and sends the merged object to the replica
//! that lacks something ([`repair`]). It never overwrites.
//!
//! Cost: 8 bytes each way while the replicas are equal, then in proportion to the writes since they
//! were. A session holds at most 4 MiB of entries or two pages of keys, and 32 keys in repair. The
//! [`throttle`], which all sessions of a node share, bounds their bytes per second.
//!
//! Expiry and collection change no sum. Replicas whose sums differ only by such vanished writes
//! learn that from equal keys or from a [`tally`], and one follows the other ([`alignment`]).

mod alignment;
mod forgotten;
mod ghosts;
mod listing;
mod repair;
mod rewind;
pub mod round;
pub mod session;
pub mod tally;
pub mod throttle;
mod witnesses;
