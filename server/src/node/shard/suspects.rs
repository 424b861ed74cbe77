//! Suspects: the values of an incomplete partition that a rebuild may drop as ghosts.
//!
//! Age alone does not make a ghost: a late write, an expiring value and a write of a stale node can
//! be older than the stable point without having reached another replica. Ghosts come only from a
//! restored disk, or from below a damaged block.
//!
//! The dots below damaged blocks are recorded beside the markers of `incomplete`, before the
//! quarantine is lifted.

use std::time::Duration;

use coronet_lsm::{Engine, Error, Result, ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_ring::bytes::Reader;
use coronet_ring::{Actor, Dot, KeyspaceId, ObjectRef};

use super::incomplete::{IncompletePartitions, MARKER_KEYSPACE};
use super::keyspaces::OpenKeyspace;
use crate::node::NodeEnv;

/// Which values of a partition are suspects; the value of its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuspectScope {
    Recorded,
    /// Also all others, except the later dots of this actor, which follow the restore.
    Restored(Dot),
    All,
}

impl SuspectScope {
    /// The scope after a further loss.
    pub(super) fn extend(self, next: SuspectScope) -> SuspectScope {
        if self == SuspectScope::All || next == SuspectScope::Recorded { self } else { next }
    }

    /// Whether a dot is a suspect even without a record.
    pub(super) fn contains(self, dot: Dot) -> bool {
        match self {
            SuspectScope::Recorded => false,
            SuspectScope::Restored(last) => dot.actor != last.actor || dot.counter <= last.counter,
            SuspectScope::All => true,
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        match self {
            SuspectScope::Recorded => vec![1],
            SuspectScope::Restored(last) => [vec![2], encode_dots(&[last])].concat(),
            SuspectScope::All => Vec::new(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> SuspectScope {
        match bytes {
            [1] => SuspectScope::Recorded,
            [2, last @ ..] => decode_dots(last).pop().map_or(Self::All, Self::Restored),
            _ => SuspectScope::All,
        }
    }
}

/// The suspects among the values of one key.
pub(super) struct KeySuspects {
    scope: SuspectScope,
    recorded: Vec<Dot>,
}

impl KeySuspects {
    pub(super) async fn load<E: NodeEnv>(
        engine: &Engine<E>,
        scope: SuspectScope,
        keyspace: KeyspaceId,
        engine_key: &[u8],
    ) -> Result<Self> {
        let key = encode_record_key(keyspace, engine_key);
        match engine.keyspace(MARKER_KEYSPACE)?.get(&key).await {
            Ok(record) => Ok(Self { scope, recorded: decode_dots(&record.unwrap_or_default()) }),
            Err(Error::Corruption { .. }) => {
                Ok(Self { scope: SuspectScope::All, recorded: Vec::new() })
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn contains(&self, dot: Dot) -> bool {
        self.scope.contains(dot) || self.recorded.contains(&dot)
    }
}

/// Whether the values of a range that can be read are known to be the newest ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readable {
    Trusted,
    Suspected,
}

/// Durably records what is left of the quarantined keys of a range.
pub(super) async fn record_suspects<E: NodeEnv>(
    env: &E,
    engine: &Engine<E>,
    keyspace: &OpenKeyspace<E>,
    range: ScanRange,
    readable: Readable,
) -> Result<()> {
    let tree = &keyspace.tree;
    let options = ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
    let mut scan = tree.scan(options).await?;
    while let Some((key, left)) = scan.next().await? {
        let trusted = match tree.get(&key).await {
            Ok(Some(newest)) if readable == Readable::Trusted => list_dots(&newest),
            Ok(_) | Err(Error::Corruption { .. }) => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut dots = list_dots(&left);
        dots.retain(|dot| !trusted.contains(dot));
        if !dots.is_empty() {
            let mut batch = start_batch();
            batch.put(&encode_record_key(keyspace.id, &key), &encode_dots(&dots));
            while let Err(error) = engine.write(&batch, SyncMode::Buffered) {
                let Error::Busy { retry_after_ms } = error else { return Err(error) };
                env.sleep(Duration::from_millis(retry_after_ms.max(1).into())).await;
            }
        }
        env.coop().await;
    }
    engine.sync_wal().await.map(drop)
}

/// Deletes the records while no partition is incomplete.
pub(super) async fn delete_suspects<E: NodeEnv>(
    env: &E,
    engine: &Engine<E>,
    incomplete: &IncompletePartitions<E>,
) -> Result<()> {
    let Ok(records) = engine.keyspace(MARKER_KEYSPACE) else { return Ok(()) };
    let mut scan = records.scan(ScanRange::default()).await?;
    while let Some((key, _)) = scan.next().await?
        && incomplete.len() == 0
    {
        let mut batch = start_batch();
        batch.delete(&key);
        drop(engine.write(&batch, SyncMode::Buffered)?);
        env.coop().await;
    }
    Ok(())
}

fn start_batch() -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.in_keyspace(MARKER_KEYSPACE);
    batch.accept_when_full();
    batch
}

fn list_dots(object: &[u8]) -> Vec<Dot> {
    ObjectRef::decode(object).unwrap_or_default().siblings().map(|sibling| sibling.dot).collect()
}

fn encode_record_key(keyspace: KeyspaceId, engine_key: &[u8]) -> Vec<u8> {
    [engine_key, &keyspace.0.to_be_bytes()].concat()
}

fn encode_dots(dots: &[Dot]) -> Vec<u8> {
    dots.iter().flat_map(|dot| [dot.actor.0, dot.counter]).flat_map(u64::to_le_bytes).collect()
}

fn decode_dots(bytes: &[u8]) -> Vec<Dot> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| Some(Dot::new(Actor(reader.u64()?), reader.u64()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn suspects_have_fixed_bytes() {
        let dot = Dot::new(Actor(3), 4);
        pin_bytes("suspect.key", &encode_record_key(KeyspaceId(2), b"\0\x01k"));
        assert_eq!(decode_dots(&pin_bytes("suspect.value", &encode_dots(&[dot]))), [dot]);
        for (name, scope) in [
            ("suspect.scope.recorded", SuspectScope::Recorded),
            ("suspect.scope.restored", SuspectScope::Restored(dot)),
        ] {
            assert_eq!(SuspectScope::decode(&pin_bytes(name, &scope.encode())), scope);
        }
        assert_eq!(SuspectScope::decode(&[]), SuspectScope::All);
    }
}
