//! Tracks which keyspaces have had values with an expiry of their own.
//!
//! The engine drops expired objects, so a context may then cover writes that this node no longer
//! has. That does not indicate lost writes (`dots::incarnation`). A time to live is
//! visible in the settings of a keyspace. In other keyspaces, the first expiring write of each core
//! adds a marker to the keyspace of the hints, which the next start finds.

use std::cell::RefCell;
use std::collections::BTreeSet;

use coronet_lsm::WriteBatch;
use coronet_ring::KeyspaceId;

use super::hints::HINTS;

#[derive(Default)]
pub(super) struct ExpiringKeyspaces(RefCell<BTreeSet<KeyspaceId>>);

impl ExpiringKeyspaces {
    pub(super) fn contains(&self, keyspace: KeyspaceId) -> bool {
        self.0.borrow().contains(&keyspace)
    }

    /// Adds a marker to the batch of the first write that expires. The marker takes the partition
    /// of the write's `engine_key`, so it follows that partition when the number of cores changes.
    pub(super) fn record_write(
        &self,
        batch: &mut WriteBatch,
        keyspace: KeyspaceId,
        engine_key: &[u8],
    ) {
        if self.0.borrow_mut().insert(keyspace) {
            batch.in_keyspace(HINTS);
            batch.put(&encode_marker(keyspace, engine_key), &[]);
        }
    }

    /// Records the keyspace if `key`, from the hint keyspace, is a marker; hints have longer keys.
    pub(super) fn load_marker(&self, key: &[u8]) {
        if let Some((_, keyspace)) = key.split_first_chunk::<2>()
            && let Ok(keyspace) = <[u8; 4]>::try_from(keyspace)
        {
            self.0.borrow_mut().insert(KeyspaceId(u32::from_be_bytes(keyspace)));
        }
    }
}

fn encode_marker(keyspace: KeyspaceId, engine_key: &[u8]) -> Vec<u8> {
    let partition = &engine_key[..engine_key.len().min(2)];
    [partition, &keyspace.0.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn marker_has_fixed_bytes() {
        pin_bytes("expiring.keyspace", &HINTS.0.to_le_bytes());
        let keyspaces = ExpiringKeyspaces::default();
        keyspaces
            .load_marker(&pin_bytes("expiring.key", &encode_marker(KeyspaceId(17), b"\0\x02key")));
        assert!(keyspaces.contains(KeyspaceId(17)));
    }
}
