//! The most common write, which needs no batch.

use super::{HAS_KEYSPACE, KIND_ADDITION, WriteBatch};
use crate::sums::Addition;
use crate::{EXPIRY_BYTES, EntryKind, KeyspaceId, Millis};

/// Group u16, slot u8, delta u64.
const ADDITION_BYTES: usize = 11;

/// One value and its changes of the sums, for [`Keyspace::put_summed`](crate::Keyspace::put_summed).
#[derive(Debug, Clone, Copy)]
pub struct SummedPut<'a> {
    /// See [`WriteBatch::put`].
    pub key: &'a [u8],
    /// See [`WriteBatch::put`].
    pub value: &'a [u8],
    /// See [`WriteBatch::put_until`].
    pub expires_at: Option<Millis>,
    /// The arguments of [`WriteBatch::add`]. A delta of 0 takes no record.
    pub additions: &'a [(u16, u8, u64)],
}

impl SummedPut<'_> {
    /// Adds the same records to the selected keyspace of a batch.
    pub fn add_to(&self, batch: &mut WriteBatch) {
        self.list_additions().for_each(|it| batch.add(it.group, it.slot, it.delta));
        match self.expires_at {
            Some(at) => batch.put_until(self.key, self.value, at),
            None => batch.put(self.key, self.value),
        }
    }

    #[inline]
    pub(crate) fn list_additions(&self) -> impl Iterator<Item = Addition> {
        let all =
            self.additions.iter().map(|&(group, slot, delta)| Addition { group, slot, delta });
        all.filter(|addition| addition.delta != 0)
    }

    #[inline]
    pub(crate) fn kind(&self) -> EntryKind {
        if self.expires_at.is_some() { EntryKind::PutUntil } else { EntryKind::Put }
    }

    /// Bytes of expiry and value, with which the records end.
    #[inline]
    pub(crate) fn stored_len(&self) -> usize {
        self.expires_at.map_or(0, |_| EXPIRY_BYTES) + self.value.len()
    }

    /// The number of records, and their bytes.
    #[inline]
    pub(crate) fn measure(&self, keyspace: KeyspaceId) -> (usize, usize) {
        let id =
            if keyspace == KeyspaceId::DEFAULT { 0 } else { measure_varint(keyspace.0 as usize) };
        let additions = self.list_additions().count();
        let [key, value] = [self.key.len(), self.stored_len()];
        let pair = measure_varint(key) + measure_varint(value) + key + value;
        (additions + 1, (additions + 1) * (1 + id) + additions * ADDITION_BYTES + pair)
    }

    /// Writes what [`Self::add_to`] would. `into` has the [measured](Self::measure) length.
    #[inline]
    pub(crate) fn encode(&self, keyspace: KeyspaceId, into: &mut [u8]) {
        let mut rest = Unwritten(into);
        for Addition { group, slot, delta } in self.list_additions() {
            rest.put_kind(KIND_ADDITION, keyspace);
            let mut bytes = [slot; ADDITION_BYTES];
            bytes[..2].copy_from_slice(&group.to_le_bytes());
            bytes[3..].copy_from_slice(&delta.to_le_bytes());
            rest.put(&bytes);
        }
        rest.put_kind(self.kind() as u8, keyspace);
        rest.put_varint(self.key.len());
        rest.put_varint(self.stored_len());
        rest.put(self.key);
        if let Some(at) = self.expires_at {
            rest.put(&at.0.to_le_bytes());
        }
        rest.0.copy_from_slice(self.value);
    }
}

#[inline]
fn measure_varint(value: usize) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

struct Unwritten<'a>(&'a mut [u8]);

impl Unwritten<'_> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        let (front, rest) = std::mem::take(&mut self.0).split_at_mut(bytes.len());
        front.copy_from_slice(bytes);
        self.0 = rest;
    }

    #[inline]
    fn put_varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.put(&[value as u8 | 0x80]);
            value >>= 7;
        }
        self.put(&[value as u8]);
    }

    #[inline(always)]
    fn put_kind(&mut self, kind: u8, keyspace: KeyspaceId) {
        if keyspace == KeyspaceId::DEFAULT {
            return self.put(&[kind]);
        }
        self.put(&[kind | HAS_KEYSPACE]);
        self.put_varint(keyspace.0 as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_equal_those_of_a_batch() {
        for keyspace in [0, 1, 128, u32::MAX].map(KeyspaceId) {
            for (at, len) in [0, 1, 119, 120, 127, 128, 16_383, 16_384].into_iter().enumerate() {
                for expires_at in [None, Some(Millis(77))] {
                    let additions = &[(700, 3, u64::MAX), (1, 2, 0), (3, 4, 5)][..at % 4];
                    let (key, value) = (&vec![1; len], &vec![2; len]);
                    let put = SummedPut { key, value, expires_at, additions };
                    let mut batch = WriteBatch::new();
                    put.add_to(batch.in_keyspace(keyspace));
                    assert_eq!(put.measure(keyspace), (batch.len(), batch.bytes()));
                    let mut encoded = vec![9; batch.bytes()];
                    put.encode(keyspace, &mut encoded);
                    assert_eq!(encoded, batch.encoded());
                }
            }
        }
    }
}
