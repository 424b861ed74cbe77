//! Deletes obsolete files in the background.

use crate::env::{Env, TaskClass};
use crate::signal::Signal;
use crate::summary_file::to_summary_path;
use crate::version::parse_table_id;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

#[derive(Debug, Clone, Copy)]
enum Disposal {
    Delete,
    /// Renames a damaged file, so that an operator can examine it.
    SetAside,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Open,
    /// The task ends once the queue is empty.
    Closing,
    Closed,
}

/// Queue of obsolete files. Errors are ignored: the next opening deletes what is left.
#[derive(Debug, Default)]
pub(crate) struct Trash {
    queue: RefCell<Vec<(PathBuf, Disposal)>>,
    phase: Cell<Phase>,
    changed: Signal,
    /// SSTables may have a file of summaries, which goes with them.
    has_summaries: Cell<bool>,
}

impl Trash {
    /// Starts the task that processes the queue.
    pub fn start<E: Env>(env: E) -> Rc<Self> {
        let trash = Rc::new(Trash::default());
        env.spawn(TaskClass::Background, trash.clone().process_queue(env.clone()));
        trash
    }

    pub fn expect_summaries(&self) {
        self.has_summaries.set(true);
    }

    /// Queues a file for deletion.
    pub fn discard(&self, path: PathBuf) {
        self.push(path, Disposal::Delete);
    }

    /// Adds the suffix `.damaged` to a file.
    pub fn set_aside(&self, path: PathBuf) {
        self.push(path, Disposal::SetAside);
    }

    fn push(&self, path: PathBuf, disposal: Disposal) {
        if self.has_summaries.get() && parse_table_id(&path).is_some() {
            self.queue.borrow_mut().push((to_summary_path(&path), Disposal::Delete));
        }
        self.queue.borrow_mut().push((path, disposal));
        self.changed.notify();
    }

    pub fn len(&self) -> usize {
        self.queue.borrow().len()
    }

    /// Ends the task once the queue is empty.
    pub fn close(&self) {
        if self.phase.get() == Phase::Open {
            self.phase.set(Phase::Closing);
        }
        self.changed.notify();
    }

    /// Deletes what is queued and waits for it, so that the next user of the directory finds no
    /// file that is about to disappear.
    pub async fn finish(&self) {
        self.close();
        loop {
            let epoch = self.changed.epoch();
            if self.phase.get() == Phase::Closed {
                return;
            }
            self.changed.wait_changed(epoch).await;
        }
    }

    async fn process_queue<E: Env>(self: Rc<Self>, env: E) {
        loop {
            let epoch = self.changed.epoch();
            let next = self.queue.borrow_mut().pop();
            match next {
                Some((path, Disposal::Delete)) => drop(env.remove(&path).await),
                Some((path, Disposal::SetAside)) => {
                    drop(env.rename(&path, &path.with_extension("sst.damaged")).await);
                }
                None if self.phase.get() == Phase::Closing => break,
                None => self.changed.wait_changed(epoch).await,
            }
        }
        self.phase.set(Phase::Closed);
        self.changed.notify();
    }
}
