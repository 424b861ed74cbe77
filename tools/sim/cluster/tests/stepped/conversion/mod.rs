//! Converts the frozen data directories of release 57a38a05: content, crashes and damage.

mod sample;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_ring::leaves::{compute_contribution, leaf_of};
use coronet_ring::{Expiry, KeyspaceId, ObjectRef, Topology, key_hash};
use coronet_server::data_dir::{DataDir, DataDirOptions, Identity};
use coronet_sim::Faults;
use coronet_sim_cluster::SimNodeEnv;
use sample::{DIR, Entries, PARTITIONS, Sample, Started, list_siblings};

const HINTS: u32 = 1;
const CANDIDATES: u32 = 3;
const MEMBERS: [&str; 3] = ["cluster/member-1", "cluster/member-2", "cluster/member-3"];

fn to_path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

fn check_sums(sample: &Sample, node: &Started<'_>) {
    for keyspace in sample.list_keyspace_ids() {
        let mut sums = vec![[0_u64; 256]; PARTITIONS.into()];
        for (key, object) in node.scan(keyspace) {
            let hash = key_hash(&key[2..]);
            let sum = &mut sums[usize::from(key[1])][usize::from(leaf_of(hash))];
            *sum = sum.wrapping_add(compute_contribution(hash, Some(&object)));
        }
        assert!(node.read_sums(keyspace) == sums, "sums of keyspace {keyspace:08x}");
    }
}

#[test]
fn standalone_directories_have_the_keys_and_contexts_that_the_old_release_reported() {
    for name in ["node", "checkpoint", "quarantined"] {
        // The smaller memtable ends a run of level 0 after each WAL segment.
        for memtable_bytes in [100, 32 << 10] {
            let mut sample = Sample::load(name, 1);
            sample.options.memtable_bytes = memtable_bytes;
            let old = Identity::parse(&sample.read_files()[&to_path("node")]).unwrap();
            let node = sample.start();
            node.check_keys();
            node.check_keyspaces();
            check_sums(&sample, &node);
            assert!(node.view.cluster.is_standalone());
            assert_eq!((node.identity.node_id, node.identity.cores), (old.node_id, old.cores));
            assert_ne!(node.identity.incarnation, old.incarnation);
            let top = sample.sim.block_on(sample.env.list(Path::new(DIR))).unwrap();
            assert_eq!(top, ["cluster", "converted", "gen-000003", "node"].map(to_path));
        }
    }
}

#[test]
fn deleted_keys_become_candidates_for_collection() {
    let sample = Sample::load("node", 1);
    let candidates = sample.start().scan(CANDIDATES);
    // Partition, cycle and keyspace precede the user key.
    let mut keys: Vec<_> = candidates.iter().map(|(key, _)| &key[14..]).collect();
    keys.sort();
    assert_eq!(keys, [&b"sst/deleted"[..], b"sst/deleted-later"]);
}

#[test]
fn values_expire_and_age_out_at_their_old_time() {
    let sample = Sample::load("node", 1);
    let find_write = |keyspace: &str| {
        let line = sample.list_lines("in").find(|line| line["in"] == keyspace).unwrap();
        list_siblings(&line["get"])[0].0
    };
    // Half of the shortest lifetime has passed when the node is converted.
    sample.set_clock(find_write("brief").micros() + 1_800_000_000);
    let node = sample.start();
    let object = node.get("brief", "wal/soon").unwrap().unwrap();
    let expiry = Expiry::after(find_write("brief"), Some(Duration::from_hours(1)));
    assert!(ObjectRef::decode(&object).unwrap().siblings().map(|s| s.expiry).eq([expiry]));
    for (keyspace, key, hours) in [("brief", "wal/soon", 1), ("aged", "sst/old", 24)] {
        let end = find_write(keyspace).micros() + hours * 3_600_000_000;
        sample.sim.run_for(Duration::from_micros(end - sample.env.wall_micros() - 60_000_000));
        assert!(node.get(keyspace, key).unwrap().is_some(), "{keyspace}");
        sample.sim.run_for(Duration::from_mins(5));
        assert_eq!(node.get(keyspace, key).unwrap(), None, "{keyspace}");
    }
}

#[test]
fn quarantined_keys_fail_until_their_loss_is_accepted() {
    let sample = Sample::load("quarantined", 1);
    let old_files = sample.read_files();
    let node = sample.start();
    let lost: Vec<_> =
        sample.list_lines("exit").map(|line| line["key"].as_str().unwrap()).collect();
    assert!(!lost.is_empty());
    assert!(lost.iter().all(|key| node.get("default", key).is_err()));
    let kept = sample.read_files()[&to_path("gen-000003/core-000/000003.sst.damaged")].clone();
    assert!(kept == old_files[&to_path("gen-000002/core-000/000003.sst")]);
    sample.sim.block_on(node.engines[0].accept_loss()).unwrap();
    assert!(lost.iter().all(|key| node.get("default", key).unwrap().is_none()));
}

#[test]
fn members_retain_placement_objects_and_hints() {
    let samples = MEMBERS.map(|name| Sample::load(name, 1));
    let nodes = samples.each_ref().map(Sample::start);
    for (sample, node) in samples.iter().zip(&nodes) {
        node.check_keyspaces();
        check_sums(sample, node);
        assert_eq!(node.view.delta.topology, nodes[0].view.delta.topology);
        let topology = Topology::decode(node.view.delta.topology.as_ref().unwrap()).unwrap();
        assert_eq!(sample.list_lines("placed").count(), 7);
        for line in sample.list_lines("placed") {
            let key = line["placed"]["key"]["value"].as_str().unwrap().as_bytes();
            let replicas = line["placed"]["replicas"].as_array().unwrap();
            let placed = topology.table().preference_list(topology.table().locate_key(key), 3);
            assert_eq!(placed.len(), replicas.len());
            for (id, old) in placed.iter().zip(replicas) {
                let member = node.view.delta.members.iter().find(|m| m.id == *id).unwrap();
                assert_eq!(old["id"], id.to_string());
                assert_eq!(old["address"], member.client_address);
                assert_eq!(old["rack"], member.rack);
            }
        }
    }
    for line in samples[0].list_lines("in") {
        let copies = nodes.iter().filter(|node| node.has_reported_key(line)).count();
        let expected = match (line["in"].as_str().unwrap(), line["key"].as_str().unwrap()) {
            ("lonely", _) => 1,
            (_, "siblings" | "deleted") => 3,
            _ => 2,
        };
        assert_eq!(copies, expected, "{line}");
    }
    let mut hinted = Vec::new();
    for node in &nodes {
        for (key, value) in node.scan(HINTS) {
            assert_eq!(key[2..18], nodes[2].identity.node_id.0.to_be_bytes());
            assert_eq!(value[..5], [3, key.len() as u8 + 9, 0, 0, 0]);
            assert_eq!(value.len(), 9);
            hinted.push(KeyspaceId(u32::from_be_bytes(key[18..22].try_into().unwrap())));
        }
    }
    hinted.sort();
    hinted.dedup();
    assert_eq!(hinted, [KeyspaceId::DEFAULT, KeyspaceId::of("lonely")]);
}

/// All that the engines hold, without the times of hints.
fn read_content(sample: &Sample, node: &Started<'_>) -> Vec<Entries> {
    let mut hints = node.scan(HINTS);
    hints.iter_mut().for_each(|(_, value)| value.truncate(5));
    let keyspaces = sample.list_keyspace_ids().into_iter().chain([CANDIDATES]);
    keyspaces.map(|id| node.scan(id)).chain([hints]).collect()
}

/// The start and the completion of a disk operation are events of their own, so a crash after each
/// event hits each operation. Returns the number of crashes.
fn crash_at_each_event(name: &str) -> u64 {
    let intact = Sample::load(name, 1);
    let old_files = intact.read_files();
    let expected = intact.start();
    let content = read_content(&intact, &expected);
    for events in 0.. {
        let mut sample = Sample::load(name, 1);
        let is_done = Rc::new(Cell::new(false));
        let (migration, done) = (sample.start_migration(), Rc::clone(&is_done));
        sample.env.spawn(TaskClass::Foreground, async move { done.set(migration.await.is_ok()) });
        assert_eq!(sample.sim.run_events(events), events, "the conversion has failed");
        sample.env = sample.sim.crash(&sample.env);

        let files = sample.read_files();
        if !files.contains_key(&to_path("converted")) {
            let is_intact = |(path, bytes)| files.get(path) == Some(bytes);
            assert!(old_files.iter().all(is_intact), "old files after {events} events");
        }
        let node = sample.start();
        assert!(read_content(&sample, &node) == content, "content after {events} events");
        assert_eq!(node.view, expected.view, "after {events} events");
        check_sums(&sample, &node);
        if sample.cluster_replicas.is_none() {
            node.check_keys();
        }
        let top = sample.sim.block_on(sample.env.list(Path::new(DIR))).unwrap();
        assert_eq!(top.len(), 4, "after {events} events: {top:?}");
        if is_done.get() {
            return events;
        }
    }
    unreachable!("the loop has no end")
}

#[test]
#[ignore = "simulates many histories"]
fn crash_at_each_disk_operation_of_a_standalone_node_loses_nothing() {
    assert!(crash_at_each_event("node") > 200);
}

#[test]
fn crash_at_each_disk_operation_of_a_member_loses_nothing() {
    assert!(crash_at_each_event(MEMBERS[0]) > 100);
}

#[test]
fn damaged_file_stops_the_conversion_and_changes_nothing() {
    for (name, file, offset) in [
        ("node", "node", 42),
        ("node", "keyspaces", 20),
        ("node", "gen-000002/core-001/000001.sst", 30),
        ("node", "gen-000002/core-001/000001.sst", 4096 + 40),
        ("node", "gen-000002/core-001/000001.log", 20),
        ("node", "gen-000002/core-001/000001.log", 8),
        ("node", "gen-000002/core-001/000001.log", 4096 + 70),
        (MEMBERS[0], "cluster", 100),
        (MEMBERS[0], "gen-000001/core-000/MANIFEST-000001", 8),
        (MEMBERS[0], "gen-000001/core-000/MANIFEST-000001", 2 * 4096 + 33),
    ] {
        let sample = Sample::load(name, 1);
        sample.env.disk().flip(&to_path(file), offset, 1).unwrap();
        let error = sample.expect_refusal();
        assert!(error.contains(file) && error.contains("restore"), "{file} at {offset}: {error}");
        sample.env.disk().flip(&to_path(file), offset, 1).unwrap();
        sample.start().check_keyspaces();
    }
}

#[test]
fn missing_file_stops_the_conversion_and_changes_nothing() {
    for file in ["000002.sst", "MANIFEST-000002"] {
        let sample = Sample::load("node", 1);
        let path = to_path("gen-000002/core-001").join(file);
        sample.sim.block_on(sample.env.remove(&path)).unwrap();
        let error = sample.expect_refusal();
        assert!(error.contains("gen-000002/core-001") && error.contains("restore"), "{error}");
    }
}

#[test]
fn gap_in_the_wal_stops_the_conversion() {
    let sample = Sample::load("node", 1);
    let mut header = sample.read_files()[&to_path("gen-000002/core-001/000001.log")].clone();
    header.truncate(4096);
    // The generation, and the checksum that covers it.
    header[24] += 2;
    let checksum = crc32c::crc32c(&header[16..]);
    header[12..16].copy_from_slice(&checksum.to_le_bytes());
    sample.create_file(&to_path("gen-000002/core-001/000003.log"), header);
    let error = sample.expect_refusal();
    assert!(error.contains("000003.log") && error.contains(" is missing, found "), "{error}");
}

#[test]
fn torn_end_of_the_wal_is_dropped() {
    let sample = Sample::load("node", 1);
    let path = to_path("gen-000002/core-001/000001.log");
    let mut bytes = sample.read_files()[&path].clone();
    // The header of a batch, without its records.
    bytes.extend_from_within(bytes.len() - 4096..bytes.len() - 4096 + 64);
    bytes.resize(1 << 20, 0);
    sample.env.disk().write_raw(&path, bytes).unwrap();
    sample.create_file(&to_path("gen-000002/core-001/000002.log"), vec![0; 1 << 20]);
    sample.start().check_keys();
}

#[test]
fn lack_of_space_stops_the_conversion_and_changes_nothing() {
    let mut sample = Sample::load("node", 1);
    sample.free_bytes = 1 << 20;
    let error = sample.expect_refusal();
    assert!(error.contains("needs 65 MiB of free space, there are 1 MiB"), "{error}");
    // Another process fills the disk after the check.
    sample.free_bytes = u64::MAX;
    let capacity = Some(sample.env.disk().used() + (20 << 10));
    sample.env.disk().set_faults(Faults { capacity, ..Faults::none() });
    assert!(sample.expect_refusal().contains("free space"));
    sample.env.disk().set_faults(Faults::none());
    sample.start().check_keys();
}

#[test]
fn member_without_a_placement_needs_the_view_of_another_member() {
    let converted = Sample::load(MEMBERS[1], 1);
    let old_view = converted.read_files()[&to_path("cluster")].clone();
    let topology = converted.start().view.delta.topology;
    for view in [old_view, converted.read_files()[&to_path("cluster")].clone()] {
        let sample = Sample::load(MEMBERS[0], 1);
        sample.sim.block_on(sample.env.remove(&to_path("cluster"))).unwrap();
        assert!(sample.expect_refusal().contains("copy the file `cluster`"));
        sample.create_file(&to_path("cluster"), view);
        assert_eq!(sample.start().view.delta.topology, topology);
    }
}

#[test]
fn member_that_stopped_before_it_stored_the_placement_is_refused() {
    let mut view = Sample::load(MEMBERS[0], 1).start().view.clone();
    view.delta.topology = None;
    let content = coronet_ring::migrate::encode_view(view);
    let header = [content.len() as u32, crc32c::crc32c(&content)].map(u32::to_le_bytes);
    let mut file = [b"CORONETC", header.as_flattened(), &content].concat();
    file.resize(4096, 0);
    let sample = Sample::load(MEMBERS[0], 1);
    sample.env.disk().write_raw(&to_path("cluster"), file).unwrap();
    assert!(sample.expect_refusal().contains("copy the file `cluster`"));
}

#[test]
fn member_becomes_standalone_only_if_its_view_is_renamed() {
    let mut sample = Sample::load(MEMBERS[0], 1);
    sample.cluster_replicas = None;
    assert!(sample.expect_refusal().contains("rename the file `cluster` to `cluster.abandoned`"));
    let (view, abandoned) = (to_path("cluster"), to_path("cluster.abandoned"));
    sample.sim.block_on(sample.env.rename(&view, &abandoned)).unwrap();
    sample.start().check_keyspaces();
    assert!(!sample.read_files().contains_key(&abandoned));
}

#[test]
fn unconverted_directory_is_reported_as_older() {
    let sample = Sample::load("node", 1);
    let options = DataDirOptions { cores: 2, partitions: 16, engine: sample.options.clone() };
    let env = SimNodeEnv::offline(&sample.env);
    let error = sample.sim.block_on(DataDir::open(&env, Path::new(DIR), &options));
    let error = error.unwrap_err().to_string();
    assert!(error.contains("version 1, this release reads version 3; an older release"), "{error}");
}
