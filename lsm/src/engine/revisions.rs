//! Writes [revisions](WriteBatch::mark_revisions): the WAL gets a patch, the memtable the value.
//! The first patch of a key in a memtable has an [`Anchor`], or copies nothing. A flush writes a
//! patch against the blob that the key already has, until that patch gets too long.
//!
//! Invariant: a patch without an anchor and its base are in the same memtable, also after a replay.
//! So no flush separates them. The file of an anchor is pinned until the patch is flushed.

use super::KeyspaceTree;
use crate::blob::{BlobFile, BlobHandle, Caching};
use crate::env::Env;
use crate::output::Output;
use crate::patch::{Anchor, encode_patch};
use crate::version::Expiry;
use crate::write::{Record, RecordChange, Revision};
use crate::{EntryKind, EntryRef, Memtable, Millis, Pos, Seq, WriteBatch};
use coronet_probe::{Bug, seeded};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The next anchor, flush and compactions all write a flushed patch again, so it must stay short.
/// This is room for about 100 changed members of a set.
const MAX_FLUSHED_PATCH_BYTES: usize = 8 << 10;
/// A patch against a blob has at most a quarter of the value's length.
const MIN_SAVING_FACTOR: usize = 4;

/// A FIFO policy drops whole SSTables, so its replay must be free to start a memtable anywhere.
#[inline]
pub(super) fn find_revision<E: Env>(
    tree: &KeyspaceTree<E>,
    batch: &WriteBatch,
    value: &[u8],
) -> Option<Revision> {
    batch.revisions().filter(|_| {
        value.len() >= WriteBatch::MIN_REVISION_BYTES && !tree.compactor.policy().is_fifo()
    })
}

/// A batch as the WAL stores it.
pub(super) struct PatchedBatch<'a, E: Env> {
    pub logged: WriteBatch,
    anchors: Vec<(&'a KeyspaceTree<E>, Rc<BlobFile<E>>)>,
}

impl<E: Env> PatchedBatch<'_, E> {
    /// `first`: the sequence number that the WAL has given to the first record.
    pub fn pin_anchors(self, first: Seq) {
        for (tree, file) in self.anchors.iter().filter(|_| !seeded(Bug::AnchorNotPinned)) {
            tree.versions.pin_blobs(file, first);
        }
    }
}

/// `trees` are the keyspaces of the batch.
pub(super) fn encode_patches<'a, E: Env>(
    trees: &'a [Rc<KeyspaceTree<E>>],
    batch: &WriteBatch,
) -> PatchedBatch<'a, E> {
    let mut logged = batch.copy_flags();
    let mut anchors = Vec::new();
    let mut written = BTreeSet::new();
    for record in batch.records() {
        let RecordChange::Entry { kind, key, value } = record.change else {
            logged.push_record(record);
            continue;
        };
        // The memtable lacks the earlier records of this batch.
        let has_base = written.insert((record.keyspace, key));
        let tree = trees.iter().find(|tree| tree.keyspace == record.keyspace);
        let Some(tree) = tree.filter(|tree| find_revision(tree, batch, value).is_some()) else {
            logged.push_record(record);
            continue;
        };
        let entry = &EntryRef { key, seq: Seq(0), kind, value };
        let patch = &if !has_base || batch.revisions() == Some(Revision::Original) {
            encode_patch(&[], entry)
        } else if let Some((file, patch)) = encode_anchored(tree, entry) {
            anchors.push((&**tree, file));
            patch
        } else {
            encode_patch(tree.memtables.borrow().active().find_base(key), entry)
        };
        logged.push_record(Record { change: RecordChange::Patch { key, patch }, ..record });
    }
    PatchedBatch { logged, anchors }
}

/// `None` unless the key's newest value is a similar blob in the cache.
fn encode_anchored<E: Env>(
    tree: &KeyspaceTree<E>,
    entry: &EntryRef<'_>,
) -> Option<(Rc<BlobFile<E>>, Vec<u8>)> {
    // If the blob gets damaged, no quarantine would hide an older value in a memtable.
    if tree.is_in_memtable(entry.key) {
        return None;
    }
    let (table, hit) = tree.find_flushed_blob_cached(entry.key)?;
    let blob = table.find_blob(&hit.entry(entry.key)).ok()??;
    let block = blob.get_cached(&tree.cache).ok()??;
    let patch = encode_patch(blob.extract_cached(&block).ok()?, entry);
    let anchor = Anchor { handle: BlobHandle { head: None, ..blob.handle }, seq: blob.seq };
    (patch.len() <= entry.value.len() / MIN_SAVING_FACTOR)
        .then(|| (blob.file.clone(), anchor.prepend_to(&patch)))
}

/// The patched handle for an entry that is being flushed; `None` if it needs a blob of its own.
pub(crate) async fn try_share_blob<E: Env>(
    tree: &KeyspaceTree<E>,
    output: &mut Output<E>,
    memtable: &RefCell<Memtable>,
    pos: Pos,
) -> Option<Vec<u8>> {
    if !memtable.borrow().can_resemble_flushed(pos) {
        return None;
    }
    let key = memtable.borrow().entry(pos).key.to_vec();
    let (table, hit) = tree.find_flushed(&key).await.ok()??;
    let blob = table.find_blob(&hit.entry(&key)).ok()??;
    if blob.is_huge() || tree.compactor.is_victim(blob.handle.uid) {
        return None;
    }
    // The cache would hide damage on disk, while the memtable can still replace the blob.
    let base = blob.without_patch();
    let base_value = base.read(Caching::Bypass).await.ok()?;
    let memtable = memtable.borrow();
    let entry = memtable.entry(pos);
    let value = entry.visible(Millis(0))?;
    let patch = encode_patch(&base_value, &EntryRef { kind: EntryKind::Put, value, ..entry });
    let max_bytes = MAX_FLUSHED_PATCH_BYTES.min(value.len() / MIN_SAVING_FACTOR);
    if patch.len() > max_bytes || !output.try_keep_blob(&blob) {
        return None;
    }
    // A compaction may drop the last other reference before the flush is installed.
    tree.versions.pin_blobs(blob.file, entry.seq);
    let handle = BlobHandle { patch: Some((base.seq, &patch)), head: None, ..base.handle };
    Some(handle.encode(entry.expires().unwrap_or(Expiry::NEVER)))
}
