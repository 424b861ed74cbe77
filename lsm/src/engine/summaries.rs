//! Confirms the value of a key by the summary that the cache has of it.

use super::Keyspace;
use crate::env::Env;
use crate::read::find_candidates;
use crate::{Summarizer, key_hash};
use coronet_probe::{Bug, seeded};
use std::time::Duration;

const REQUEST_LIFETIME: Duration = Duration::from_secs(600);

impl<E: Env> Keyspace<E> {
    /// For the next 10 minutes, new SSTables get summaries for [`Self::confirm_value`]. These take
    /// up to a quarter of the cache. Always pass the same function; it must not call the engine.
    pub fn request_summaries(&self, summarize: Summarizer) {
        let until = self.tree.env.now().after(REQUEST_LIFETIME);
        self.tree.summarizer.set(Some((summarize, until)));
        self.tree.cache.retain_summaries(until);
    }

    /// The number of the [`Summarizer`], if the newest value of the key, committed or not, is in an
    /// SSTable and has this hash. Does no I/O, and returns `None` in any doubt.
    pub fn confirm_value(&self, key: &[u8], value_hash: u64) -> Option<u64> {
        let tree = &*self.tree;
        tree.check_readable().ok()?;
        let hash = key_hash(key);
        if tree.is_in_memtable(key) {
            return None;
        }
        tree.versions.with(|version| {
            version.quarantine.check_key(tree.dir(), key, None).ok()?;
            let tables = find_candidates(version, key).map(|(_, live)| live.file());
            let mut tables = tables.filter(|table| table.may_contain_cached(hash) != Some(false));
            let newest =
                if seeded(Bug::SummaryOfOlderTable) { tables.last() } else { tables.next() };
            let table = newest.filter(|table| !table.has_damage())?;
            tree.cache.find_summary(table.info().uid, key, value_hash)
        })
    }
}
