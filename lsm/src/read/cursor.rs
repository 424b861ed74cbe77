//! Cursors over a memtable and over a sorted run, and the common type of all merge inputs.

use super::{CursorOptions, TableCursor};
use crate::env::Env;
use crate::memtable::SnapshotPin;
use crate::table::{RunTables, Table, VirtualTable};
use crate::{EntryKind, EntryRef, Memtable, Pos, Result, Seq};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// All versions in a memtable. Copies the current entry, because the memtable may be written while
/// the cursor exists.
pub struct MemtableCursor {
    memtable: Rc<RefCell<Memtable>>,
    _pin: Option<SnapshotPin>,
    pos: Option<Pos>,
    seq: Seq,
    kind: EntryKind,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl MemtableCursor {
    /// Creates a cursor that has no entry until the first seek.
    pub fn new(memtable: Rc<RefCell<Memtable>>) -> Self {
        MemtableCursor {
            memtable,
            _pin: None,
            pos: None,
            seq: Seq(0),
            kind: EntryKind::Delete,
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Like [`MemtableCursor::new`], and retains the values that a reader sees at `at`.
    pub(super) fn pinned(memtable: Rc<RefCell<Memtable>>, at: Seq) -> Self {
        let pin = memtable.borrow_mut().pin_snapshot(at);
        MemtableCursor { _pin: Some(pin), ..Self::new(memtable) }
    }

    /// Moves to the first entry at or after `key`.
    pub fn seek(&mut self, key: &[u8]) {
        let pos = self.memtable.borrow().seek(key);
        self.move_to(pos);
    }

    /// The current entry; `None` at the end.
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        self.pos?;
        Some(EntryRef { key: &self.key, seq: self.seq, kind: self.kind, value: &self.value })
    }

    /// Moves to the next entry.
    pub fn advance(&mut self) {
        let Some(pos) = self.pos else { return };
        let next = self.memtable.borrow().next(pos);
        self.move_to(next);
    }

    fn move_to(&mut self, pos: Option<Pos>) {
        self.pos = pos;
        if let Some(pos) = pos {
            let memtable = self.memtable.borrow();
            let entry = memtable.entry(pos);
            self.seq = entry.seq;
            self.kind = entry.kind;
            self.key.clear();
            self.key.extend_from_slice(entry.key);
            self.value.clear();
            self.value.extend_from_slice(entry.value);
        }
    }
}

/// All versions in a sorted run. Holds blocks of one table at a time.
pub struct RunCursor<E: Env> {
    tables: Rc<dyn RunTables<E>>,
    /// The tables to read.
    selected: Range<usize>,
    options: CursorOptions,
    current: Option<TableCursor<E>>,
    /// Tables not opened yet.
    tables_left: Range<usize>,
}

impl<E: Env> RunCursor<E> {
    /// Creates a cursor that has no entry until the first seek.
    pub fn new(tables: Rc<dyn RunTables<E>>, options: CursorOptions) -> Self {
        RunCursor { selected: 0..tables.count(), tables, options, current: None, tables_left: 0..0 }
    }

    /// Reads only the tables with these indexes.
    pub fn select_tables(self, tables: Range<usize>) -> Self {
        RunCursor { selected: tables, ..self }
    }

    /// Moves to the first entry at or after `key`.
    pub async fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.current = None;
        self.tables_left = self.partition_point(|table| table.largest() < key)..self.selected.end;
        if !self.open_next_table(key)? {
            self.load().await?;
        }
        Ok(())
    }

    /// The first selected position for which `is_before` does not hold.
    fn partition_point(&self, is_before: impl Fn(&VirtualTable<E>) -> bool) -> usize {
        let Range { mut start, mut end } = self.selected;
        while start < end {
            let middle = start.midpoint(end);
            match self.tables.get(middle).is_some_and(&is_before) {
                true => start = middle + 1,
                false => end = middle,
            }
        }
        start
    }

    /// `None` at the end, and while a step waits for I/O.
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        self.current.as_ref()?.entry()
    }

    /// See [`TableCursor::is_warm`].
    pub fn is_warm(&self) -> bool {
        self.current.as_ref().is_some_and(TableCursor::is_warm)
    }

    /// Moves to the next entry; false if that needs I/O.
    pub fn try_advance(&mut self) -> Result<bool> {
        let Some(current) = &mut self.current else { return Ok(true) };
        if !current.try_advance()? {
            return Ok(false);
        }
        if current.entry().is_some() {
            return Ok(true);
        }
        self.open_next_table(&[])
    }

    /// Completes a step that needs I/O.
    pub async fn load(&mut self) -> Result<()> {
        while let Some(current) = &mut self.current {
            current.load().await?;
            if current.entry().is_some() || self.open_next_table(&[])? {
                break;
            }
        }
        Ok(())
    }

    /// Opens tables until one has an entry or none is left; false if that needs I/O.
    fn open_next_table(&mut self, key: &[u8]) -> Result<bool> {
        for next in self.tables_left.by_ref() {
            let Some(table) = self.tables.get(next) else { break };
            let mut cursor = TableCursor::new(table.clone(), self.options.clone());
            let is_loaded = cursor.try_seek(key)?;
            let has_entry = cursor.entry().is_some();
            self.current = Some(cursor);
            if !is_loaded || has_entry {
                return Ok(is_loaded);
            }
        }
        self.current = None;
        Ok(true)
    }
}

/// One input of a merge.
pub enum Source<E: Env> {
    /// Never needs I/O.
    Memtable(MemtableCursor),
    /// One SSTable.
    Table(TableCursor<E>),
    /// A sorted run of several SSTables.
    Run(RunCursor<E>),
}

impl<E: Env> Source<E> {
    /// Moves to the first entry at or after `key`.
    pub async fn seek(&mut self, key: &[u8]) -> Result<()> {
        match self {
            Source::Memtable(cursor) => {
                cursor.seek(key);
                Ok(())
            }
            Source::Table(cursor) => cursor.seek(key).await,
            Source::Run(cursor) => cursor.seek(key).await,
        }
    }

    /// `None` at the end, and while a step waits for I/O.
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        match self {
            Source::Memtable(cursor) => cursor.entry(),
            Source::Table(cursor) => cursor.entry(),
            Source::Run(cursor) => cursor.entry(),
        }
    }

    /// The SSTable of the current entry.
    pub(crate) fn table(&self) -> Option<&Rc<Table<E>>> {
        match self {
            Source::Memtable(_) => None,
            Source::Table(cursor) => Some(cursor.table()),
            Source::Run(cursor) => cursor.current.as_ref().map(TableCursor::table),
        }
    }

    /// See [`TableCursor::is_warm`]. False for memtables, which the block cache does not hold.
    pub fn is_warm(&self) -> bool {
        match self {
            Source::Memtable(_) => false,
            Source::Table(cursor) => cursor.is_warm(),
            Source::Run(cursor) => cursor.is_warm(),
        }
    }

    /// Moves to the next entry; false if that needs I/O.
    pub fn try_advance(&mut self) -> Result<bool> {
        match self {
            Source::Memtable(cursor) => {
                cursor.advance();
                Ok(true)
            }
            Source::Table(cursor) => cursor.try_advance(),
            Source::Run(cursor) => cursor.try_advance(),
        }
    }

    /// Completes a step that needs I/O.
    pub async fn load(&mut self) -> Result<()> {
        match self {
            Source::Memtable(_) => Ok(()),
            Source::Table(cursor) => cursor.load().await,
            Source::Run(cursor) => cursor.load().await,
        }
    }
}
