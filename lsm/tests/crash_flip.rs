//! Bit rot: after any flipped bit the engine returns correct values or reports damage.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::crash_support;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coronet_lsm::{
    Codec, CompactionPolicy, Engine, KeyspaceId, KeyspaceOptions, Millis, Options, SyncMode,
    WriteBatch,
};
use coronet_sim::{DiskImage, Rng, Sim, SimEnv};

use crash_support::model::{Contents, Model, StoredValue};
use crash_support::workload::make_value;
use crash_support::{DIR, KEYSPACES, create_parent_dirs, scan_keyspaces, to_model_key};

const KEYS: u64 = 24;

/// Keyspace with its own compaction policy, and values with an expiry.
const TIERED: KeyspaceId = KEYSPACES[1];

fn build_options() -> Options {
    let mut compression = Options::tiny().compression;
    compression[1] = Codec::Zstd;
    Options {
        memtable_bytes: 16 << 10,
        wal_segment_bytes: 16 << 10,
        compression,
        ..Options::tiny()
    }
}

/// Writes, overwrites and deletes in two keyspaces, with three flushes and a compaction; the last
/// 11 writes stay in the WAL.
async fn fill_engine(env: &SimEnv, model: &mut Model, is_closed: bool) {
    create_parent_dirs(env).await;
    let engine = Engine::open(env.clone(), Path::new(DIR), build_options()).await.unwrap();
    let tiered = engine.create_keyspace(TIERED, KeyspaceOptions::default()).await.unwrap();
    tiered.set_policy(CompactionPolicy::tiered().level0(2)).await.unwrap();
    for number in 0..3 * KEYS {
        let key = format!("key/{:04}", number * 7 % KEYS).into_bytes();
        let written = (!number.is_multiple_of(9)).then(|| make_value(number, 0, 40));
        let keyspace = if number.is_multiple_of(3) { TIERED } else { KeyspaceId::DEFAULT };
        let expires_at = if keyspace == TIERED { Millis(u64::MAX >> 8) } else { Millis(u64::MAX) };
        let mut batch = WriteBatch::new();
        batch.in_keyspace(keyspace);
        match &written {
            Some(value) if keyspace == TIERED => batch.put_until(&key, value, expires_at),
            Some(value) => batch.put(&key, value),
            None => batch.delete(&key),
        }
        let commit = engine.write(&batch, SyncMode::Durable).unwrap();
        let op =
            (to_model_key(keyspace, &key), written.map(|value| StoredValue { value, expires_at }));
        let at = model.record_write(vec![op], SyncMode::Durable, commit.seq());
        model.record_result(at, commit.await);
        match number {
            20 | 40 | 60 => engine.flush().await.unwrap(),
            41 => engine.compact().await.unwrap(),
            _ => {}
        }
    }
    if is_closed {
        engine.close().await.unwrap();
    }
}

/// Whether a byte within 8 of `at` is not zero.
fn is_near_data(bytes: &[u8], at: usize) -> bool {
    bytes[at.saturating_sub(8)..bytes.len().min(at + 9)].iter().any(|byte| *byte != 0)
}

/// The offsets to flip: all, but in long runs of zeros only one in 97 unless `CORONET_FLIP_ALL` is
/// set.
fn choose_offsets(bytes: &[u8], rng: &mut Rng) -> BTreeSet<u64> {
    let all = std::env::var_os("CORONET_FLIP_ALL").is_some();
    let chosen =
        (0..bytes.len()).filter(|at| all || is_near_data(bytes, *at) || rng.below(97) == 0);
    chosen.map(|at| at as u64).collect()
}

/// Checks that every get returns the correct value or an error; returns whether a get failed.
async fn has_failing_get(engine: &Engine<SimEnv>, expected: &Contents, flip: &str) -> bool {
    let mut is_reported = false;
    for keyspace in [KeyspaceId::DEFAULT, TIERED] {
        let Ok(handle) = engine.keyspace(keyspace) else {
            panic!("{flip}: keyspace {keyspace} is gone")
        };
        for number in 0..KEYS {
            let key = format!("key/{number:04}").into_bytes();
            match handle.get(&key).await {
                Ok(found) => {
                    assert!(
                        found.as_ref() == expected.get(&to_model_key(keyspace, &key)),
                        "{flip}: get"
                    );
                }
                Err(_) => is_reported = true,
            }
        }
    }
    is_reported
}

struct DamagedEngine<'a> {
    sim: &'a Sim,
    env: SimEnv,
    image: DiskImage,
    model: &'a Model,
    expected: Contents,
}

/// Number of flips by their effect.
#[derive(Debug, Default)]
struct FlipCounts {
    not_opened: u64,
    reported: u64,
    torn: u64,
    unharmed: u64,
}

impl FlipCounts {
    fn count_detected(&self) -> u64 {
        self.not_opened + self.reported + self.torn
    }
}

impl DamagedEngine<'_> {
    fn check_flip(&mut self, path: &Path, offset: u64, mask: u8, outcome: &mut FlipCounts) {
        self.env = self.sim.kill(&self.env);
        self.env.disk().restore(&self.image);
        self.env.disk().flip(path, offset, mask).unwrap();
        let flip = format!("{} at {offset} with mask {mask:#x}", path.display());
        let opened = Engine::open(self.env.clone(), Path::new(DIR), build_options());
        let Ok(engine) = self.sim.block_on(opened) else {
            outcome.not_opened += 1;
            return;
        };
        if engine.stats().torn_tails > 0 {
            // A damaged last batch resembles a torn write and is dropped. The rest must still be a
            // prefix of the history.
            outcome.torn += 1;
            if let Ok(found) = self.sim.block_on(scan_keyspaces(&engine)) {
                let prefix = self.model.find_prefix(&found, 0, self.model.len(), Millis(0));
                assert!(prefix.is_some(), "{flip}: torn tail left no prefix of the history");
            }
            return;
        }
        let mut is_reported = false;
        // Compaction must not copy wrong data. To save time, only 1 flip in 16 checks that.
        let is_compacted = self.sim.rng().below(16) == 0;
        for round in 0..=u32::from(is_compacted) {
            match self.sim.block_on(scan_keyspaces(&engine)) {
                Ok(found) => assert!(found == self.expected, "{flip}: scan {round} is wrong"),
                Err(_) => is_reported = true,
            }
            is_reported |= self.sim.block_on(has_failing_get(&engine, &self.expected, &flip));
            if is_compacted {
                self.sim.block_on(compact_keyspaces(&engine));
            }
        }
        outcome.reported += u64::from(is_reported);
        outcome.unharmed += u64::from(!is_reported);
    }
}

/// Ignores errors: damage may stop a compaction.
async fn compact_keyspaces(engine: &Engine<SimEnv>) {
    let _ = engine.flush().await;
    for keyspace in [KeyspaceId::DEFAULT, TIERED] {
        let Ok(handle) = engine.keyspace(keyspace) else { continue };
        let _ = handle.set_policy(Options::tiny_policy("leveled(fanout=4)").level0(1)).await;
        let _ = handle.compact().await;
    }
}

fn flip_all_files(is_closed: bool) -> Vec<(PathBuf, FlipCounts)> {
    let sim = Sim::new(77 + u64::from(is_closed));
    let env = sim.node_env("node");
    let mut rng = sim.rng();
    let mut model = Model::default();
    sim.block_on(fill_engine(&env, &mut model, is_closed));
    sim.run_for(Duration::from_millis(200));
    let env = sim.kill(&env);
    let expected = model.compute_contents(model.len(), Millis(0));
    let mut damaged =
        DamagedEngine { sim: &sim, image: env.disk().image(), env, model: &model, expected };
    let mut outcomes = Vec::new();
    for path in damaged.env.disk().files() {
        damaged.env.disk().restore(&damaged.image);
        let bytes = damaged.env.disk().read_raw(&path).unwrap();
        let mut outcome = FlipCounts::default();
        for offset in choose_offsets(&bytes, &mut rng) {
            damaged.check_flip(&path, offset, 1 << rng.below(8), &mut outcome);
        }
        outcomes.push((path, outcome));
    }
    outcomes
}

#[test]
#[ignore = "simulates many histories"]
fn flipped_byte_never_yields_a_wrong_value() {
    for is_closed in [true, false] {
        let outcomes = flip_all_files(is_closed);
        assert!(outcomes.len() >= 3, "only {} files", outcomes.len());
        let detected: u64 = outcomes.iter().map(|(_, counts)| counts.count_detected()).sum();
        let unharmed: u64 = outcomes.iter().map(|(_, counts)| counts.unharmed).sum();
        assert!(detected > 100 && unharmed > 0, "{outcomes:?}");
        let tables = outcomes.iter().filter(|(path, _)| path.to_string_lossy().ends_with(".sst"));
        for (path, outcome) in tables {
            // A damaged SSTable must not prevent the engine from opening.
            assert_eq!(outcome.not_opened, 0, "{}: {outcome:?}", path.display());
        }
        for kind in [".wal", ".sst", "MANIFEST"] {
            let mut of_kind = outcomes
                .iter()
                .filter(|(path, _)| path.to_string_lossy().contains(kind))
                .map(|(_, counts)| counts.count_detected());
            assert!(of_kind.any(|detected| detected > 50), "{kind}: {outcomes:?}");
        }
    }
}
