//! How a cursor uses cache and readahead.

use crate::{BlockCache, LeafMask};
use std::cell::Cell;
use std::rc::Rc;

const DEFAULT_READAHEAD_BYTES: usize = 256 << 10;
/// Lower bound for the readahead limits of compactions.
const MIN_READAHEAD_BYTES: usize = 32 << 10;

/// How a cursor reads blocks.
#[derive(Debug, Clone)]
pub struct CursorOptions {
    /// Blocks come from this cache first.
    pub(super) cache: Option<Rc<BlockCache>>,
    /// Only checked for [`super::TableCursor::is_warm`].
    pub(super) warm_cache: Option<Rc<BlockCache>>,
    pub(crate) max_readahead: usize,
    /// A further bound, which may change between two reads.
    pub(super) read_limit: Option<Rc<Cell<usize>>>,
    /// The cursor skips damaged blocks, whose keys are in quarantine.
    pub(super) skips_damaged: bool,
    /// Skips blocks without a key of these leaves. Other keys may then lack their newest versions.
    pub(super) leaves: Option<LeafMask>,
}

impl CursorOptions {
    /// Options of a user scan. The first block that is not cached is read into the cache, so that
    /// repeated short scans need no I/O. Later ones are read ahead in growing spans and bypass the
    /// cache.
    pub fn scan(cache: Rc<BlockCache>) -> Self {
        CursorOptions { cache: Some(cache), skips_damaged: false, ..Self::compaction() }
    }

    /// Reads everything once, in large spans that bypass the cache. Skips damaged blocks, whose
    /// keys are in quarantine.
    pub fn compaction() -> Self {
        CursorOptions {
            cache: None,
            warm_cache: None,
            max_readahead: DEFAULT_READAHEAD_BYTES,
            read_limit: None,
            skips_damaged: true,
            leaves: None,
        }
    }

    /// Makes the cursor skip damaged blocks instead of failing.
    pub fn skip_damaged(self) -> Self {
        CursorOptions { skips_damaged: true, ..self }
    }

    /// Makes [`super::TableCursor::is_warm`] report whether `cache` holds the current block.
    pub fn with_warm_cache(self, cache: Rc<BlockCache>) -> Self {
        CursorOptions { warm_cache: Some(cache), ..self }
    }

    pub(crate) fn with_read_limit(self, bytes: Rc<Cell<usize>>) -> Self {
        CursorOptions { read_limit: Some(bytes), ..self }
    }

    /// Sets the readahead to `bytes`, or to 32 KiB if that is more.
    pub fn with_max_readahead(self, bytes: usize) -> Self {
        CursorOptions { max_readahead: bytes.max(MIN_READAHEAD_BYTES), ..self }
    }
}
