//! Merges sorted inputs into one.

use super::Source;
use super::loser_tree::LoserTree;
use crate::env::Env;
use crate::table::Table;
use crate::{EntryRef, Result};
use coronet_probe::{Bug, seeded};
use std::cmp::Ordering;
use std::rc::Rc;

/// All versions of all sources: ascending by key, newest version of a key first. The same version
/// in several sources comes in the order of the sources.
pub struct MergeCursor<E: Env> {
    sources: Vec<Source<E>>,
    order: LoserTree,
    needs_load: bool,
}

impl<E: Env> MergeCursor<E> {
    /// Creates a cursor that has no entry until the first seek.
    pub fn new(sources: Vec<Source<E>>) -> Self {
        MergeCursor { order: LoserTree::new(sources.len()), needs_load: false, sources }
    }

    /// Moves all sources, which read from disk concurrently.
    pub async fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.needs_load = false;
        let seeks = self.sources.iter_mut().map(|source| source.seek(key));
        futures_util::future::try_join_all(seeks).await?;
        self.order.rebuild(|a, b| is_before(&self.sources, a, b));
        Ok(())
    }

    /// Whether the last step waits for [`MergeCursor::load`].
    pub(super) fn is_load_pending(&self) -> bool {
        self.needs_load
    }

    /// The current entry; `None` at the end or while a step waits for I/O.
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        if self.needs_load {
            return None;
        }
        self.sources.get(self.order.winner())?.entry()
    }

    /// The SSTable of the current entry.
    pub(crate) fn table(&self) -> Option<&Rc<Table<E>>> {
        self.sources.get(self.order.winner())?.table()
    }

    /// See [`super::TableCursor::is_warm`].
    pub fn is_warm(&self) -> bool {
        self.sources.get(self.order.winner()).is_some_and(Source::is_warm)
    }

    /// Moves to the next entry; false if that needs I/O.
    pub fn try_advance(&mut self) -> Result<bool> {
        let first = self.order.winner();
        let Some(source) = self.sources.get_mut(first) else { return Ok(true) };
        if !source.try_advance()? {
            self.needs_load = true;
            return Ok(false);
        }
        self.order.replay(first, |a, b| is_before(&self.sources, a, b));
        Ok(true)
    }

    /// Completes a step that needs I/O.
    pub async fn load(&mut self) -> Result<()> {
        if self.needs_load {
            let first = self.order.winner();
            self.sources[first].load().await?;
            self.needs_load = false;
            self.order.replay(first, |a, b| is_before(&self.sources, a, b));
        }
        Ok(())
    }

    /// Moves to the next entry.
    pub async fn advance(&mut self) -> Result<()> {
        if !self.try_advance()? {
            self.load().await?;
        }
        Ok(())
    }
}

/// Whether source `a` comes before source `b`. Sources at their end come last.
fn is_before<E: Env>(sources: &[Source<E>], a: usize, b: usize) -> bool {
    let (left, right) = match (sources[a].entry(), sources[b].entry()) {
        (Some(left), Some(right)) => (left, right),
        (Some(_), None) => return true,
        (None, Some(_)) => return false,
        (None, None) => return a < b,
    };
    let order = match left.key.cmp(right.key) {
        Ordering::Equal if seeded(Bug::CompactionKeepsOlder) => (left.seq, a).cmp(&(right.seq, b)),
        Ordering::Equal => (right.seq, a).cmp(&(left.seq, b)),
        order => order,
    };
    order.is_lt()
}
