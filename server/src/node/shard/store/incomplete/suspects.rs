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
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::{Actor, Dot, Hlc, KeyspaceId, ObjectRef, SiblingRef};

use super::{IncompletePartitions, MARKER_KEYSPACE};
use crate::node::NodeEnv;
use crate::node::shard::store::keyspaces::OpenKeyspace;
use crate::node::shard::store::successors::SuccessorRange;

/// Which values of a partition are suspects; the start of its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node::shard) enum SuspectScope {
    Recorded,
    /// Also all others that may precede the restore.
    Restored {
        /// The later dots of this actor follow the restore.
        last: Dot,
        /// All dots of these actors follow the restore.
        successors: Option<SuccessorRange>,
        /// For a stale node, the stable point of its mark: its return drops the newer ghosts.
        marked_at: Option<Hlc>,
    },
    All,
}

impl SuspectScope {
    /// The scope after a further loss.
    pub(super) fn extend(self, next: SuspectScope) -> SuspectScope {
        if self == SuspectScope::All || next == SuspectScope::Recorded { self } else { next }
    }

    /// Whether a value is a suspect even without a record.
    pub fn contains(self, value: &SiblingRef<'_>) -> bool {
        match self {
            SuspectScope::Recorded => false,
            SuspectScope::Restored { last, successors, .. } => {
                (value.dot.actor != last.actor || value.dot.counter <= last.counter)
                    && successors.is_none_or(|range| !range.contains(value.dot.actor))
            }
            SuspectScope::All => true,
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        match self {
            SuspectScope::Recorded => vec![1],
            SuspectScope::Restored { last, successors, marked_at } => {
                let marked_at = marked_at.iter().flat_map(|at| at.0.to_le_bytes()).collect();
                let kind = if successors.is_some() { 3 } else { 2 };
                let successors =
                    successors.iter().flat_map(|it| it.first.0.to_le_bytes()).collect();
                [vec![kind], encode_dots(&[last]), successors, marked_at].concat()
            }
            SuspectScope::All => Vec::new(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> SuspectScope {
        match bytes {
            [1, ..] => SuspectScope::Recorded,
            [kind @ (2 | 3), rest @ ..] => {
                let mut reader = Reader::new(rest);
                let Some(last) = read_dot(&mut reader) else { return SuspectScope::All };
                let first = if *kind == 3 { reader.u64().map(Actor) } else { None };
                let successors = first.map(|first| SuccessorRange { first });
                SuspectScope::Restored { last, successors, marked_at: reader.u64().map(Hlc) }
            }
            _ => SuspectScope::All,
        }
    }
}

/// The suspects among the values of one key.
pub(in crate::node::shard) struct KeySuspects {
    scope: SuspectScope,
    recorded: Vec<Dot>,
}

impl KeySuspects {
    pub(in crate::node::shard::store) async fn load<E: NodeEnv>(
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

    /// Whether a value is a ghost if a complete replica has no trace of it.
    pub fn can_be_ghost(&self, value: &SiblingRef<'_>, collected: &CollectedDots) -> bool {
        match self.scope {
            _ if self.recorded.contains(&value.dot) => collected.covers(value),
            scope @ SuspectScope::Restored { marked_at: Some(mark), .. } => {
                scope.contains(value) && collected.clone().before_mark(mark).covers(value)
            }
            scope => scope.contains(value) && collected.covers(value),
        }
    }
}

/// Durably records what is left of the quarantined keys of a range.
pub(in crate::node::shard::store) async fn record_suspects<E: NodeEnv>(
    env: &E,
    engine: &Engine<E>,
    keyspace: &OpenKeyspace<E>,
    range: ScanRange,
) -> Result<()> {
    let tree = &keyspace.tree;
    let options = ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
    let mut scan = tree.scan(options).await?;
    while let Some((key, left)) = scan.next().await? {
        let trusted = match tree.get(&key).await {
            Ok(Some(newest)) => list_dots(&newest),
            Ok(None) | Err(Error::Corruption { .. }) => Vec::new(),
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
pub(in crate::node::shard::store) async fn delete_suspects<E: NodeEnv>(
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
    std::iter::from_fn(|| read_dot(&mut reader)).collect()
}

fn read_dot(reader: &mut Reader<'_>) -> Option<Dot> {
    Some(Dot::new(Actor(reader.u64()?), reader.u64()?))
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
        let restored =
            |successors, marked_at| SuspectScope::Restored { last: dot, successors, marked_at };
        let successors = SuccessorRange { first: Actor(6) };
        for (name, scope) in [
            ("suspect.scope.recorded", SuspectScope::Recorded),
            ("suspect.scope.restored", restored(None, None)),
            ("suspect.scope.stale", restored(None, Some(Hlc(5)))),
            ("suspect.scope.successors", restored(Some(successors), Some(Hlc(5)))),
        ] {
            assert_eq!(SuspectScope::decode(&pin_bytes(name, &scope.encode())), scope);
        }
        assert_eq!(SuspectScope::decode(&[]), SuspectScope::All);
    }
}
