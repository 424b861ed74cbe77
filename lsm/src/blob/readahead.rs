//! Reads ahead in blob files for a task that goes through the keys in order.
//!
//! A blob file is sorted by key, too. So such a task reads each file from front to back, although it
//! alternates between hundreds of them.

use super::{BlobRef, Caching};
use crate::TableUid;
use crate::block::{Block, BlockKey, BlockMemory};
use crate::env::{File, PAGE_BYTES};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The first read of a file. Each further one is twice as large.
const MIN_SPAN_BYTES: usize = 16 << 10;
/// Over all files.
const MAX_BYTES: usize = 8 << 20;

pub(crate) struct BlobReadahead {
    /// The last read of each file, with its offset.
    spans: RefCell<BTreeMap<TableUid, (u64, Rc<BlockMemory>)>>,
    bytes: Cell<usize>,
    /// Ends the readahead, because a bad sector takes long to fail.
    has_failed: Cell<bool>,
    /// The size that a read should not exceed now.
    read_limit: Rc<Cell<usize>>,
}

impl BlobReadahead {
    pub fn new(read_limit: Rc<Cell<usize>>) -> Self {
        BlobReadahead {
            spans: RefCell::default(),
            bytes: Cell::new(0),
            has_failed: Cell::new(false),
            read_limit,
        }
    }

    /// A file below one span has too few blobs to be worth its memory.
    pub fn choose_caching(&self, file: &BlobRef) -> Caching<'_> {
        match file.total_bytes > MIN_SPAN_BYTES as u64 {
            true => Caching::Ahead(self),
            false => Caching::Bypass,
        }
    }

    /// `None` if the caller has to read the piece alone: it is large, the memory is used up, or the
    /// read has failed, perhaps because of a neighbor.
    pub(super) async fn read_piece(
        &self,
        file: &impl File,
        key: BlockKey,
        len: usize,
    ) -> Option<Block> {
        if 2 * len + PAGE_BYTES > MIN_SPAN_BYTES || self.has_failed.get() {
            return None;
        }
        if let Some(piece) = self.find_piece(key, len) {
            return Some(piece);
        }
        let start = key.offset - key.offset % PAGE_BYTES as u64;
        let previous = self.remove_span(key.uid);
        let share = MAX_BYTES / (self.spans.borrow().len() + 1);
        let wanted = (2 * previous).min(share).min(self.read_limit.get()).max(MIN_SPAN_BYTES);
        let wanted = wanted - wanted % PAGE_BYTES;
        if self.bytes.get() + wanted > MAX_BYTES {
            return None;
        }
        let span =
            file.read_at(start, wanted).await.inspect_err(|_| self.has_failed.set(true)).ok()?;
        self.remove_span(key.uid);
        self.bytes.set(self.bytes.get() + span.len());
        self.spans.borrow_mut().insert(key.uid, (start, BlockMemory::share(span)));
        self.find_piece(key, len)
    }

    fn find_piece(&self, key: BlockKey, len: usize) -> Option<Block> {
        let (start, span) = self.spans.borrow().get(&key.uid)?.clone();
        Block::open(span, key.offset.checked_sub(start)?.try_into().ok()?, len, key).ok()
    }

    /// Returns its length.
    fn remove_span(&self, uid: TableUid) -> usize {
        let len = self.spans.borrow_mut().remove(&uid).map_or(0, |(_, span)| span.len());
        self.bytes.set(self.bytes.get() - len);
        len
    }
}
