//! Write batches, encoded as the WAL stores them (`docs/internals/FORMATS.md`, "WAL segment").

mod summed_put;

pub use summed_put::SummedPut;

use crate::sums::Addition;
use crate::{EXPIRY_BYTES, EntryKind, Error, KeyspaceId, Millis, Options, Result, SharedBytes};
use std::time::Duration;

/// Largest header of a record: kind, keyspace, two lengths, expiry.
const MAX_RECORD_HEADER_BYTES: usize = 1 + 5 + 5 + 5 + EXPIRY_BYTES;
/// Flag in the first byte of a record: a keyspace id follows. Without it the record belongs to the
/// default keyspace.
const HAS_KEYSPACE: u8 = 0x80;
/// The kinds of records that have no [`EntryKind`].
const KIND_ADDITION: u8 = 4;
const KIND_PATCH: u8 = 6;

/// What a value is to the one that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revision {
    /// Unrelated, but later ones may resemble it.
    Original,
    Similar,
}

/// Puts, deletes and additions that are applied atomically, in one or several keyspaces.
#[derive(Debug, Clone, Default)]
pub struct WriteBatch {
    encoded: Vec<u8>,
    len: usize,
    additions: usize,
    user_bytes: usize,
    max_key_len: usize,
    max_value_len: usize,
    has_puts: bool,
    is_accepted_when_full: bool,
    revisions: Option<Revision>,
    /// The value of the record with this number, which is encoded without one.
    shared: Option<(usize, SharedBytes)>,
    /// Keyspace of the records that are added next.
    keyspace: KeyspaceId,
    /// Keyspaces with records, without duplicates.
    keyspaces: Vec<KeyspaceId>,
}

impl WriteBatch {
    /// A shorter value is never a [revision](Self::mark_revisions).
    pub const MIN_REVISION_BYTES: usize = 1 << 10;

    /// Creates an empty batch for the default keyspace.
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`WriteBatch::new`], with room for `bytes` of encoded records.
    pub fn with_capacity(bytes: usize) -> Self {
        WriteBatch { encoded: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Selects the keyspace of the records that are added next.
    pub fn in_keyspace(&mut self, keyspace: KeyspaceId) -> &mut Self {
        self.keyspace = keyspace;
        self
    }

    /// Sets `key` to `value`. The entry expires after the default time to live of its keyspace, if
    /// there is one.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.push_entry(EntryKind::Put, key, [&[], value]);
    }

    /// Sets `key` to `value` until `expires_at`.
    pub fn put_until(&mut self, key: &[u8], value: &[u8], expires_at: Millis) {
        self.push_entry(EntryKind::PutUntil, key, [&expires_at.0.to_le_bytes(), value]);
    }

    /// Puts a [revision](Self::mark_revisions) whose memory the memtable takes over. With an expiry
    /// or without an `owner`, that takes one copy instead of two. A batch shares only one value.
    pub fn put_shared(
        &mut self,
        key: &[u8],
        (value, owner): (&[u8], Option<&SharedBytes>),
        expires_at: Option<Millis>,
    ) {
        assert!(self.shared.is_none() && self.revisions.is_some(), "the WAL would lack the value");
        debug_assert!(owner.is_none_or(|owner| std::ptr::eq(&owner[..], value)));
        let expiry = expires_at.map(|at| at.0.to_le_bytes());
        let (kind, prefix) = match &expiry {
            Some(expiry) => (EntryKind::PutUntil, &expiry[..]),
            None => (EntryKind::Put, &[][..]),
        };
        let stored = owner.filter(|_| prefix.is_empty()).cloned();
        let stored = stored.unwrap_or_else(|| [prefix, value].concat().into());
        self.user_bytes += value.len();
        self.max_value_len = self.max_value_len.max(stored.len());
        self.shared = Some((self.len, stored));
        self.push_entry(kind, key, [prefix, &[]]);
    }

    /// Deletes `key`.
    pub fn delete(&mut self, key: &[u8]) {
        self.push_entry(EntryKind::Delete, key, [&[], &[]]);
    }

    /// Adds `delta` to a sum of the keyspace, wrapping. `group` is the partition: the first two
    /// bytes, big endian, of the keys that the sum is about. See [`crate::Keyspace::sums`].
    pub fn add(&mut self, group: u16, slot: u8, delta: u64) {
        self.encoded.reserve(MAX_RECORD_HEADER_BYTES);
        self.put_kind(KIND_ADDITION);
        self.encoded.extend_from_slice(&group.to_le_bytes());
        self.encoded.push(slot);
        self.encoded.extend_from_slice(&delta.to_le_bytes());
        self.len += 1;
        self.additions += 1;
    }

    /// Lets a full disk accept the batch, like one that only deletes. Meant for puts that record a
    /// deletion.
    pub fn accept_when_full(&mut self) {
        self.is_accepted_when_full = true;
    }

    /// Says that the values of the batch are *revisions*: each resembles the one that it replaces.
    /// The WAL then gets only the difference, if that one is a revision in the active memtable or a
    /// cached blob; so does a flush, if it is a blob. Has no effect in a keyspace with a FIFO policy.
    /// Release 4d45d51d cannot read such differences.
    pub fn mark_revisions(&mut self) {
        self.revisions = Some(Revision::Similar);
    }

    /// Like [`Self::mark_revisions`], for values that resemble no earlier one. They are written whole,
    /// and let the next revision be a difference.
    pub fn mark_originals(&mut self) {
        self.revisions = Some(Revision::Original);
    }

    /// Whether its puts are marked as revisions or as originals.
    pub fn has_revisions(&self) -> bool {
        self.revisions.is_some()
    }

    /// The memory of the record with this number, if it is shared.
    #[inline]
    pub(crate) fn find_shared(&self, number: usize) -> Option<&SharedBytes> {
        self.shared.as_ref().filter(|(shared, _)| *shared == number).map(|(_, bytes)| bytes)
    }

    #[inline]
    pub(crate) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        // The batch encoded these records itself, so decoding cannot fail.
        Records::new(&self.encoded).flatten().enumerate().map(|(number, mut record)| {
            if let Some(shared) = self.find_shared(number)
                && let RecordChange::Entry { value, .. } = &mut record.change
            {
                *value = shared;
            }
            record
        })
    }

    pub(crate) fn revisions(&self) -> Option<Revision> {
        self.revisions
    }

    /// A batch without records that is treated like this one.
    pub(crate) fn copy_flags(&self) -> Self {
        let WriteBatch { is_accepted_when_full, revisions, .. } = *self;
        WriteBatch { is_accepted_when_full, revisions, ..Self::default() }
    }

    /// A batch with a patch goes only to the WAL.
    pub(crate) fn push_record(&mut self, record: Record<'_>) {
        self.in_keyspace(record.keyspace);
        match record.change {
            RecordChange::Entry { kind, key, value } => self.push_entry(kind, key, [&[], value]),
            RecordChange::Addition(Addition { group, slot, delta }) => self.add(group, slot, delta),
            RecordChange::Patch { key, patch } => self.push_pair(KIND_PATCH, key, [&[], patch]),
        }
    }

    /// Whether a full disk accepts the batch.
    pub(crate) fn can_free_space(&self) -> bool {
        self.is_accepted_when_full || !self.has_puts
    }

    /// Number of puts, deletes and additions; each takes a sequence number.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Number of puts and deletes.
    pub(crate) fn entries(&self) -> usize {
        self.len - self.additions
    }

    /// Whether the batch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Encoded size in bytes.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Removes all records without freeing the memory, and selects the default keyspace.
    pub fn clear(&mut self) {
        self.encoded.clear();
        self.keyspaces.clear();
        self.keyspace = KeyspaceId::DEFAULT;
        self.len = 0;
        self.additions = 0;
        self.user_bytes = 0;
        self.max_key_len = 0;
        self.max_value_len = 0;
        self.has_puts = false;
        self.is_accepted_when_full = false;
        self.revisions = None;
        self.shared = None;
    }

    /// Total length of keys and values.
    pub(crate) fn user_bytes(&self) -> usize {
        self.user_bytes
    }

    pub(crate) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Keyspaces with records, without duplicates.
    pub(crate) fn keyspaces(&self) -> &[KeyspaceId] {
        &self.keyspaces
    }

    /// Copies the batch, with an expiry for every put that has none and whose keyspace has a
    /// default time to live (`ttl_of`).
    pub(crate) fn with_default_expiry(
        &self,
        now: Millis,
        ttl_of: impl Fn(KeyspaceId) -> Option<Duration>,
    ) -> Self {
        let mut batch = self.copy_flags();
        for record in self.records() {
            batch.in_keyspace(record.keyspace);
            let ttl = ttl_of(record.keyspace);
            match (record.change, ttl) {
                (RecordChange::Entry { kind: EntryKind::Put, key, value }, Some(ttl)) => {
                    let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                    batch.put_until(key, value, Millis(now.0.saturating_add(millis)));
                }
                _ => batch.push_record(record),
            }
        }
        batch
    }

    #[inline]
    pub(crate) fn check_limits(&self, options: &Options) -> Result<()> {
        let limits = [
            ("key", self.max_key_len, options.max_key_bytes),
            ("value", self.max_value_len, options.max_value_bytes),
            (
                "batch",
                self.encoded.len() + self.shared.as_ref().map_or(0, |(_, it)| it.len()),
                options.max_batch_bytes(),
            ),
        ];
        match limits.into_iter().find(|(_, size, limit)| size > limit) {
            Some((what, size, limit)) => Err(Error::TooLarge { what, size, limit }),
            None => Ok(()),
        }
    }

    /// `value` consists of the encoded expiry, if any, and the value.
    fn push_entry(&mut self, kind: EntryKind, key: &[u8], value: [&[u8]; 2]) {
        self.push_pair(kind as u8, key, value);
    }

    fn push_pair(&mut self, kind: u8, key: &[u8], value: [&[u8]; 2]) {
        let stored = value[0].len() + value[1].len();
        self.encoded.reserve(MAX_RECORD_HEADER_BYTES + key.len() + value[1].len());
        self.put_kind(kind);
        put_varint(&mut self.encoded, key.len());
        put_varint(&mut self.encoded, stored);
        self.encoded.extend_from_slice(key);
        value.iter().for_each(|part| self.encoded.extend_from_slice(part));
        self.len += 1;
        self.has_puts |= kind != EntryKind::Delete as u8;
        self.user_bytes += key.len() + value[1].len();
        self.max_key_len = self.max_key_len.max(key.len());
        self.max_value_len = self.max_value_len.max(stored);
    }

    /// Starts a record of the selected keyspace.
    #[inline(always)] // the call costs more than the usual record
    fn put_kind(&mut self, kind: u8) {
        if self.keyspace == KeyspaceId::DEFAULT {
            self.encoded.push(kind);
        } else {
            self.encoded.push(kind | HAS_KEYSPACE);
            put_varint(&mut self.encoded, self.keyspace.0 as usize);
        }
        if self.keyspaces.last() != Some(&self.keyspace) && !self.keyspaces.contains(&self.keyspace)
        {
            self.keyspaces.push(self.keyspace);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub keyspace: KeyspaceId,
    pub change: RecordChange<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordChange<'a> {
    Entry {
        kind: EntryKind,
        key: &'a [u8],
        /// The value as stored, see [`crate::EntryRef::value`].
        value: &'a [u8],
    },
    Addition(Addition),
    /// A revision, as the WAL stores it.
    Patch {
        key: &'a [u8],
        patch: &'a [u8],
    },
}

/// Decodes records; ends with `Err(offset)` at an invalid one.
pub(crate) struct Records<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Records<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Records { bytes, at: 0 }
    }

    #[inline]
    fn decode(&mut self) -> Option<Record<'a>> {
        let first = *self.bytes.get(self.at)?;
        let mut at = self.at + 1;
        let mut keyspace = KeyspaceId::DEFAULT;
        if first & HAS_KEYSPACE != 0 {
            keyspace = KeyspaceId(u32::try_from(get_varint(self.bytes, &mut at)?).ok()?);
        }
        let change = match first & !HAS_KEYSPACE {
            KIND_ADDITION => RecordChange::Addition(get_addition(self.bytes, &mut at)?),
            KIND_PATCH => {
                let (key, patch) = get_pair(self.bytes, &mut at)?;
                RecordChange::Patch { key, patch }
            }
            kind => {
                let kind = EntryKind::from_byte(kind).filter(|kind| *kind != EntryKind::Blob)?;
                get_entry(kind, self.bytes, &mut at)?
            }
        };
        self.at = at;
        Some(Record { keyspace, change })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = std::result::Result<Record<'a>, usize>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let start = self.at;
        match self.decode() {
            Some(record) => Some(Ok(record)),
            None => {
                self.at = self.bytes.len();
                Some(Err(start))
            }
        }
    }
}

#[inline]
fn get_entry<'a>(kind: EntryKind, bytes: &'a [u8], at: &mut usize) -> Option<RecordChange<'a>> {
    let (key, value) = get_pair(bytes, at)?;
    kind.is_valid_len(value.len()).then_some(RecordChange::Entry { kind, key, value })
}

#[inline(always)] // part of each write
fn get_pair<'a>(bytes: &'a [u8], at: &mut usize) -> Option<(&'a [u8], &'a [u8])> {
    let key_len = get_varint(bytes, at)?;
    let value_len = get_varint(bytes, at)?;
    let key_end = at.checked_add(key_len)?;
    let value_end = key_end.checked_add(value_len)?;
    let key = bytes.get(*at..key_end)?;
    let value = bytes.get(key_end..value_end)?;
    *at = value_end;
    Some((key, value))
}

#[inline]
fn get_addition(bytes: &[u8], at: &mut usize) -> Option<Addition> {
    let (group, rest) = bytes.get(*at..)?.split_first_chunk()?;
    let (slot, rest) = rest.split_first()?;
    let delta = rest.first_chunk()?;
    *at += group.len() + 1 + delta.len();
    let group = u16::from_le_bytes(*group);
    let delta = u64::from_le_bytes(*delta);
    Some(Addition { group, slot: *slot, delta })
}

/// Appends a length as LEB128 (at most five bytes).
pub(crate) fn put_varint(into: &mut Vec<u8>, mut value: usize) {
    debug_assert!(u32::try_from(value).is_ok(), "lengths are checked against 32-bit limits");
    while value >= 0x80 {
        into.push((value as u8) | 0x80);
        value >>= 7;
    }
    into.push(value as u8);
}

/// Reads a LEB128 length of at most 32 bits.
#[inline]
pub(crate) fn get_varint(bytes: &[u8], at: &mut usize) -> Option<usize> {
    let mut value = 0u64;
    for shift in (0..35).step_by(7) {
        let byte = *bytes.get(*at)?;
        *at += 1;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return u32::try_from(value).ok().map(|v| v as usize);
        }
    }
    None
}

#[cfg(test)]
mod tests;
