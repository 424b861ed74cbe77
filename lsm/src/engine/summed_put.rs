//! Builds the records of one value in the open commit group; the memtable copies it from there.

use super::Keyspace;
use crate::env::Env;
use crate::{Commit, EntryRef, Result, Seq, SummedPut, SyncMode, WriteBatch, key_hash};

impl<E: Env> Keyspace<E> {
    /// Like [`Self::write`] with the batch of [`SummedPut::add_to`], but with one copy less.
    #[inline]
    pub fn put_summed(&self, put: &SummedPut<'_>, sync_mode: SyncMode) -> Result<Commit> {
        let (tree, engine) = (&*self.tree, &*self.engine.inner);
        let (records, bytes) = put.measure(tree.keyspace);
        let is_admitted = put.key.len() <= engine.options.max_key_bytes
            && put.stored_len() <= engine.options.max_value_bytes
            && bytes <= engine.options.max_batch_bytes()
            && engine.wal.admit_batch(bytes, false).is_ok()
            && tree.admit_write(false).is_ok();
        if !is_admitted || (put.expires_at.is_none() && tree.options().default_ttl.is_some()) {
            return self.put_in_batch(put, sync_mode);
        }
        let (hash, committed) = (key_hash(put.key), engine.wal.visible_seq());
        let (_, commit) =
            engine.wal.append_with((records, bytes), sync_mode, |mut seq, encoded| {
                put.encode(tree.keyspace, encoded);
                let mut memtables = tree.memtables.borrow_mut();
                for addition in put.list_additions() {
                    memtables.add(seq, addition, || engine.now_micros());
                    seq = Seq(seq.0 + 1);
                }
                let value = &encoded[bytes - put.stored_len()..];
                let entry = EntryRef { key: put.key, seq, kind: put.kind(), value };
                memtables.insert(&entry, hash, committed, || engine.now_micros());
            });
        tree.cache.remove_row(tree.row_namespace.get(), put.key, hash);
        engine.stats.update(|stats| stats.writes += 1);
        tree.stats.update(|stats| {
            stats.entries_written += 1;
            stats.user_bytes += (put.key.len() + put.value.len()) as u64;
        });
        tree.on_memtable_change();
        Ok(commit)
    }

    /// A batch names and counts a refusal, and gets the default time to live.
    #[cold]
    fn put_in_batch(&self, put: &SummedPut<'_>, sync_mode: SyncMode) -> Result<Commit> {
        let mut batch = WriteBatch::new();
        put.add_to(batch.in_keyspace(self.id()));
        self.write(&batch, sync_mode)
    }
}
