//! Version edits: atomic changes of an engine's SSTables and keyspaces, and their encoding.

use super::quarantine::{AcceptedLoss, DamagedRange};
use super::{Expiry, WriteTimes};
use crate::blob::BlobRef;
use crate::stats::LEVELS;
use crate::sums::{Addition, GroupSums, SLOTS, Sums};
use crate::{KeyspaceId, KeyspaceOptions, Millis, ScanRange, Seq, TableId, TableUid};
use std::rc::Rc;

const TAG_REMOVE: u8 = 2;
const TAG_DAMAGED: u8 = 4;
pub(crate) const TAG_ACCEPT_DAMAGE: u8 = 5;
const TAG_POLICY: u8 = 7;
const TAG_KEYSPACE: u8 = 8;
const TAG_DEFINE: u8 = 9;
const TAG_DROP: u8 = 10;
const TAG_FLUSHED: u8 = 11;
const TAG_COUNTERS: u8 = 12;
const TAG_ACCEPTED_LOSS: u8 = 13;
const TAG_ADD: u8 = 14;
const TAG_SUMS: u8 = 15;
const TAG_BLOBS: u8 = 16;

/// Upper limit of a blob file's size, so that sums of sizes fit 64 bits.
const MAX_BLOB_FILE_BYTES: u64 = 1 << 40;

/// An SSTable as the manifest records it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableMeta {
    pub keyspace: KeyspaceId,
    pub level: u8,
    /// Number of the table's sorted run; within a level, higher is newer.
    pub run: u64,
    /// Number in the file name.
    pub id: TableId,
    pub uid: TableUid,
    /// Smallest key that belongs to this engine; the file may hold smaller ones.
    pub first: Rc<[u8]>,
    /// Largest key that belongs to this engine; the file may hold larger ones.
    pub last: Rc<[u8]>,
    pub written: WriteTimes,
    pub expiry: Expiry,
    /// Ascending by uid.
    pub blobs: Rc<[BlobRef]>,
}

/// Counters that never decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ManifestCounters {
    /// Number of the next SSTable.
    pub next_table: u64,
    /// Newest sequence number when the edit was written; recovery assigns only higher ones.
    pub last_seq: Seq,
    /// First WAL generation that a restart needs.
    pub wal_floor: u64,
}

/// One atomic change, applied in the order of the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VersionEdit {
    pub removed: Vec<TableId>,
    /// Dropped keyspaces; their SSTables are removed with them.
    pub dropped: Vec<KeyspaceId>,
    /// Keyspaces that are created or altered.
    pub defined: Vec<(KeyspaceId, KeyspaceOptions)>,
    /// New compaction policies, as text.
    pub policies: Vec<(KeyspaceId, String)>,
    /// New SSTables. One that moves to another level is removed and added in the same edit.
    pub added: Vec<TableMeta>,
    /// Key ranges whose loss is accepted; ends the quarantine of all damage found so far.
    pub accepted: Vec<(KeyspaceId, ScanRange)>,
    /// Newly found damage.
    pub damaged: Vec<DamagedRange>,
    /// Damaged blocks whose loss an earlier edit accepted.
    pub accepted_losses: Vec<AcceptedLoss>,
    /// The sequence number up to which a keyspace is in SSTables.
    pub flushed: Vec<(KeyspaceId, Seq)>,
    /// What the newly flushed records add to the sums of a keyspace.
    pub sums: Vec<(KeyspaceId, Rc<Sums>)>,
    pub counters: ManifestCounters,
}

impl VersionEdit {
    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = EditEncoder::new(self);
        self.added.iter().for_each(|table| encoder.put_table(table));
        for (id, sums) in &self.sums {
            sums.iter().for_each(|(group, sums)| encoder.put_sums(*id, group, sums));
        }
        encoder.finish(self)
    }

    /// Decodes an edit; the error is the offset of the item that cannot be decoded.
    pub fn decode(bytes: &[u8]) -> Result<VersionEdit, usize> {
        Self::decode_items(bytes, true)
    }

    /// The sums are most of a manifest: 2 MiB for 1024 partitions.
    pub fn decode_without_sums(bytes: &[u8]) -> Result<VersionEdit, usize> {
        Self::decode_items(bytes, false)
    }

    fn decode_items(bytes: &[u8], needs_sums: bool) -> Result<VersionEdit, usize> {
        let mut edit = VersionEdit::default();
        let mut reader = Reader { bytes, at: 0, keyspace: KeyspaceId::DEFAULT };
        let mut is_complete = false;
        while reader.at < bytes.len() {
            let start = reader.at;
            if is_complete {
                return Err(start);
            }
            if bytes[start] == TAG_SUMS && !needs_sums {
                reader.skip_sums().ok_or(start)?;
            } else {
                is_complete = reader.read_item(&mut edit).ok_or(start)?;
            }
        }
        if is_complete { Ok(edit) } else { Err(bytes.len()) }
    }
}

/// Encodes an edit piece by piece: what precedes its new tables, each table, each group of sums,
/// and the rest.
pub struct EditEncoder {
    bytes: Vec<u8>,
    /// Keyspace of the items that follow.
    keyspace: KeyspaceId,
}

impl EditEncoder {
    pub fn new(edit: &VersionEdit) -> Self {
        let mut encoder = EditEncoder { bytes: Vec::new(), keyspace: KeyspaceId::DEFAULT };
        for id in &edit.removed {
            encoder.put_item(TAG_REMOVE, &[id.0]);
        }
        for id in &edit.dropped {
            encoder.select_keyspace(*id).put_item(TAG_DROP, &[]);
        }
        for (id, options) in &edit.defined {
            encoder.select_keyspace(*id).put_item(TAG_DEFINE, &[]);
            encoder.put_bytes(&options.encode());
        }
        for (id, policy) in &edit.policies {
            encoder.select_keyspace(*id).put_item(TAG_POLICY, &[]);
            encoder.put_bytes(policy.as_bytes());
        }
        encoder
    }

    pub fn put_table(&mut self, table: &TableMeta) {
        self.select_keyspace(table.keyspace).bytes.extend_from_slice(&[TAG_ADD, table.level]);
        let WriteTimes { oldest, newest } = table.written;
        self.put_numbers(&[table.run, table.id.0, table.uid.0, oldest, newest]);
        self.put_numbers(&[table.expiry.all.0, table.expiry.half.0]);
        self.put_bytes(&table.first);
        self.put_bytes(&table.last);
        for blobs in table.blobs.iter() {
            let numbers = [blobs.uid.0, blobs.total_bytes, blobs.share_bytes, blobs.bytes];
            self.put_item(TAG_BLOBS, &numbers);
        }
    }

    /// Stores only the sums that are not zero.
    pub fn put_sums(&mut self, keyspace: KeyspaceId, group: u16, sums: &GroupSums) {
        let mut changed = [0u8; SLOTS / 8];
        for slot in (0..SLOTS).filter(|slot| sums[*slot] != 0) {
            changed[slot / 8] |= 1 << (slot % 8);
        }
        self.select_keyspace(keyspace).bytes.push(TAG_SUMS);
        self.bytes.extend_from_slice(&group.to_le_bytes());
        self.bytes.extend_from_slice(&changed);
        sums.iter().filter(|sum| **sum != 0).for_each(|sum| self.put_numbers(&[*sum]));
    }

    pub fn finish(mut self, edit: &VersionEdit) -> Vec<u8> {
        for (id, range) in &edit.accepted {
            self.select_keyspace(*id).put_item(TAG_ACCEPT_DAMAGE, &[]);
            self.put_bytes(&range.start);
            // An empty end key encodes an unbounded range.
            self.put_bytes(range.end.as_deref().unwrap_or_default());
        }
        for range in &edit.damaged {
            let numbers = [range.table.0, range.offset, range.through.0];
            self.select_keyspace(range.keyspace).put_item(TAG_DAMAGED, &numbers);
            self.put_bytes(range.file.as_bytes());
            self.put_bytes(&range.start);
            self.put_bytes(&range.end);
        }
        for loss in &edit.accepted_losses {
            self.select_keyspace(loss.keyspace)
                .put_item(TAG_ACCEPTED_LOSS, &[loss.table.0, loss.offset]);
        }
        for (id, seq) in &edit.flushed {
            self.select_keyspace(*id).put_item(TAG_FLUSHED, &[seq.0]);
        }
        let ManifestCounters { next_table, last_seq, wal_floor } = edit.counters;
        self.put_item(TAG_COUNTERS, &[next_table, last_seq.0, wal_floor]);
        self.bytes
    }

    /// Makes the following items belong to `keyspace`.
    fn select_keyspace(&mut self, keyspace: KeyspaceId) -> &mut Self {
        if self.keyspace != keyspace {
            self.keyspace = keyspace;
            self.bytes.push(TAG_KEYSPACE);
            self.bytes.extend_from_slice(&keyspace.0.to_le_bytes());
        }
        self
    }

    fn put_item(&mut self, tag: u8, numbers: &[u64]) {
        self.bytes.push(tag);
        self.put_numbers(numbers);
    }

    fn put_numbers(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.bytes.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(bytes);
    }
}

pub(crate) struct Reader<'a> {
    pub bytes: &'a [u8],
    pub at: usize,
    /// Keyspace of the items that follow.
    pub keyspace: KeyspaceId,
}

impl Reader<'_> {
    /// Adds the next item to `edit`; returns whether it was the last. `None` if it is invalid.
    pub fn read_item(&mut self, edit: &mut VersionEdit) -> Option<bool> {
        let keyspace = self.keyspace;
        match self.take(1)?[0] {
            TAG_ADD => edit.added.push(self.read_table()?),
            TAG_POLICY => {
                let text = self.read_bytes()?;
                edit.policies.push((keyspace, std::str::from_utf8(&text).ok()?.to_owned()));
            }
            TAG_REMOVE => edit.removed.push(TableId(self.read_u64()?)),
            TAG_ACCEPT_DAMAGE => {
                let start = self.read_bytes()?.to_vec();
                let end = Some(self.read_bytes()?.to_vec()).filter(|end| !end.is_empty());
                edit.accepted.push((keyspace, ScanRange { start, end }));
            }
            TAG_DAMAGED => {
                edit.damaged.push(DamagedRange {
                    keyspace,
                    table: TableId(self.read_u64()?),
                    offset: self.read_u64()?,
                    through: Seq(self.read_u64()?),
                    file: std::str::from_utf8(&self.read_bytes()?).ok()?.into(),
                    start: self.read_bytes()?,
                    end: self.read_bytes()?,
                });
            }
            TAG_ACCEPTED_LOSS => {
                edit.accepted_losses.push(AcceptedLoss {
                    keyspace,
                    table: TableId(self.read_u64()?),
                    offset: self.read_u64()?,
                });
            }
            TAG_KEYSPACE => {
                let id = self.take(4)?.try_into().ok().map(u32::from_le_bytes)?;
                self.keyspace = KeyspaceId(id);
            }
            TAG_DEFINE => {
                let options = KeyspaceOptions::decode(&self.read_bytes()?)?;
                edit.defined.push((keyspace, options));
            }
            TAG_DROP => edit.dropped.push(keyspace),
            TAG_SUMS => self.read_sums(edit)?,
            TAG_FLUSHED => edit.flushed.push((keyspace, Seq(self.read_u64()?))),
            TAG_COUNTERS => {
                edit.counters = ManifestCounters {
                    next_table: self.read_u64()?,
                    last_seq: Seq(self.read_u64()?),
                    wal_floor: self.read_u64()?,
                };
                return Some(true);
            }
            _ => return None,
        }
        Some(false)
    }

    fn read_table(&mut self) -> Option<TableMeta> {
        Some(TableMeta {
            keyspace: self.keyspace,
            level: self.read_level()?,
            run: self.read_u64()?,
            id: TableId(self.read_u64()?),
            uid: TableUid(self.read_u64()?),
            written: WriteTimes { oldest: self.read_u64()?, newest: self.read_u64()? },
            expiry: Expiry { all: Millis(self.read_u64()?), half: Millis(self.read_u64()?) },
            first: self.read_bytes()?,
            last: self.read_bytes()?,
            blobs: self.read_blob_refs()?,
        })
    }

    fn read_blob_refs(&mut self) -> Option<Rc<[BlobRef]>> {
        let mut refs = Vec::new();
        while self.bytes.get(self.at) == Some(&TAG_BLOBS) {
            self.at += 1;
            let uid = TableUid(self.read_u64()?);
            let total_bytes = self.read_u64().filter(|bytes| *bytes <= MAX_BLOB_FILE_BYTES)?;
            let share_bytes = self.read_u64().filter(|bytes| *bytes <= total_bytes)?;
            let bytes = self.read_u64().filter(|bytes| *bytes <= total_bytes)?;
            refs.push(BlobRef { uid, total_bytes, share_bytes, bytes });
        }
        refs.is_sorted_by(|a, b| a.uid < b.uid).then(|| refs.into())
    }

    /// Adds a group to the sums of the keyspace.
    fn read_sums(&mut self, edit: &mut VersionEdit) -> Option<()> {
        if edit.sums.last().is_none_or(|(id, _)| *id != self.keyspace) {
            edit.sums.push((self.keyspace, Rc::default()));
        }
        let (_, sums) = edit.sums.last_mut()?;
        let sums = Rc::make_mut(sums);
        let group = self.take(2)?.try_into().ok().map(u16::from_le_bytes)?;
        let changed: [u8; SLOTS / 8] = self.take(SLOTS / 8)?.try_into().ok()?;
        for slot in 0..=u8::MAX {
            if changed[usize::from(slot / 8)] & 1 << (slot % 8) != 0 {
                sums.add(Addition { group, slot, delta: self.read_u64()? });
            }
        }
        Some(())
    }

    /// Begins at the tag, which the group and a bit for each stored slot follow.
    fn skip_sums(&mut self) -> Option<()> {
        self.take(1 + 2)?;
        let slots: u32 = self.take(SLOTS / 8)?.iter().map(|changed| changed.count_ones()).sum();
        self.take(slots as usize * 8).map(drop)
    }

    fn read_level(&mut self) -> Option<u8> {
        let level = self.take(1)?[0];
        (usize::from(level) < LEVELS).then_some(level)
    }

    fn take(&mut self, len: usize) -> Option<&[u8]> {
        let end = self.at.checked_add(len)?;
        let taken = self.bytes.get(self.at..end)?;
        self.at = end;
        Some(taken)
    }

    fn read_u64(&mut self) -> Option<u64> {
        self.take(8)?.try_into().ok().map(u64::from_le_bytes)
    }

    /// Reads a byte string with a 32-bit length prefix.
    fn read_bytes(&mut self) -> Option<Rc<[u8]>> {
        let len = self.take(4)?.try_into().ok().map(u32::from_le_bytes)?;
        self.take(len as usize).map(Rc::from)
    }
}

#[cfg(test)]
mod tests;
