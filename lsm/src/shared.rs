//! Values that a writer or a reader shares with the memtable, because a copy would be most of
//! their cost.

use std::ops::Deref;
use std::sync::Arc;

/// The memory of a [revision](crate::WriteBatch::mark_revisions).
pub type SharedBytes = Arc<Vec<u8>>;

/// The result of [`Keyspace::get_latest_shared`](crate::Keyspace::get_latest_shared).
#[derive(Debug)]
pub enum ReadValue {
    /// A copy.
    Owned(Vec<u8>),
    /// The memory of the memtable.
    Shared {
        /// The stored entry.
        bytes: SharedBytes,
        /// Where the value begins, behind its expiry.
        start: usize,
    },
}

impl Deref for ReadValue {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            ReadValue::Owned(bytes) => bytes,
            ReadValue::Shared { bytes, start } => &bytes[*start..],
        }
    }
}
