//! Confirms the value of a key by the summary that the cache has of it, and keeps summaries in files.

use super::{Keyspace, KeyspaceTree};
use crate::cache::SummaryBuilder;
use crate::env::Env;
use crate::summary_file::{SummaryFile, read_summaries, to_summary_path, write_summaries};
use crate::table::Table;
use crate::{Summarizer, key_hash};
use coronet_probe::{Bug, seeded};

impl<E: Env> Keyspace<E> {
    /// From now on until the engine closes, every SSTable has its summaries in a file: new ones at
    /// once, the others after their next scrub. Existing files are loaded in the background.
    /// Summaries take up to half of the cache. `summarize` must not call the engine.
    pub fn keep_summaries(&self, summarize: Summarizer) {
        let tree = &*self.tree;
        if !tree.keeps_summaries() {
            tree.summarizer.set(Some(summarize));
            tree.engine.trash.expect_summaries();
            tree.scrubber.request_summary_load();
        }
    }

    /// Whether the newest value of the key, committed or not, is in an SSTable and has this hash of
    /// the [`Summarizer`]. Does no I/O, and returns false in any doubt.
    pub fn confirm_value(&self, key: &[u8], value_hash: u64) -> bool {
        let cache = &self.tree.cache;
        self.check_newest_table(key, |table| cache.has_summary(table.info().uid, key, value_hash))
    }

    /// Whether [`Self::confirm_value`] is likely to confirm the value that the key has.
    pub fn is_likely_summarized(&self, key: &[u8]) -> bool {
        let is_covered = |table: &Table<E>| {
            let info = table.info();
            let summaries = self.tree.cache.estimate_summaries(info.uid);
            summaries.is_some_and(|count| 2 * count > info.entries - info.deletes)
        };
        self.check_newest_table(key, is_covered)
    }

    /// Whether `f` holds for the newest SSTable that may have the key, and nothing newer can exist.
    fn check_newest_table(&self, key: &[u8], f: impl FnOnce(&Table<E>) -> bool) -> bool {
        let tree = &*self.tree;
        if tree.check_readable().is_err() || tree.is_in_memtable(key) {
            return false;
        }
        tree.versions.with(|version| {
            if version.quarantine.check_key(tree.dir(), key, None).is_err() {
                return false;
            }
            let mut tables = tree.find_possible_tables(version, key, key_hash(key));
            let newest =
                if seeded(Bug::SummaryOfOlderTable) { tables.last() } else { tables.next() };
            newest.is_some_and(|table| !table.has_damage() && f(table))
        })
    }
}

impl<E: Env> KeyspaceTree<E> {
    fn keeps_summaries(&self) -> bool {
        self.summarizer.get().is_some()
    }

    /// `None` if new SSTables get no summaries.
    pub fn start_summaries(&self) -> Option<SummaryBuilder> {
        self.summarizer.get().map(SummaryBuilder::new)
    }

    /// Returns the bytes written.
    pub async fn finish_summaries(&self, builder: SummaryBuilder, table: &Table<E>) -> u64 {
        let summaries = builder.finish(&self.env).await;
        let uid = table.info().uid;
        let bytes = write_summaries(&self.env, table.path(), uid, &summaries).await;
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
