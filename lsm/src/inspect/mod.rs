//! Offline inspection of the engine's files, for tools and fuzzing.
//!
//! Each function checks the bytes of one file, passes what it holds to a visitor and returns a
//! report. Damage does not end the check: everything that can be read is read.

mod blob;
mod checksums;
mod engine_dir;
mod manifest;
mod table;
mod version;
mod wal;

pub use crate::blob::{BlobHandle, build_blob_path};
pub use blob::{BlobReport, check_blob_file};
pub use checksums::ChecksumScan;
pub use engine_dir::{EngineFile, check_segment_order};
pub use manifest::{
    ManifestItem, ManifestReport, check_manifest, check_manifest_version, skim_manifest,
};
pub use table::{BlockReport, TableReport, check_table};
pub use version::check_file_version;
pub use wal::{WalContent, WalItem, WalReport, check_segment, check_segment_contents};

/// Damage in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// File offset of the damaged structure.
    pub offset: u64,
    pub what: String,
}

impl Finding {
    pub fn new(offset: u64, what: impl Into<String>) -> Self {
        Finding { offset, what: what.into() }
    }

    /// A finding that refers the operator to the repair instructions.
    fn damage(offset: u64, what: &str) -> Self {
        Finding::new(offset, format!("{what} (see docs/operating/DAMAGE.md)"))
    }
}
