//! Anti-entropy: finds and repairs differences between two replicas of a partition.
//!
//! Each replica stores 256 sums per partition and keyspace, which every write updates by the
//! difference between the old and the new object ([`leaves`]). A [`session`] compares them with
//! those of one other replica, again after a pause because writes are in flight, lists the keys of
//! the leaves that still differ, reads both copies of each differing key and sends the merged
//! object to the replica that lacks something ([`repair`]). It never overwrites.
//!
//! Cost: 8 bytes each way while the replicas are equal, then in proportion to the keys of the
//! differing leaves. A session holds at most two pages of keys and 32 keys in repair. The
//! [`throttle`], which all sessions of a node share, bounds their bytes per second.
//!
//! Values that expire are in no sum: replicas drop them at the same time anyway. A *full* session
//! lists all leaves and repairs them, too.

mod forgotten;
mod ghosts;
pub mod leaves;
mod listing;
mod repair;
pub mod round;
pub mod session;
pub mod throttle;
mod witnesses;
