//! Confirms the value of a key by the summary that the cache has of it, and keeps summaries in files.

use super::{Keyspace, KeyspaceTree};
use crate::cache::SummaryBuilder;
use crate::env::{Env, Nanos};
use crate::summary_file::{SummaryFile, read_summaries, to_summary_path, write_summaries};
use crate::table::Table;
use crate::{Summarizer, key_hash};
use coronet_probe::{Bug, seeded};
use std::time::Duration;

const REQUEST_LIFETIME: Duration = Duration::from_secs(600);
/// The end of a request to keep summaries.
const NEVER: Nanos = Nanos(u64::MAX);

impl<E: Env> Keyspace<E> {
    /// For the next 10 minutes, new SSTables get summaries for [`Self::confirm_value`]. These take
    /// up to half of the cache. Always pass the same function; it must not call the engine.
    pub fn request_summaries(&self, summarize: Summarizer) {
        if !self.tree.keeps_summaries() {
            self.tree.set_summarizer(summarize, self.tree.env.now().after(REQUEST_LIFETIME));
        }
    }

    /// From now on until the engine closes, every SSTable has its summaries in a file: new ones at
    /// once, the others after their next scrub. Existing files are loaded in the background. They
    /// have no numbers, so `summarize` must return 0 for those.
    pub fn keep_summaries(&self, summarize: Summarizer) {
        let tree = &*self.tree;
        if !tree.keeps_summaries() {
            tree.set_summarizer(summarize, NEVER);
            tree.engine.trash.expect_summaries();
            tree.scrubber.request_summary_load();
        }
    }

    /// The number of the [`Summarizer`], if the newest value of the key, committed or not, is in an
    /// SSTable and has this hash. Does no I/O, and returns `None` in any doubt.
    pub fn confirm_value(&self, key: &[u8], value_hash: u64) -> Option<u64> {
        let cache = &self.tree.cache;
        self.with_newest_table(key, |table| cache.find_summary(table.info().uid, key, value_hash))
    }

    /// Whether [`Self::confirm_value`] is likely to confirm the value that the key has.
    pub fn is_likely_summarized(&self, key: &[u8]) -> bool {
        let is_covered = |table: &Table<E>| {
            let info = table.info();
            Some(2 * self.tree.cache.estimate_summaries(info.uid)? > info.entries - info.deletes)
        };
        self.with_newest_table(key, is_covered) == Some(true)
    }

    /// Calls `f` with the newest SSTable that may have the key, if nothing newer can exist.
    fn with_newest_table<R>(
        &self,
        key: &[u8],
        f: impl FnOnce(&Table<E>) -> Option<R>,
    ) -> Option<R> {
        let tree = &*self.tree;
        tree.check_readable().ok()?;
        let hash = key_hash(key);
        if tree.is_in_memtable(key) {
            return None;
        }
        tree.versions.with(|version| {
            version.quarantine.check_key(tree.dir(), key, None).ok()?;
            let mut tables = tree.find_possible_tables(version, key, hash);
            let newest =
                if seeded(Bug::SummaryOfOlderTable) { tables.last() } else { tables.next() };
            f(newest.filter(|table| !table.has_damage())?)
        })
    }
}

impl<E: Env> KeyspaceTree<E> {
    fn set_summarizer(&self, summarize: Summarizer, until: Nanos) {
        self.summarizer.set(Some((summarize, until)));
        self.cache.retain_summaries(until);
    }

    fn keeps_summaries(&self) -> bool {
        self.summarizer.get().is_some_and(|(_, until)| until == NEVER)
    }

    /// `None` if new SSTables get no summaries.
    pub fn start_summaries(&self) -> Option<SummaryBuilder> {
        let (summarize, until) = self.summarizer.get()?;
        (self.env.now() < until).then(|| SummaryBuilder::new(summarize))
    }

    /// Returns the bytes written.
    pub async fn finish_summaries(&self, builder: SummaryBuilder, table: &Table<E>) -> u64 {
        let summaries = builder.finish(&self.env).await;
        let uid = table.info().uid;
        let bytes = match self.keeps_summaries() {
            true => write_summaries(&self.env, table.path(), uid, &summaries).await,
            false => 0,
        };
        table.lacks_summary_file.set(bytes == 0);
        self.cache.insert_summaries(uid, summaries);
        bytes
    }

    /// Call after a compaction, whose inputs may leave room for summaries that they have displaced.
    pub fn request_displaced_summaries(&self) {
        if self.keeps_summaries() && self.cache.has_displaced_summaries() {
            self.scrubber.request_summary_load();
        }
    }

    /// Loads the files of all SSTables, as far as the cache has room.
    pub async fn load_all_summaries(&self) {
        let is_wanted = |table: &Table<E>| {
            !table.lacks_summary_file.get() && self.cache.can_add_summaries(table.info())
        };
        let ids: Vec<_> = self.versions.with(|version| {
            let wanted = version.tables().filter(|(_, live)| is_wanted(live.file()));
            wanted.map(|(_, live)| live.id).collect()
        });
        for id in ids {
            if self.closing.get() {
                return;
            }
            if let Some((_, live)) = self.versions.find(id)
                && is_wanted(live.file())
            {
                live.file().lacks_summary_file.set(!self.load_summaries(live.file()).await);
            }
            self.env.coop().await;
        }
    }

    /// Loads the summaries of an SSTable, or returns a builder if they have to be made from its entries.
    pub async fn restore_summaries(&self, table: &Table<E>) -> Option<SummaryBuilder> {
        if !self.keeps_summaries() || self.load_summaries(table).await {
            return None;
        }
        // The file may be torn.
        let _ = self.env.remove(&to_summary_path(table.path())).await;
        self.start_summaries()
    }

    /// False if the table has no file of summaries.
    async fn load_summaries(&self, table: &Table<E>) -> bool {
        let uid = table.info().uid;
        let is_cached = self.cache.estimate_summaries(uid).is_some();
        let room = if is_cached { 0 } else { self.cache.free_summary_bytes() };
        match read_summaries(&self.env, table.path(), uid, room).await {
            SummaryFile::Loaded(summaries) => self.cache.insert_summaries(uid, summaries),
            SummaryFile::TooLarge => {}
            SummaryFile::Missing => return false,
        }
        true
    }
}
