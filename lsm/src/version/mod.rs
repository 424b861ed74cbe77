//! Versions: which SSTables make up the tree of a keyspace.
//!
//! A [`Version`] is an immutable set of SSTables, arranged in levels and sorted runs. For one key,
//! everything in a level is newer than in deeper levels, and everything in a run is newer than in
//! the runs of its level with lower numbers. Readers hold the version that was current when they
//! started; a file is deleted when it is obsolete and no version uses it.
//!
//! Successive versions share the runs, and the chunks of a [`run`], that did not change. So the
//! cost of a flush or compaction step hardly grows with the tree.
//!
//! Flushes and compactions change the tree with one atomic [`edit::VersionEdit`]. It is first made
//! durable in the manifest, which all keyspaces of an engine share, and then becomes the current
//! version. Edits are serialized. If the manifest cannot be written, the edit is retried until it
//! is durable or the engine closes: its outcome is never left open.
//!
//! The manifest also records the key ranges in [`quarantine`] and when the entries of each SSTable
//! expire.

pub(crate) mod edit;
mod expiry;
mod levels;
pub(crate) mod manifest;
pub(crate) mod manifest_state;
pub(crate) mod manifest_store;
pub(crate) mod quarantine;
mod run;
pub(crate) mod set;

/// SSTables whose metadata a long loop visits between two yields: about 20 microseconds.
pub(crate) const TABLES_PER_YIELD: usize = 64;
/// Groups of sums encoded or added between two yields: at most 64 KiB.
const GROUPS_PER_YIELD: usize = 32;

pub(crate) use expiry::{Expiry, ExpiryBuilder};
pub(crate) use levels::{
    LiveTable, OlderRuns, PlacedTable, RunId, Version, WriteTimes, build_table_path, parse_table_id,
};
pub(crate) use manifest_store::{ManifestStore, WalBounds};
pub(crate) use run::Run;
pub(crate) use set::VersionSet;
