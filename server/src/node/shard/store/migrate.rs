//! What a data core stores, converted from release 57a38a05 ([`crate::data_dir::migrate`]).

use std::path::Path;
use std::time::Duration;

use coronet_lsm::migrate::OldEntry;
use coronet_lsm::{Engine, Error, Keyspace, Options, ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_ring::causality::garbage::has_garbage;
use coronet_ring::leaves::{LEAVES, leaf_of, sum_lasting_dots};
use coronet_ring::migrate::convert_object;
use coronet_ring::{Expiry, KeyspaceId, ObjectRef, key_hash};

use super::expiring::ExpiringKeyspaces;
use super::garbage::{CANDIDATES, GarbageIndex, ObjectStamp};
use super::hints::{HINTS, HintLocation, HintStore, HintValue};
use crate::node::NodeEnv;
use crate::node::shard::engine_key::{to_partition, write_engine_key};

/// The whole value of an old hint: its format version.
const OLD_HINT: &[u8] = &[2];
const PARTITION_BYTES: usize = 2;
/// Size of the WAL segments while an engine is indexed; the node replaces them.
const SEGMENT_BYTES: u64 = 1 << 20;
/// A batch of candidates is written once it has this size.
const MAX_BATCH_BYTES: usize = 16 << 10;

/// Appends today's form of an object or a hint. A hint counts as written at `wall_micros`.
pub(crate) fn convert_value(
    entry: OldEntry<'_>,
    wall_micros: u64,
    into: &mut Vec<u8>,
) -> Result<(), String> {
    if entry.keyspace == HINTS {
        let hint = convert_hint(entry, wall_micros).ok_or("stored hint is malformed")?;
        into.extend_from_slice(&hint.encode());
        return Ok(());
    }
    if entry.key.len() < PARTITION_BYTES {
        return Err("key has no partition".to_owned());
    }
    let expiry = entry.expiry.map_or(Expiry::NEVER, |at| Expiry(at.0));
    convert_object(entry.value, expiry, into).map_err(|error| error.to_string())
}

fn convert_hint(entry: OldEntry<'_>, wall_micros: u64) -> Option<HintValue> {
    let (location, rest) = HintLocation::parse(entry.key).filter(|_| entry.value == OLD_HINT)?;
    let (_keyspace, key) = rest.split_first_chunk::<4>()?;
    let mut engine_key = Vec::new();
    write_engine_key(location.partition, key, &mut engine_key);
    Some(HintValue::new(&engine_key, 0, wall_micros))
}

/// Adds to a converted engine what today's writes store beside an object: the sums of
/// anti-entropy, candidates for garbage collection and markers of expiring keyspaces. Call it once;
/// all is durable when it returns. `on_indexed` receives the number of keys of each partition.
pub(crate) async fn index_engine<E: NodeEnv>(
    env: &E,
    dir: &Path,
    options: &Options,
    on_indexed: &mut dyn FnMut(u64),
) -> coronet_lsm::Result<()> {
    let options = Options {
        wal_segment_bytes: options.wal_segment_bytes.min(SEGMENT_BYTES),
        reserve_segments: 0,
        scrub_bytes_per_second: 0,
        ..options.clone()
    };
    let engine = Engine::open(env.clone(), dir, options).await?;
    // No other node has confirmed the clock yet.
    engine.keep_expired_for(std::time::Duration::MAX);
    let indexed = index_keyspaces(env, &engine, on_indexed).await;
    indexed.and(engine.close().await)
}

async fn index_keyspaces<E: NodeEnv>(
    env: &E,
    engine: &Engine<E>,
    on_indexed: &mut dyn FnMut(u64),
) -> coronet_lsm::Result<()> {
    let mut indexer = Indexer {
        env,
        engine,
        garbage: GarbageIndex::open(engine).await?,
        expiring: ExpiringKeyspaces::default(),
        batch: WriteBatch::new(),
    };
    // A standalone node had no keyspace of hints. Without it, the engine would count as lost.
    HintStore::open(engine.clone(), &indexer.expiring).await?;
    for (id, _) in engine.keyspaces().await {
        let tree = engine.keyspace(id)?;
        let mut next = (id != HINTS && id != CANDIDATES).then(Vec::new);
        while let Some(start) = next {
            next = indexer.index_partition(&tree, start, on_indexed).await?;
        }
    }
    Ok(())
}

struct Indexer<'a, E: NodeEnv> {
    env: &'a E,
    engine: &'a Engine<E>,
    garbage: GarbageIndex<E>,
    expiring: ExpiringKeyspaces,
    batch: WriteBatch,
}

impl<E: NodeEnv> Indexer<'_, E> {
    /// Indexes the first partition from `start` on, and returns the first key of the next. Each
    /// partition has its own scan, because a scan retains the files that compaction replaces.
    async fn index_partition(
        &mut self,
        tree: &Keyspace<E>,
        start: Vec<u8>,
        on_indexed: &mut dyn FnMut(u64),
    ) -> coronet_lsm::Result<Option<Vec<u8>>> {
        let range = ScanRange { start, end: None };
        let options = ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
        let mut scan = tree.scan(options).await?;
        let Some(partition) = scan.entry().map(|(key, _)| to_partition(key)) else {
            return Ok(None);
        };
        let mut sums = [0_u64; LEAVES];
        let mut keys = 0;
        while let Some((key, bytes)) = scan.entry().filter(|(k, _)| to_partition(k) == partition) {
            // `convert_value` has validated key and object.
            let object = ObjectRef::decode(bytes).unwrap_or_default();
            let hash = key_hash(&key[PARTITION_BYTES..]);
            let sum = &mut sums[usize::from(leaf_of(hash))];
            *sum = sum.wrapping_add(sum_lasting_dots(hash, &object));
            let keyspace = KeyspaceId(tree.id().0);
            if object.expiry() != Expiry::NEVER {
                self.expiring.record_write(&mut self.batch, keyspace, key);
            }
            if has_garbage(&object) {
                let stamp = ObjectStamp::new(&object);
                self.garbage.record_candidate(&mut self.batch, keyspace, key, stamp);
            }
            if self.batch.bytes() >= MAX_BATCH_BYTES {
                self.write_batch().await?;
            }
            keys += 1;
            scan.advance().await?;
        }
        self.batch.in_keyspace(tree.id());
        for (leaf, sum) in (0..=u8::MAX).zip(sums).filter(|(_, sum)| *sum != 0) {
            self.batch.add(partition.0, leaf, sum);
        }
        self.write_batch().await?;
        on_indexed(keys);
        Ok(scan.entry().map(|(key, _)| key.to_vec()))
    }

    async fn write_batch(&mut self) -> coronet_lsm::Result<()> {
        loop {
            match self.engine.write(&self.batch, SyncMode::Buffered) {
                Err(Error::Busy { retry_after_ms }) => {
                    self.env.sleep(Duration::from_millis(retry_after_ms.into())).await;
                }
                commit => {
                    self.batch.clear();
                    return commit?.await.map(drop);
                }
            }
        }
    }
}
