//! The end of a scrub pass: finds the blobs whose handles compactions have moved to new SSTables.
//!
//! A compaction verifies the blocks of its inputs, but not the blobs that it carries over. The
//! sweep advances by key, so further compactions neither hide a blob nor make it read one twice.

use crate::env::Env;
use crate::table::Bounds;
use crate::version::quarantine::key_after;
use crate::version::{LiveTable, Version};
use crate::{Seq, TableId};
use std::collections::BTreeSet;
use std::rc::Rc;

pub(super) struct BlobSweep<E: Env> {
    /// Newest entry at the start of the pass. Tables of later entries wait for the next pass.
    last_seq: Seq,
    scrubbed_tables: BTreeSet<TableId>,
    /// Inclusive lower bound of the next key range.
    next_key: Rc<[u8]>,
    /// The parts of tables that are left of the current key range; at most one per run.
    parts: Vec<Rc<LiveTable<E>>>,
}

impl<E: Env> BlobSweep<E> {
    pub fn new(last_seq: Seq) -> Self {
        BlobSweep {
            last_seq,
            scrubbed_tables: BTreeSet::new(),
            next_key: Rc::default(),
            parts: Vec::new(),
        }
    }

    /// Leaves out a table that the pass reads anyway.
    pub fn skip_table(&mut self, id: TableId) {
        self.scrubbed_tables.insert(id);
    }

    pub fn take_part(&mut self) -> Option<Rc<LiveTable<E>>> {
        self.parts.pop()
    }

    /// Enters the key range up to the next end of a table; false after the last table.
    pub fn enter_next_range(&mut self, version: &Version<E>) -> bool {
        let tables =
            || version.runs().filter_map(|run| run.tables().get(run.position(&self.next_key)));
        let Some(last) = tables().map(|live| live.largest()).min() else { return false };
        let range = Bounds { first: self.next_key.clone(), last: last.into() };
        let unchecked =
            tables().filter(|live| live.smallest() <= last && self.has_unchecked_blobs(live));
        self.parts = unchecked.map(|live| live.clip_to(&range)).collect();
        self.next_key = key_after(last);
        true
    }

    fn has_unchecked_blobs(&self, live: &LiveTable<E>) -> bool {
        live.blobs().bytes() > 0
            && live.info().min_seq <= self.last_seq
            && !self.scrubbed_tables.contains(&live.id)
    }
}
