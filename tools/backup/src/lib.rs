//! Backups of a whole cluster, and restores into any other (`docs/operating/BACKUP.md`).
//!
//! A backup is physical. All nodes take a checkpoint ([`checkpoints`]), and their files are copied
//! in *chunks* of 1 MiB ([`create`]) to a [`repository`]. Chunks are named by their content and
//! shared between backups. The checksums of the files are verified on the way (`engine_check`).
//! The [`catalog`] is written last, and makes the backup exist. Afterwards the change feed can be
//! appended to the backup's [`change_log`].
//!
//! A restore is logical. It scans the engines where they are, through a cache and without a local
//! copy, and merges the copies of each key ([`reader`]). It reads the key in the target, and writes
//! it like a client unless the target already knows it ([`restore`]). So the clusters may differ
//! in nodes, cores and partitions.
//!
//! Both reach the cluster through a [`Transport`], so the simulator runs the same code. Requests to
//! the repository are repeated by a [`RetryPolicy`] while their [`StoreFailure`] is temporary.
//!
//! Limits: a reader holds the unflushed WAL of one core of each node, its cache, and a slice of the
//! change log of the same size as the cache.
//!
//! Invariants: a catalog refers only to verified files, and to durable chunks that its backup has
//! written or has read back. Chunks are added or deleted only under the [`lock`]. A restore
//! supersedes no write that it has not read, and never deletes a key.

pub mod catalog;
pub mod change_log;
pub mod checkpoints;
mod chunk_cache;
mod chunk_writer;
mod cipher;
mod clutter;
pub mod create;
mod engine_check;
mod error;
pub mod follow;
pub mod keyspaces;
mod lineage;
pub mod lock;
mod rate_limit;
pub mod reader;
pub mod remove;
pub mod repository;
pub mod restore;
mod restore_clock;
mod restore_key;
mod retention;
mod store;
mod store_failure;
mod stored_env;
#[cfg(test)]
mod tests;
mod transport;
pub mod verify;

pub use engine_check::FileDamage;
pub use error::{BackupError, Result};
pub use lineage::Host;
pub use repository::{Location, Repository};
pub use retention::ObjectLock;
pub use store::RetryPolicy;
pub use store_failure::StoreFailure;
pub use transport::{Destination, Transport};

#[cfg(test)]
#[path = "../../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
