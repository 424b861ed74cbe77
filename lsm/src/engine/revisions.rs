//! Writes [revisions](WriteBatch::mark_revisions): the WAL gets a patch, the memtable the value.
//!
//! Invariant: a patch and its base are in the same memtable, also after a replay. So no flush
//! separates them, and a WAL that has an unflushed patch also has its base.

use super::KeyspaceTree;
use crate::env::Env;
use crate::patch::encode_patch;
use crate::write::{Record, RecordChange, Records};
use crate::{EntryRef, Seq, WriteBatch};
use std::collections::BTreeSet;
use std::rc::Rc;

/// A FIFO policy drops whole SSTables, so its replay must be free to start a memtable anywhere.
#[inline]
pub(super) fn is_revision<E: Env>(
    tree: &KeyspaceTree<E>,
    batch: &WriteBatch,
    value: &[u8],
) -> bool {
    batch.has_revisions()
        && value.len() >= WriteBatch::MIN_REVISION_BYTES
        && !tree.compactor.policy().is_fifo()
}

/// The batch as the WAL stores it. `trees` are its keyspaces.
pub(super) fn encode_patches<E: Env>(
    trees: &[Rc<KeyspaceTree<E>>],
    batch: &WriteBatch,
) -> WriteBatch {
    let mut logged = batch.copy_flags();
    let mut written = BTreeSet::new();
    // The batch encoded these records itself, so decoding cannot fail.
    for record in Records::new(batch.encoded()).flatten() {
        let RecordChange::Entry { kind, key, value } = record.change else {
            logged.push_record(record);
            continue;
        };
        // The memtable lacks the earlier records of this batch.
        let has_base = written.insert((record.keyspace, key));
        let tree = trees.iter().find(|tree| tree.keyspace == record.keyspace);
        let Some(tree) = tree.filter(|tree| is_revision(tree, batch, value)) else {
            logged.push_record(record);
            continue;
        };
        let memtables = tree.memtables.borrow();
        let active = memtables.active();
        let base = if has_base { active.find_base(key) } else { &[] };
        let patch = &encode_patch(base, &EntryRef { key, seq: Seq(0), kind, value });
        logged.push_record(Record { change: RecordChange::Patch { key, patch }, ..record });
    }
    logged
}
