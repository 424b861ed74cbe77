//! Basic types of the engine.

use crate::blob::BlobHandle;

/// Sequence number of an entry. Strictly increasing per engine; zero precedes every entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Seq(pub u64);

/// Number of an SSTable within one engine directory (`000123.sst`). Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub u64);

/// Random id of an SSTable or blob file, stored in the file and part of its checksums. Hard links
/// share it, and a file under a wrong name is detected by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableUid(pub u64);

/// The discriminants are part of the on-disk formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// The key has this value.
    Put = 1,
    /// Tombstone: the key has no value.
    Delete = 2,
    /// The key has a value until its expiry and is deleted from then on. The stored value starts
    /// with the expiry: [`EXPIRY_BYTES`] bytes, little endian.
    PutUntil = 3,
    /// Only in SSTables: like [`EntryKind::PutUntil`], but the position of the value in a blob file
    /// takes the place of the value. Reads of an engine return the value itself.
    Blob = 5,
}

/// Length of the expiry that precedes the value of an [`EntryKind::PutUntil`].
pub const EXPIRY_BYTES: usize = 8;

/// Wall-clock time in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Millis(pub u64);

impl EntryKind {
    /// Decodes the kind from its byte in the on-disk formats.
    pub fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(EntryKind::Put),
            2 => Some(EntryKind::Delete),
            3 => Some(EntryKind::PutUntil),
            5 => Some(EntryKind::Blob),
            _ => None,
        }
    }

    fn has_expiry(self) -> bool {
        matches!(self, EntryKind::PutUntil | EntryKind::Blob)
    }

    /// Whether a stored value of `len` bytes is valid for this kind.
    pub(crate) fn is_valid_len(self, len: usize) -> bool {
        match self {
            EntryKind::Put => true,
            EntryKind::Delete => len == 0,
            EntryKind::PutUntil => len >= EXPIRY_BYTES,
            EntryKind::Blob => BlobHandle::is_valid_len(len),
        }
    }

    /// The value that a reader sees at `now`; `None` if deleted or expired.
    pub fn visible(self, stored: &[u8], now: Millis) -> Option<&[u8]> {
        self.visible_at(stored, || now)
    }

    /// Like [`EntryKind::visible`], but reads the clock only if the entry can expire.
    pub(crate) fn visible_at(self, stored: &[u8], now: impl FnOnce() -> Millis) -> Option<&[u8]> {
        match self {
            EntryKind::Put => Some(stored),
            EntryKind::Delete => None,
            EntryKind::PutUntil | EntryKind::Blob => {
                let (expiry, value) = stored.split_first_chunk()?;
                (Millis(u64::from_le_bytes(*expiry)) > now()).then_some(value)
            }
        }
    }
}

/// A borrowed entry. Iterators yield entries by key, and those of one key from new to old.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryRef<'a> {
    /// Keys sort bytewise.
    pub key: &'a [u8],
    /// Orders the versions of a key; higher is newer.
    pub seq: Seq,
    /// Determines how `value` is encoded.
    pub kind: EntryKind,
    /// The stored value: empty for a tombstone, preceded by the expiry if there is one.
    pub value: &'a [u8],
}

impl<'a> EntryRef<'a> {
    /// The value that a reader sees at `now`; `None` if deleted or expired.
    pub fn visible(&self, now: Millis) -> Option<&'a [u8]> {
        self.kind.visible(self.value, now)
    }

    /// Like [`EntryRef::visible`], but reads the clock only if the entry can expire.
    pub(crate) fn visible_at(&self, now: impl FnOnce() -> Millis) -> Option<&'a [u8]> {
        self.kind.visible_at(self.value, now)
    }

    /// `None` if the entry does not expire.
    pub(crate) fn expires(&self) -> Option<Millis> {
        let expiry = self.value.first_chunk().filter(|_| self.kind.has_expiry())?;
        Some(Millis(u64::from_le_bytes(*expiry)))
    }

    /// Turns an expired entry into a tombstone.
    pub(crate) fn expired_as_delete(self, now: Millis) -> Self {
        let is_expired = self.kind.has_expiry() && self.visible(now).is_none();
        if is_expired { EntryRef { kind: EntryKind::Delete, value: &[], ..self } } else { self }
    }
}

/// When a write is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum SyncMode {
    /// After the WAL was synced up to it (group commit).
    #[default]
    Durable,
    /// After it was written to the WAL, which is synced within [`crate::Options::sync_interval`]. A
    /// power failure may lose the write, a process crash cannot.
    Buffered,
}

/// Hash of a key in filters, memtables and caches: xxh3 with seed 0, part of the SSTable format.
#[inline(always)]
pub fn key_hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// Hash of a key prefix in filters, part of the SSTable format. Its length is the seed, so that it
/// differs from the hash of a whole key with the same bytes.
pub(crate) fn hash_prefix(prefix: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(prefix, prefix.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_entry_is_a_tombstone() {
        let stored = [&1000u64.to_le_bytes()[..], b"value"].concat();
        let entry = EntryRef { key: b"k", seq: Seq(1), kind: EntryKind::PutUntil, value: &stored };
        assert_eq!(entry.visible(Millis(999)), Some(&b"value"[..]));
        assert_eq!(entry.visible(Millis(1000)), None);
        assert_eq!(entry.expired_as_delete(Millis(999)), entry);
        let expired = entry.expired_as_delete(Millis(1000));
        assert_eq!(expired.kind, EntryKind::Delete);
        assert_eq!(expired.value, b"");
        let put = EntryRef { kind: EntryKind::Put, ..entry };
        assert_eq!(put.expired_as_delete(Millis(u64::MAX)), put);
    }
}
