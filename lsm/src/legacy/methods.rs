//! Methods and variants under their names in release 57a38a05.
#![allow(missing_docs, non_upper_case_globals)]

use crate::env::Env;
use crate::inspect::EngineFile;
use crate::read::{CursorOptions, RunCursor};
use crate::table::TableWriter;
use crate::{BlockCache, Memtable, Pos, Scan};
use std::ops::{Bound, Range};
use std::rc::Rc;

impl Memtable {
    #[deprecated(note = "use `seek_for_prev`")]
    pub fn seek_back(&self, bound: Bound<&[u8]>) -> Option<Pos> {
        self.seek_for_prev(bound)
    }
}

impl<E: Env> Scan<E> {
    #[deprecated(note = "use `reverse`")]
    pub async fn turn(&mut self) -> crate::Result<()> {
        self.reverse().await
    }
}

impl EngineFile {
    #[deprecated(note = "use `DamagedTable`")]
    pub const SetAside: Self = Self::DamagedTable;
}

impl CursorOptions {
    #[deprecated(note = "use `with_max_readahead`")]
    pub fn using(self, bytes: u64) -> Self {
        let most = Self::compaction().max_readahead;
        self.with_max_readahead((bytes / 2).min(most as u64) as usize)
    }

    #[deprecated(note = "use `with_max_readahead`")]
    pub fn at_most(self, bytes: usize) -> Self {
        let bytes = bytes.min(self.max_readahead);
        self.with_max_readahead(bytes)
    }

    #[deprecated(note = "use `with_warm_cache`")]
    pub fn asking(self, cache: Rc<BlockCache>) -> Self {
        self.with_warm_cache(cache)
    }
}

impl<E: Env> RunCursor<E> {
    #[deprecated(note = "use `select_tables`")]
    pub fn within(self, tables: Range<usize>) -> Self {
        self.select_tables(tables)
    }
}

impl<E: Env> TableWriter<E> {
    #[deprecated(note = "use `with_warm_cache`")]
    pub fn warming(self, cache: Rc<BlockCache>) -> Self {
        self.with_warm_cache(cache)
    }

    #[deprecated(note = "use `with_write_size`")]
    pub fn in_pieces(self, bytes: usize) -> Self {
        self.with_write_size(bytes)
    }

    #[deprecated(note = "use `count_cached_input`")]
    pub fn came_from_memory(&mut self, bytes: usize) {
        self.count_cached_input(bytes);
    }
}
