//! SSTables: immutable files of sorted entries.
//!
//! A file holds data blocks, an index with one separator key per block, a Bloom filter and a footer
//! (`docs/internals/FORMATS.md`, "SSTable"). [`TableWriter`] writes it as a stream; index and
//! filter are cut into blocks. An open [`Table`] holds only the *top-level index*, with one
//! separator per index block, and reads all blocks through the cache. Index blocks are stored
//! twice, because the loss of one would cost hundreds of data blocks.
//!
//! A point read checks key range and filter, finds its block in the two levels of the index and
//! searches that block. Only the versions of one key can extend over several blocks.
//!
//! Each index block has a *leaf map*: per data block, the leaves of its keys ([`crate::LeafMask`]).
//! A scan for some leaves reads it to skip the other blocks. Leaf maps are never cached.
//!
//! An engine sees a file as a [`VirtualTable`]: keys outside its bounds do not exist. A resharding
//! links one file into several engines, and a compaction step cuts the keys it has read off its
//! inputs; neither copies data.
//!
//! A damaged block never yields data. Reads of it fail until the operator accepts the loss; then
//! they skip it, as compactions do from the moment its keys are in quarantine
//! ([`crate::scrub`]).

mod filter;
mod footer;
mod index;
mod layout;
mod metadata;
mod open_files;
pub(crate) mod raw;
mod reader;
mod search;
mod separators;
mod writer;

pub(crate) use index::Index;
pub(crate) use open_files::{OpenFiles, TableFile};
pub use reader::Table;
pub(crate) use reader::{BlockSpan, read_range};
pub(crate) use search::{BlockPosition, SearchStart};
pub use search::{Hit, Lookup};
pub use writer::TableWriter;

use crate::env::Env;
use crate::{Seq, TableUid};
use std::ops::Range;
use std::rc::Rc;

/// Properties of an SSTable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableInfo {
    /// Random id of the file's content.
    pub uid: TableUid,
    /// Length of the file in bytes, a multiple of 4096.
    pub file_bytes: u64,
    /// First key of the file, regardless of a [`VirtualTable`]'s bounds.
    pub smallest: Box<[u8]>,
    /// Last key of the file, regardless of a [`VirtualTable`]'s bounds.
    pub largest: Box<[u8]>,
    /// Number of versions, tombstones included.
    pub entries: u64,
    /// Number of tombstones.
    pub deletes: u64,
    /// Reads as of an earlier sequence number skip the table.
    pub min_seq: Seq,
    /// Sequence number of the newest entry, tombstones included.
    pub max_seq: Seq,
    /// Bytes of all data blocks on disk.
    pub data_bytes: u64,
    /// Bytes of all data blocks before compression.
    pub raw_bytes: u64,
    /// Bytes of each key prefix in the filter; zero if the filter holds whole keys only.
    pub filter_prefix_bytes: u32,
    /// Number of prefixes in the filter.
    pub filter_prefixes: u64,
}

/// An inclusive key range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// Inclusive lower bound.
    pub first: Rc<[u8]>,
    /// Inclusive upper bound.
    pub last: Rc<[u8]>,
}

impl Bounds {
    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.first <= *key && *key <= *self.last
    }
}

/// The part of an SSTable that belongs to one engine.
pub struct VirtualTable<E: Env> {
    /// The whole file.
    pub table: Rc<Table<E>>,
    /// Keys outside these bounds do not exist for the engine.
    pub bounds: Bounds,
}

impl<E: Env> Clone for VirtualTable<E> {
    fn clone(&self) -> Self {
        VirtualTable { table: self.table.clone(), bounds: self.bounds.clone() }
    }
}

impl<E: Env> std::fmt::Debug for VirtualTable<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VirtualTable")
            .field("table", &self.table)
            .field("bounds", &self.bounds)
            .finish()
    }
}

impl<E: Env> VirtualTable<E> {
    /// All keys of the table.
    pub fn whole(table: Rc<Table<E>>) -> Self {
        let info = table.info();
        let bounds = Bounds { first: (&*info.smallest).into(), last: (&*info.largest).into() };
        VirtualTable { table, bounds }
    }

    /// The whole file, regardless of bounds.
    pub(crate) fn file(&self) -> &Rc<Table<E>> {
        &self.table
    }

    /// The blocks of `index` that may have keys within the bounds.
    pub(crate) fn blocks(&self, index: &Index) -> Range<usize> {
        index.find_block(&self.bounds.first)..index.find_block_after(&self.bounds.last, true)
    }

    /// Lower bound of the visible keys, inclusive.
    pub fn smallest(&self) -> &[u8] {
        std::cmp::max(&*self.table.info().smallest, &*self.bounds.first)
    }

    /// Upper bound of the visible keys, inclusive.
    pub fn largest(&self) -> &[u8] {
        std::cmp::min(&*self.table.info().largest, &*self.bounds.last)
    }

    /// Whether `key` lies between [`VirtualTable::smallest`] and [`VirtualTable::largest`].
    pub fn covers(&self, key: &[u8]) -> bool {
        self.bounds.contains(key) && self.table.covers(key)
    }
}

/// The SSTables of a sorted run: ascending by key, without overlap.
pub trait RunTables<E: Env> {
    /// Number of tables.
    fn count(&self) -> usize;

    /// The table at a position; `None` after the last one.
    fn get(&self, position: usize) -> Option<&VirtualTable<E>>;
}

impl<E: Env> RunTables<E> for Vec<VirtualTable<E>> {
    fn count(&self) -> usize {
        self.len()
    }

    fn get(&self, position: usize) -> Option<&VirtualTable<E>> {
        self.as_slice().get(position)
    }
}
