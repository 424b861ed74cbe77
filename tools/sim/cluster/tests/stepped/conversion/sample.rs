//! A frozen data directory of release 57a38a05 on a simulated disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coronet_lsm::env::{Env, OpenMode};
use coronet_lsm::{Engine, Error, Options, ScanOptions};
use coronet_ring::gossip::snapshot::{self, Snapshot};
use coronet_ring::{Hlc, KeyspaceId, ObjectRef, PartitionMap, key_hash};
use coronet_server::data_dir::migrate::{Converted, MigrationError, MigrationOptions, migrate};
use coronet_server::data_dir::{DataDir, DataDirOptions, Identity};
use coronet_server::node::read_stored_cluster;
use coronet_sim::{Sim, SimEnv};
use serde_json::Value;

use coronet_sim_cluster::SimNodeEnv;

pub const DIR: &str = "/data";
pub const PARTITIONS: u16 = 16;
const SAMPLES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../../server/tests/releases/57a38a05");

pub type Files = BTreeMap<PathBuf, Vec<u8>>;
pub type Entries = Vec<(Vec<u8>, Vec<u8>)>;

pub struct Sample {
    pub sim: Sim,
    pub env: SimEnv,
    /// What the old release reported.
    pub report: Vec<Value>,
    pub cluster_replicas: Option<u8>,
    pub free_bytes: u64,
    pub options: Options,
}

impl Sample {
    /// Sets the clock to the newest write of the sample.
    pub fn load(name: &str, seed: u64) -> Self {
        let report_name = name.split('/').next().unwrap();
        let report = std::fs::read_to_string(format!("{SAMPLES}/{report_name}.jsonl")).unwrap();
        let report = report.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let sim = Sim::new(seed);
        let sample = Sample {
            env: sim.node_env("a"),
            sim,
            report,
            cluster_replicas: (report_name == "cluster").then_some(3),
            free_bytes: u64::MAX,
            options: Options::tiny(),
        };
        sample.copy_tree(&Path::new(SAMPLES).join(name), Path::new(DIR));
        sample.sim.block_on(sample.env.sync_dir(Path::new("/"))).unwrap();
        let siblings = sample.report.iter().flat_map(|line| list_siblings(&line["get"]));
        sample.set_clock(siblings.map(|(hlc, _)| hlc.micros()).max().unwrap());
        sample
    }

    fn copy_tree(&self, from: &Path, to: &Path) {
        self.sim.block_on(self.env.create_dir_all(to)).unwrap();
        let mut paths: Vec<_> = from.read_dir().unwrap().map(|e| e.unwrap().path()).collect();
        paths.sort();
        for path in paths {
            let copy = to.join(path.file_name().unwrap());
            match path.is_dir() {
                true => self.copy_tree(&path, &copy),
                false => self.create_file(&copy, std::fs::read(path).unwrap()),
            }
        }
        self.sim.block_on(self.env.sync_dir(to)).unwrap();
    }

    pub fn create_file(&self, path: &Path, bytes: Vec<u8>) {
        self.sim.block_on(self.env.open(path, OpenMode::CreateNew)).unwrap();
        self.env.disk().write_raw(path, bytes).unwrap();
    }

    /// The lines of the report that have this member.
    pub fn list_lines(&self, member: &str) -> impl Iterator<Item = &Value> {
        self.report.iter().filter(move |line| !line[member].is_null())
    }

    pub fn list_keyspace_ids(&self) -> Vec<u32> {
        let ids = self.list_lines("keyspace").map(|line| line["keyspace"]["id"].as_str().unwrap());
        ids.map(|id| u32::from_str_radix(id, 16).unwrap()).collect()
    }

    pub fn set_clock(&self, micros: u64) {
        self.env.set_wall_offset(0);
        self.env.set_wall_offset(micros as i64 - self.env.wall_micros() as i64);
    }

    pub fn read_files(&self) -> Files {
        let disk = self.env.disk();
        disk.files().into_iter().map(|path| (path.clone(), disk.read_raw(&path).unwrap())).collect()
    }

    pub fn start_migration(
        &self,
    ) -> impl Future<Output = Result<Option<Converted>, MigrationError>> + use<> {
        let Sample { cluster_replicas, free_bytes, .. } = *self;
        let env = SimNodeEnv::offline(&self.env);
        let engine = self.options.clone();
        async move {
            let options = MigrationOptions {
                engine: &engine,
                cluster_replicas,
                read_free_bytes: &|| Ok(free_bytes),
                on_progress: &|| (),
            };
            migrate(&env, Path::new(DIR), &options).await
        }
    }

    /// Returns the message; fails if the conversion succeeds or changes a file.
    pub fn expect_refusal(&self) -> String {
        let before = self.read_files();
        let error = self.sim.block_on(self.start_migration()).unwrap_err().to_string();
        assert!(self.read_files() == before, "files have changed: {error}");
        error
    }

    /// Does what the start of a node does, and opens the engines.
    pub fn start(&self) -> Started<'_> {
        let converted = self.sim.block_on(self.start_migration()).unwrap().unwrap();
        let env = SimNodeEnv::offline(&self.env);
        let node = self.env.disk().read_raw(&Path::new(DIR).join("node")).unwrap();
        let Identity { cores, partitions, .. } = Identity::parse(&node).unwrap();
        let options = DataDirOptions { cores, partitions, engine: self.options.clone() };
        self.sim.block_on(async {
            let data = DataDir::open(&env, Path::new(DIR), &options).await.unwrap();
            let mut engines = Vec::new();
            for dir in (0..cores).map(|core| data.core_dir(core)) {
                engines.push(Engine::open(env.clone(), &dir, self.options.clone()).await.unwrap());
            }
            let view = read_stored_cluster(&env, Path::new(DIR)).await.unwrap().view.unwrap();
            let view = snapshot::decode(&view).unwrap();
            let context_secret = match self.cluster_replicas {
                Some(_) => key_hash(b"contexts of sample"),
                None => converted.context_secret,
            };
            Started {
                sample: self,
                identity: data.identity().clone(),
                engines,
                view,
                context_secret,
            }
        })
    }
}

pub struct Started<'a> {
    sample: &'a Sample,
    pub identity: Identity,
    pub engines: Vec<Engine<SimNodeEnv>>,
    pub view: Snapshot,
    context_secret: u64,
}

impl Started<'_> {
    pub fn get(&self, keyspace: &str, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let map = PartitionMap::new(self.identity.partitions, self.identity.cores).unwrap();
        let engine = &self.engines[map.core_of_key(key.as_bytes()).index()];
        let partition = map.partition_of(key.as_bytes()).0.to_be_bytes();
        let tree = engine.keyspace(coronet_lsm::KeyspaceId(KeyspaceId::of(keyspace).0))?;
        self.sample.sim.block_on(tree.get(&[&partition, key.as_bytes()].concat()))
    }

    /// The entries of a keyspace in all engines, ascending.
    pub fn scan(&self, keyspace: u32) -> Entries {
        self.sample.sim.block_on(async {
            let mut entries = Vec::new();
            for engine in &self.engines {
                let tree = engine.keyspace(coronet_lsm::KeyspaceId(keyspace)).unwrap();
                let all = ScanOptions { include_quarantined: true, ..ScanOptions::default() };
                let mut scan = tree.scan(all).await.unwrap();
                while let Some(entry) = scan.next().await.unwrap() {
                    entries.push(entry);
                }
            }
            entries
        })
    }

    /// The sums of each partition of a keyspace.
    pub fn read_sums(&self, keyspace: u32) -> Vec<[u64; 256]> {
        let map = PartitionMap::new(self.identity.partitions, self.identity.cores).unwrap();
        let read = |partition| {
            let engine = &self.engines[map.core_of(coronet_ring::PartitionId(partition)).index()];
            let tree = engine.keyspace(coronet_lsm::KeyspaceId(keyspace)).unwrap();
            tree.sums(partition).map_or([0; 256], |sums| *sums)
        };
        (0..PARTITIONS).map(read).collect()
    }

    /// Whether the node has the siblings and the context, or the error, of a line of the report.
    pub fn has_reported_key(&self, line: &Value) -> bool {
        let (keyspace, key) = (line["in"].as_str().unwrap(), line["key"].as_str().unwrap());
        let bytes = match self.get(keyspace, key) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return line["get"]["context"] == "",
            Err(error) => return matches!(error, Error::Corruption { .. }) && line["exit"] == 8,
        };
        let object = ObjectRef::decode(&bytes).unwrap();
        let mut siblings: Vec<_> = object.values().map(|s| (s.hlc, s.value.to_vec())).collect();
        siblings.sort();
        let mut context = Vec::new();
        let hash = KeyspaceId::of(keyspace).bind_hash(key_hash(key.as_bytes()));
        object.encode_context(hash, self.context_secret, &mut context);
        siblings == list_siblings(&line["get"])
            && line["get"]["context"] == URL_SAFE_NO_PAD.encode(context)
    }

    pub fn check_keys(&self) {
        let lines: Vec<_> = self.sample.list_lines("in").collect();
        assert!(!lines.is_empty());
        for line in &lines {
            assert!(self.has_reported_key(line), "{line}");
        }
        let stored = self.sample.list_keyspace_ids().into_iter().map(|id| self.scan(id).len());
        let exists =
            |line: &&&Value| line["get"]["context"].as_str().is_some_and(|c| !c.is_empty());
        assert_eq!(stored.sum::<usize>(), lines.iter().filter(exists).count(), "number of keys");
    }

    pub fn check_keyspaces(&self) {
        let reported = self.sample.list_lines("keyspace").map(|line| &line["keyspace"]);
        // The default keyspace has version 0 until it is defined.
        let reported: Vec<_> = reported.filter(|keyspace| keyspace["version"] != 0).collect();
        assert_eq!(self.view.delta.keyspaces.len(), reported.len());
        for found in &self.view.delta.keyspaces {
            let old = reported.iter().find(|keyspace| keyspace["name"] == found.name).unwrap();
            let conflicts = match found.conflicts {
                coronet_ring::Conflicts::Siblings => "siblings",
                coronet_ring::Conflicts::LastWriteWins => "lww",
            };
            let mut settings: BTreeMap<_, _> = found.options.iter().cloned().collect();
            settings.insert("conflicts".to_owned(), conflicts.to_owned());
            let quorums = [("n", found.n), ("r", found.r), ("w", found.w)];
            settings.extend(quorums.map(|(name, value)| (name.to_owned(), value.to_string())));
            assert_eq!(serde_json::to_value(settings).unwrap(), old["settings"]);
            assert_eq!(found.version, old["version"]);
        }
    }
}

/// Timestamps and values in the output of `get --json`, ascending.
pub fn list_siblings(get: &Value) -> Vec<(Hlc, Vec<u8>)> {
    let versions = get["versions"].as_array().into_iter().flatten();
    let mut siblings: Vec<_> = versions
        .map(|v| (Hlc(v["hlc"].as_u64().unwrap()), v["value"].as_str().unwrap().into()))
        .collect();
    siblings.sort();
    siblings
}
