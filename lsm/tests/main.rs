//! All tests of the engine, as one program: each additional program would compile the generic
//! engine again, for 25 s. A filter selects a file: `cargo test -p coronet-lsm --test engine
//! crash::`.
#![allow(clippy::unwrap_used, clippy::expect_used)] // a failed step fails the test

mod bad_sector;
mod blobs;
mod bounded;
mod checkpoint;
mod compaction;
mod conversion;
mod crash;
mod crash_faults;
mod crash_flip;
mod crash_lies;
mod crash_support;
mod cursors;
mod deleted_space;
mod engine;
mod engine_files;
mod engine_model;
mod engine_support;
mod expired_space;
mod fifo_age;
mod full_disk;
mod golden;
mod golden_support;
mod index_blocks;
mod ingestion;
mod inspect;
mod keyspaces;
mod late_writes;
mod later_keys;
mod leaf_scans;
mod live_bytes;
mod locations;
mod memory;
mod multi_get;
mod policy_support;
mod prefix_filter;
mod quarantine;
mod read_latency;
mod restored_ranges;
mod reuse;
mod revisions;
mod saturation;
mod stats;
mod summaries;
mod sums;
mod sums_crash;
mod table;
mod tree_size;
mod ttl;

/// That of the programs: simulated disks and networks allocate for every operation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
