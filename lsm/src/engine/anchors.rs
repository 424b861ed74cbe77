//! Replays the patches whose base is a blob. They wait until the WAL is read, because they need the
//! disk. A key whose blob is damaged goes into quarantine, as if its patches had been flushed.

use super::MemtableSet;
use crate::blob::{BlobFile, BlobPins, BlobValue, Caching};
use crate::env::Env;
use crate::patch::{Anchor, apply_patch};
use crate::version::quarantine::{DamagedRange, NO_TABLE, file_name, key_after};
use crate::version::set::{MAX_OPEN_ATTEMPTS, OPEN_RETRY_PAUSE};
use crate::write::RecordChange;
use crate::{EntryKind, EntryRef, Error, KeyspaceId, Result, Seq, TableUid};
use coronet_probe::{Bug, seeded};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The latest patches of a key.
struct Chain {
    /// Begins with an [`Anchor`].
    first: Vec<u8>,
    later: Vec<Vec<u8>>,
    last: Seq,
}

#[derive(Default)]
pub(crate) struct DeferredPatches {
    chains: BTreeMap<Vec<u8>, Chain>,
    /// Also of replaced chains: a power failure can still take the record that replaced one.
    files: BTreeMap<TableUid, Seq>,
}

impl DeferredPatches {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Takes a record that depends on a blob. Must see all records.
    pub fn try_defer(&mut self, seq: Seq, change: &RecordChange<'_>) -> bool {
        match *change {
            RecordChange::Patch { key, patch } => {
                if let Some((anchor, _)) = Anchor::split(patch) {
                    self.files.insert(anchor.handle.uid, seq);
                    let chain = Chain { first: patch.to_vec(), later: Vec::new(), last: seq };
                    self.chains.insert(key.to_vec(), chain);
                    return true;
                }
                let Some(chain) = self.chains.get_mut(key) else { return false };
                chain.later.push(patch.to_vec());
                chain.last = seq;
                true
            }
            RecordChange::Entry { key, .. } => {
                self.chains.remove(key);
                false
            }
            RecordChange::Addition(_) => false,
        }
    }
}

pub(crate) struct ResolvedAnchors<E: Env> {
    pub pins: BlobPins<E>,
    pub lost: Vec<(DamagedRange, Error)>,
}

/// Ends the replay of a keyspace.
pub(crate) async fn resolve_anchors<E: Env>(
    env: &E,
    keyspace: KeyspaceId,
    memtables: &mut MemtableSet,
    mut find_file: impl FnMut(TableUid) -> Rc<BlobFile<E>>,
) -> Result<ResolvedAnchors<E>> {
    let DeferredPatches { chains, files } = memtables.take_deferred();
    let mut resolved = ResolvedAnchors { pins: BlobPins::default(), lost: Vec::new() };
    files.into_iter().for_each(|(uid, seq)| resolved.pins.pin(&find_file(uid), seq));
    for (key, chain) in &chains {
        let Some((Anchor { handle, seq }, first)) = Anchor::split(&chain.first) else { continue };
        let file = &find_file(handle.uid);
        let mut built = match read_anchor(env, BlobValue { file, handle, seq }).await {
            Err(error) if !matches!(error, Error::Corruption { .. }) => return Err(error),
            read => read.map(|value| (EntryKind::Put, value)),
        };
        for patch in [first].into_iter().chain(chain.later.iter().map(Vec::as_slice)) {
            // A patch that copies nothing mends the chain.
            let base = built.as_ref().map_or(&[][..], |(_, value)| value);
            let unfit = || Error::corruption(file.path(), handle.offset, "a patch does not fit");
            built = apply_patch(base, patch).ok_or_else(|| built.err().unwrap_or_else(unfit));
            env.coop().await;
        }
        match built {
            Ok((kind, value)) => {
                memtables.insert_deferred(EntryRef { key, seq: chain.last, kind, value: &value });
            }
            Err(_) if seeded(Bug::LostAnchorIgnored) => {}
            Err(error) => {
                let range = DamagedRange {
                    keyspace,
                    table: NO_TABLE,
                    offset: handle.offset,
                    through: chain.last,
                    file: file_name(file.path()),
                    start: key[..].into(),
                    end: key_after(key),
                };
                resolved.lost.push((range, error));
            }
        }
    }
    Ok(resolved)
}

/// A lasting read error counts as damage if other parts of the file are readable.
async fn read_anchor<E: Env>(env: &E, blob: BlobValue<'_, E>) -> Result<Vec<u8>> {
    let mut value = blob.read(Caching::Bypass).await;
    for _ in 1..MAX_OPEN_ATTEMPTS {
        match value {
            Ok(_) => break,
            Err(Error::Io { .. }) => env.sleep(OPEN_RETRY_PAUSE).await,
            Err(_) => {}
        }
        value = blob.read(Caching::Bypass).await;
    }
    let known_bytes = blob.handle.find_end().unwrap_or(0);
    match value {
        Err(error @ Error::Io { op: "read", .. })
            if !blob.file.is_unreadable(known_bytes).await =>
        {
            Err(Error::corruption(blob.file.path(), blob.handle.offset, error.to_string()))
        }
        value => value,
    }
}
