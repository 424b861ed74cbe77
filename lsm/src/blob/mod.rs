//! Blobs: large values, stored outside the SSTables so that compactions need not rewrite them.
//!
//! A flush writes each value of at least [`crate::Options::blob_threshold`] bytes to a blob file,
//! and a [`BlobHandle`] to the SSTable. The value is cut into *pieces*. Each is a data block with
//! one entry, so it is checksummed, compressed and cached like any block, and no step handles more
//! than one of them. Blob files are immutable, named by a random uid, and opened when first read.
//! A point read that finds all pieces in the cache joins them there, so later ones copy nothing.
//!
//! The manifest lists for each SSTable the blob files that it refers to, and how many of their
//! bytes ([`BlobRef`]). Everything else follows from that: a file is deleted with the last SSTable
//! that refers to it, its unreferenced bytes are *garbage* ([`BlobSet`]), and compaction policies
//! count an SSTable with its blobs. Garbage is collected by compactions, which *relocate* the live
//! values of chosen files to new ones (`compaction/blobs.rs`).
//!
//! A handle may also have the head of its value, for writers that need no more (`engine/heads.rs`).
//!
//! A revision shares the blob of an earlier one through a patch (`engine/revisions.rs`). Until it is
//! flushed, [`BlobPins`] retains the file.
//!
//! A damaged blob counts as damage of the SSTable block that holds its handle, so scrub, quarantine
//! and repair need no cases of their own. To limit the loss, a block refers to one blob or to at
//! most 16 times the block size in blobs.
//!
//! Invariant: a blob file is durable before the manifest lists an SSTable that refers to it.

mod file;
mod handle;
mod pins;
mod readahead;
mod set;
mod shares;
mod value;
mod writer;

pub(crate) use file::{Blob, BlobFile, Caching, TableBlobs};
pub use handle::BlobHandle;
pub(crate) use handle::HeadCutter;
pub(crate) use pins::BlobPins;
pub(crate) use readahead::BlobReadahead;
pub(crate) use set::BlobSet;
pub(crate) use shares::BlobShares;
pub(crate) use value::BlobValue;
pub(crate) use writer::BlobWriter;

use crate::env::{Env, OpenMode};
use crate::{Error, Result, TableUid};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub(crate) const MAGIC: [u8; 8] = *b"CORBLOB\0";
pub(crate) const VERSION: u32 = 1;
/// Magic, version and uid; the first piece follows.
pub(crate) const HEADER_BYTES: usize = 20;
/// Value bytes in one piece: 64 KiB of an application and the caller's metadata fit.
const PIECE_BYTES: usize = 68 << 10;

/// What one SSTable uses of one blob file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlobRef {
    /// Random id of the blob file, and its name on disk.
    pub uid: TableUid,
    /// Bytes of all pieces in the file.
    pub total_bytes: u64,
    /// The part of `total_bytes`, live or garbage, that counts for this engine. After a change of
    /// cores, the rest counts for the other engines that link the file.
    pub share_bytes: u64,
    /// Bytes of the pieces that the SSTable refers to, including those of keys that a compaction
    /// step has cut off.
    pub bytes: u64,
}

/// Path of a blob file in an engine directory.
pub fn build_blob_path(dir: &Path, uid: TableUid) -> PathBuf {
    dir.join(format!("{:016x}.blob", uid.0))
}

/// The uid in the name of a blob file.
pub(crate) fn parse_blob_uid(path: &Path) -> Option<TableUid> {
    let digits = path.file_name()?.to_str()?.strip_suffix(".blob")?;
    u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16).map(TableUid)
}

/// Links a blob file into another directory. A missing file is damage that the copy inherits, like
/// a damaged block: it must not prevent a backup or a start with other cores.
pub(crate) async fn link_blob_file<E: Env>(env: &E, from: &Path, to: &Path) -> Result<()> {
    let Err(error) = env.link(from, to).await else { return Ok(()) };
    match env.open(from, OpenMode::Read).await {
        Err(missing) if missing.kind() == ErrorKind::NotFound => Ok(()),
        Ok(_) | Err(_) => Err(Error::io("link", to, &error)),
    }
}
