//! What ended scans have read ahead. A listing or transfer opens a scan per page, and would
//! otherwise read those blocks again, in every run.

use crate::block::BlockKey;
use crate::table::BlockSpan;
use std::cell::RefCell;
use std::collections::VecDeque;

/// Enough for 16 transfers from 16 runs each.
const MAX_SPANS: usize = 256;
const MAX_BYTES: usize = 8 << 20;
/// The spans come on top of the cache's budget, with at most 1/16 of it.
const BUDGET_DIVISOR: usize = 16;

pub(crate) struct ParkedSpans {
    /// Each with the first data block of its index block; the oldest comes first.
    spans: RefCell<VecDeque<(BlockKey, BlockSpan)>>,
    max_bytes: usize,
}

impl ParkedSpans {
    pub(super) fn new(cache_bytes: usize) -> Self {
        let max_bytes = (cache_bytes / BUDGET_DIVISOR).min(MAX_BYTES);
        ParkedSpans { spans: RefCell::default(), max_bytes }
    }

    pub fn park(&self, first: BlockKey, span: BlockSpan) {
        let mut spans = self.spans.borrow_mut();
        spans.push_back((first, span));
        let mut bytes: usize = spans.iter().map(|(_, span)| span.bytes()).sum();
        while (bytes > self.max_bytes || spans.len() > MAX_SPANS)
            && let Some((_, oldest)) = spans.pop_front()
        {
            bytes -= oldest.bytes();
        }
    }

    /// Removes the span with block `i` of an index block.
    pub fn take(&self, first: BlockKey, i: usize) -> Option<BlockSpan> {
        let mut spans = self.spans.borrow_mut();
        let at = spans.iter().rposition(|(key, span)| *key == first && span.contains(i))?;
        spans.remove(at).map(|(_, span)| span)
    }
}
