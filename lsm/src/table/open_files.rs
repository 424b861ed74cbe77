//! Bounds the number of open SSTable files: closes those that were not read recently; the next read
//! opens them again.
//!
//! Invariant: every reader of a table holds a version or a `LiveTable` with it, so the file still
//! exists when it is opened again.

use crate::env::{Env, OpenMode};
use crate::{Error, Result};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::path::Path;
use std::rc::{Rc, Weak};

/// Linux error number: the disk failed.
const EIO: i32 = 5;
/// Linux error number: the file system is damaged.
const EUCLEAN: i32 = 117;

/// The file of one SSTable, or a blob file.
pub(crate) struct TableFile<E: Env> {
    env: E,
    path: Rc<Path>,
    /// `None` while closed.
    handle: RefCell<Option<E::File>>,
    /// Set by a read; [`OpenFiles`] then clears it once instead of closing the file.
    was_read: Cell<bool>,
    /// The limit that the file counts toward. Unset for a table without an engine, which stays
    /// open.
    open_files: OnceCell<Rc<OpenFiles<E>>>,
}

impl<E: Env> TableFile<E> {
    pub fn new(env: &E, path: Rc<Path>, handle: E::File) -> Rc<Self> {
        Rc::new(TableFile {
            env: env.clone(),
            path,
            handle: RefCell::new(Some(handle)),
            was_read: Cell::new(false),
            open_files: OnceCell::new(),
        })
    }

    /// Creates a closed file; the first read opens it.
    pub fn closed(env: &E, path: Rc<Path>, files: &Rc<OpenFiles<E>>) -> Rc<Self> {
        Rc::new(TableFile {
            env: env.clone(),
            path,
            handle: RefCell::new(None),
            was_read: Cell::new(false),
            open_files: OnceCell::from(files.clone()),
        })
    }

    /// Counts the file toward the limit of an engine.
    pub fn limit_by(self: &Rc<Self>, files: &Rc<OpenFiles<E>>) {
        if self.open_files.set(files.clone()).is_ok() {
            files.add(self);
        }
    }

    /// The file, opened again if it was closed.
    pub async fn get(self: &Rc<Self>) -> Result<E::File> {
        self.was_read.set(true);
        let handle = self.handle.borrow().clone();
        if let Some(handle) = handle {
            return Ok(handle);
        }
        let handle = self.env.open(&self.path, OpenMode::Read).await;
        let handle = handle.map_err(|error| {
            // A disk failure during the open is reported as a failed read.
            let is_disk_failure = matches!(error.raw_os_error(), Some(EIO | EUCLEAN));
            Error::io(if is_disk_failure { "read" } else { "open" }, &self.path, &error)
        })?;
        // Another reader may have opened it in the meantime.
        let previous = self.handle.replace(Some(handle.clone()));
        if previous.is_none()
            && let Some(files) = self.open_files.get()
        {
            files.add(self);
        }
        Ok(handle)
    }
}

/// The open SSTable files of an engine.
pub(crate) struct OpenFiles<E: Env> {
    max: usize,
    /// Candidates for closing, the next one first.
    queue: RefCell<VecDeque<Weak<TableFile<E>>>>,
}

impl<E: Env> OpenFiles<E> {
    /// Allows `max` open files; `max` must be at least 1.
    pub fn new(max: usize) -> Rc<Self> {
        Rc::new(OpenFiles { max, queue: RefCell::default() })
    }

    /// Adds a file that was just opened, and closes others beyond the limit.
    fn add(&self, file: &Rc<TableFile<E>>) {
        let mut queue = self.queue.borrow_mut();
        queue.push_back(Rc::downgrade(file));
        while queue.len() > self.max
            && let Some(next) = queue.pop_front()
        {
            let Some(file) = next.upgrade() else { continue };
            if file.was_read.take() {
                queue.push_back(next);
            } else {
                file.handle.take();
            }
        }
    }
}
