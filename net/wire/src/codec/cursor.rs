//! LIST cursors: where a listing continues. Opaque to clients, stateless for nodes.
//!
//! Format 1, little endian: version u8, log2 of the number of partitions u8, partition u16, hash of
//! the prefix u64 (bound to the keyspace, see [`KeyspaceId::bind_hash`]), last key (u32 length,
//! bytes; empty at the start of the partition), CRC-32C u32 of all bytes before it. A forged cursor
//! is harmless: it only selects where to start.

use coronet_model::bytes::{Reader, describe_token_version};
use coronet_model::{KeyspaceId, PartitionId, key_hash};
use thiserror::Error;

const VERSION: u8 = 1;

/// Why a cursor does not fit a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum CursorError {
    #[error("cursor is damaged: start the listing again")]
    Damaged,
    #[error("cursor has {}", describe_token_version(*.0, VERSION))]
    Version(u8),
    #[error("cursor belongs to a listing of another prefix or keyspace: start the listing again")]
    OtherPrefix,
    /// The cursor was made for another number of partitions, or its partition is out of range.
    #[error("cursor does not match {0} partitions: start the listing again")]
    Partitions(u32),
}

/// Position in a listing: after `last_key` in `partition`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor<'a> {
    pub partition: PartitionId,
    /// Last key listed in the partition; empty if none was.
    pub last_key: &'a [u8],
}

impl<'a> Cursor<'a> {
    /// Encodes the cursor for a listing of `prefix` in `keyspace`. `partitions` is a power of two.
    pub fn encode(&self, keyspace: KeyspaceId, prefix: &[u8], partitions: u32, into: &mut Vec<u8>) {
        let start = into.len();
        into.extend_from_slice(&[VERSION, partitions.trailing_zeros() as u8]); // at most 32
        into.extend_from_slice(&self.partition.0.to_le_bytes());
        into.extend_from_slice(&keyspace.bind_hash(key_hash(prefix)).to_le_bytes());
        into.extend_from_slice(&(self.last_key.len() as u32).to_le_bytes()); // at most 64 KiB
        into.extend_from_slice(self.last_key);
        let crc = coronet_crc::crc32c(&into[start..]);
        into.extend_from_slice(&crc.to_le_bytes());
    }

    /// Checks that the cursor belongs to a listing of `prefix` in `keyspace` over `partitions`.
    pub fn decode(
        bytes: &'a [u8],
        keyspace: KeyspaceId,
        prefix: &[u8],
        partitions: u32,
    ) -> Result<Self, CursorError> {
        let (payload, crc) = bytes.split_last_chunk::<4>().ok_or(CursorError::Damaged)?;
        if coronet_crc::crc32c(payload) != u32::from_le_bytes(*crc) {
            return Err(CursorError::Damaged);
        }
        let mut reader = Reader::new(payload);
        let version = reader.u8().ok_or(CursorError::Damaged)?;
        if version != VERSION {
            return Err(CursorError::Version(version));
        }
        let bits = reader.u8().ok_or(CursorError::Damaged)?;
        let partition = reader.u16().ok_or(CursorError::Damaged)?;
        let hash = reader.u64().ok_or(CursorError::Damaged)?;
        let len = reader.u32().ok_or(CursorError::Damaged)?;
        let last_key = reader.rest();
        if last_key.len() as u64 != u64::from(len) {
            return Err(CursorError::Damaged);
        }
        if hash != keyspace.bind_hash(key_hash(prefix))
            || !(last_key.is_empty() || last_key.starts_with(prefix))
        {
            return Err(CursorError::OtherPrefix);
        }
        if u32::from(bits) != partitions.trailing_zeros() || u32::from(partition) >= partitions {
            return Err(CursorError::Partitions(partitions));
        }
        Ok(Self { partition: PartitionId(partition), last_key })
    }
}
