//! Histories in which a rebuild, a move, a stale node or a missed extension could lose or revive a
//! write.

use std::path::{Path, PathBuf};
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{
    AdminRequest, ClusterRequest, DeleteBody, GetReply, PutBody, PutReply, Request, StatsReply,
};
use coronet_net::{Op, Quorum, RequestFlags, RequestHeader, Status};
use coronet_ring::gossip::snapshot;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, Expiry, NodeId, PartitionId, PartitionMap, Topology};
use coronet_sim::{DiskImage, Faults, Rng};
use coronet_sim_cluster::Reply;
use coronet_sim_cluster::cluster::Options;
use coronet_sim_cluster::cluster::requests::connect;
use coronet_sim_cluster::cluster::world::{PARTITIONS, World};

/// Long enough to mark a node as stale, to collect a tombstone, or to rebuild a node.
const SETTLE_TIME: Duration = Duration::from_secs(30);
const START_TIME: Duration = Duration::from_secs(3);

type Keys = Vec<Vec<u8>>;

/// All keys are in one partition.
fn build_keys(prefix: &str, count: usize) -> Keys {
    let map = PartitionMap::new(PARTITIONS, 1).unwrap();
    let keys = (0..u32::MAX).map(|n| format!("{prefix}/{n}").into_bytes());
    keys.filter(|key| map.partition_of(key) == PartitionId(0)).take(count).collect()
}

/// Three nodes. Clients write with W = 1.
struct Script {
    world: World,
    rng: Rng,
}

impl Script {
    fn start() -> Script {
        Script::start_with("N=3")
    }

    /// `setting`: part of the description of the cluster.
    fn start_with(setting: &str) -> Script {
        let options = Options {
            nodes: Some(3),
            faults: Some(Vec::new()),
            repair_interval: Some(3),
            stale_after: Some(10),
            ..Options::default()
        };
        let mut worlds = (0..400).step_by(4).map(|seed| World::new(seed, &options));
        let mut world =
            worlds.find(|world| world.build_report().setting.contains(setting)).unwrap();
        for host in 0..3 {
            let env = world.hosts[host].env.clone();
            world.sim.block_on(env.create_dir_all(Path::new("/var"))).unwrap();
            world.sim.block_on(env.sync_dir(Path::new("/"))).unwrap();
            world.start_process(host);
        }
        world.run_for(START_TIME * 3);
        Script { rng: world.rng.fork(), world }
    }

    fn settle(&mut self) {
        self.world.run_for(SETTLE_TIME);
    }

    fn call(&self, host: usize, request: &Request<'_>, header: &RequestHeader) -> Reply {
        let env = self.world.sim.node_env("clients");
        let node = self.world.directory.borrow()[host].clone().unwrap();
        self.world.sim.block_on(async {
            let client = connect(&env, &node).await.unwrap();
            let reply = client.call(request, header, None).await.unwrap();
            client.disconnect();
            reply
        })
    }

    /// Returns the body of the reply.
    fn operate(&self, host: usize, request: &Request<'_>) -> Vec<u8> {
        let reply = self.call(host, request, &RequestHeader::new(request.op(), 0));
        assert_eq!(reply.header.status, Status::Ok, "{}", String::from_utf8_lossy(&reply.body));
        reply.body.clone()
    }

    fn find_node(&self, host: usize) -> NodeId {
        self.world.directory.borrow()[host].as_ref().unwrap().node_id().unwrap()
    }

    fn fetch_topology(&self, host: usize) -> Topology {
        let view = self.operate(host, &Request::Cluster(ClusterRequest::View));
        Topology::decode(&snapshot::decode(&view).unwrap().delta.topology.unwrap()).unwrap()
    }

    /// Returns the context.
    fn write(&self, host: usize, request: &Request<'_>, expiry: Option<Expiry>) -> Vec<u8> {
        let header = RequestHeader { w: Quorum(1), expiry, ..RequestHeader::new(request.op(), 0) };
        let reply = self.call(host, request, &header);
        assert_eq!(reply.header.status, Status::Ok, "{}", String::from_utf8_lossy(&reply.body));
        PutReply::decode(&reply.body).unwrap().context.to_vec()
    }

    fn put(&self, host: usize, key: &[u8], expiry: Option<Expiry>) -> Vec<u8> {
        self.write(host, &Request::Put(PutBody { key, context: &[], value: b"v" }), expiry)
    }

    fn delete(&self, host: usize, key: &[u8], context: &[u8]) {
        self.write(host, &Request::Delete(DeleteBody { key, context }), None);
    }

    fn read(&self, host: usize, key: &[u8], r: Quorum) -> Status {
        let request = Request::Get { key };
        let header = RequestHeader { r, ..RequestHeader::new(request.op(), 0) };
        self.call(host, &request, &header).header.status
    }

    fn read_counter(&self, host: usize, name: &str) -> u64 {
        StatsReply::decode(&self.operate(host, &Request::Stats)).unwrap().get(name).unwrap()
    }

    fn has_value(&self, key: &[u8]) -> bool {
        let status = self.read(0, key, Quorum::ALL);
        assert!(!matches!(status, Status::Error(_)), "{status:?}");
        status == Status::Ok
    }

    fn cut_off(&self, host: usize) {
        for other in (0..3).filter(|other| *other != host) {
            self.world.peer_network.cut(host, other);
            self.world.peer_network.cut(other, host);
        }
    }

    fn heal(&mut self) {
        self.world.peer_network.heal(self.world.normal_conditions);
        self.settle();
    }

    fn while_stopped<T>(&mut self, hosts: &[usize], act: impl FnOnce(&World) -> T) -> T {
        hosts.iter().for_each(|host| self.world.stop_process(*host, true));
        self.world.sim.run_for(START_TIME);
        let result = act(&self.world);
        hosts.iter().for_each(|host| self.world.start_process(*host));
        self.world.run_for(START_TIME);
        result
    }

    fn copy_disk(&mut self, host: usize) -> DiskImage {
        self.world.run_for(START_TIME);
        self.while_stopped(&[host], |world| world.hosts[host].env.disk().image())
    }

    fn restore_disk(&mut self, host: usize, copy: &DiskImage) {
        self.while_stopped(&[host], |world| world.hosts[host].env.disk().restore(copy));
    }

    /// The SSTables with values; those of the indexes are smaller.
    fn list_tables(&self, host: usize) -> Vec<PathBuf> {
        let disk = self.world.hosts[host].env.disk();
        let mut files = disk.files();
        files.retain(|path| disk.read_raw(path).unwrap().len() > 12 << 10);
        files.retain(|path| path.extension().is_some_and(|extension| extension == "sst"));
        files
    }

    /// Writes until host 0 flushes. Returns the keys and the new SSTables.
    fn fill_table(&mut self, prefix: &str) -> (Keys, Vec<PathBuf>) {
        let before = self.list_tables(0);
        let mut keys = Vec::new();
        for key in build_keys(prefix, 300) {
            let value: Vec<_> = (0..2000).map(|_| self.rng.below(256) as u8).collect();
            self.write(0, &Request::Put(PutBody { key: &key, context: &[], value: &value }), None);
            self.world.run_for(Duration::from_millis(20));
            keys.push(key);
            if self.list_tables(0) != before {
                break;
            }
        }
        self.world.run_for(START_TIME);
        (keys, self.list_tables(0).into_iter().filter(|table| !before.contains(table)).collect())
    }

    /// Damages the first block of SSTables of host 0, and lets reads find that.
    fn damage(&mut self, (keys, tables): &(Keys, Vec<PathBuf>)) {
        self.while_stopped(&[0], |world| {
            tables.iter().for_each(|table| world.hosts[0].env.disk().flip(table, 20, 1).unwrap());
        });
        for key in keys {
            self.read(0, key, Quorum(1));
        }
        self.world.run_for(START_TIME);
        assert!(self.read_counter(0, "engine.damaged_blocks") > 0);
    }
}

#[test]
fn only_copy_on_a_stale_node_outlasts_the_collection_of_its_later_writes() {
    let mut script = Script::start();
    script.cut_off(0);
    script.settle();
    let keys = build_keys("key", 80);
    script.put(0, &keys[0], None);
    keys[1..].iter().for_each(|key| script.delete(1, key, &script.put(0, key, None)));
    script.settle();
    assert_eq!(script.read_counter(1, "node.keys_collected"), 79);
    script.heal();
    assert!(script.has_value(&keys[0]));
    assert!(!keys[1..].iter().any(|key| script.has_value(key)));
}

#[test]
fn only_copy_on_a_stale_node_outlasts_damage_of_other_keys() {
    let mut script = Script::start();
    let table = script.fill_table("filler");
    script.cut_off(0);
    script.settle();
    let key = &build_keys("key", 1)[0];
    script.put(0, key, None);
    script.settle();
    script.damage(&table);
    script.heal();
    assert!(script.has_value(key));
    assert!(table.0.iter().all(|key| script.has_value(key)));
}

#[test]
fn only_copy_of_an_expiring_value_outlasts_damage_of_other_keys() {
    let mut script = Script::start();
    let table = script.fill_table("filler");
    let key = &build_keys("key", 1)[0];
    script.cut_off(0);
    script.put(0, key, Some(Expiry(u64::MAX / 2)));
    // The power fails before the coordinator stores hints.
    script.while_stopped(&[0], |_| {});
    script.heal();
    assert_ne!(script.read(1, key, Quorum(1)), Status::Ok);
    script.damage(&table);
    script.settle();
    assert!(script.has_value(key));
}

/// Leaves a deleted and collected value on host 0, below the first block of the returned SSTables.
/// Also returns the keys that were written meanwhile.
fn bury_value(script: &mut Script, key: &[u8]) -> (Keys, Vec<PathBuf>) {
    let context = script.put(0, key, None);
    // Enough data to move the value below level 0.
    let fillers = (0..4).flat_map(|round| script.fill_table(&format!("filler{round}")).0).collect();
    script.delete(0, key, &context);
    script.settle();
    (fillers, script.fill_table("last").1)
}

#[test]
fn value_that_a_damaged_block_uncovers_stays_deleted() {
    let mut script = Script::start();
    let key = &build_keys("a", 1)[0];
    let (_, tables) = bury_value(&mut script, key);
    script.damage(&(vec![key.clone()], tables));
    script.settle();
    assert!(!script.has_value(key));
    assert_eq!(script.read_counter(0, "node.ghosts_dropped"), 1);
}

#[test]
fn uncovered_value_stays_deleted_if_the_other_replicas_have_damage_in_other_keys() {
    let mut script = Script::start();
    let key = &build_keys("a", 1)[0];
    let (fillers, tables) = bury_value(&mut script, key);
    (0..3).for_each(|host| script.cut_off(host));
    script.damage(&(vec![key.clone()], tables));
    for host in [1, 2] {
        let tables = script.list_tables(host);
        script.while_stopped(&[host], |world| {
            let disk = world.hosts[host].env.disk();
            tables.iter().for_each(|table| disk.flip(table, 9 << 10, 1).unwrap());
        });
        fillers.iter().for_each(|filler| _ = script.read(host, filler, Quorum(1)));
    }
    script.world.run_for(START_TIME);
    for host in 0..3 {
        script.operate(host, &Request::Admin(AdminRequest::AcceptLoss));
        script.while_stopped(&[host], |_| {});
        assert!(script.read_counter(host, "node.incomplete_partitions") > 0);
    }
    script.heal();
    assert!(!script.has_value(key));
}

#[test]
fn restored_node_retains_what_it_accepts_until_it_is_stale() {
    check_writes_of_a_restored_node(|_| {});
}

#[test]
fn restored_node_retains_what_it_has_accepted_before_a_restart() {
    check_writes_of_a_restored_node(|script| script.while_stopped(&[0], |_| {}));
}

fn check_writes_of_a_restored_node(before_contact: impl FnOnce(&mut Script)) {
    let mut script = Script::start();
    let context = script.put(0, b"deleted", None);
    let copy = script.copy_disk(0);
    script.delete(0, b"deleted", &context);
    script.settle();
    script.cut_off(0);
    script.restore_disk(0, &copy);
    script.put(0, b"key", None);
    script.delete(1, b"deleted elsewhere", &script.put(0, b"deleted elsewhere", None));
    script.settle();
    script.settle();
    before_contact(&mut script);
    script.heal();
    assert!(script.has_value(b"key"));
    assert!(!script.has_value(b"deleted") && !script.has_value(b"deleted elsewhere"));
}

/// Keys of all partitions, with their contexts.
fn put_scattered_keys(script: &Script) -> Vec<([u8; 1], Vec<u8>)> {
    (0..40).map(|key| ([key], script.put(0, &[key], None))).collect()
}

#[test]
fn deleted_values_stay_away_if_two_replicas_are_restored_at_once() {
    for hosts in [[0, 1], [1, 2]] {
        let mut script = Script::start();
        let keys = put_scattered_keys(&script);
        let copies = hosts.map(|host| (host, script.copy_disk(host)));
        keys[10..].iter().for_each(|(key, context)| script.delete(0, key, context));
        script.settle();
        script.while_stopped(&hosts, |world| {
            copies.iter().for_each(|(host, copy)| world.hosts[*host].env.disk().restore(copy));
        });
        script.settle();
        keys.iter().for_each(|(key, _)| assert_eq!(script.has_value(key), key[0] < 10, "{key:?}"));
    }
}

#[test]
fn returning_node_takes_no_ghost_from_a_restored_replica() {
    let mut script = Script::start();
    let keys = put_scattered_keys(&script);
    script.world.run_for(START_TIME);
    script.cut_off(0);
    script.settle();
    let copy = script.copy_disk(1);
    keys[10..].iter().for_each(|(key, context)| script.delete(2, key, context));
    script.settle();
    // Host 1 cannot drop its ghosts before host 0 has returned.
    script.while_stopped(&[1], |world| {
        world.hosts[1].env.disk().restore(&copy);
        world.peer_network.heal(world.normal_conditions);
        world.peer_network.cut(1, 2);
        world.peer_network.cut(2, 1);
    });
    script.world.run_for(START_TIME);
    script.heal();
    keys.iter().for_each(|(key, _)| assert_eq!(script.has_value(key), key[0] < 10, "{key:?}"));
}

#[test]
fn ghost_beside_a_write_that_the_source_has_missed_is_dropped() {
    let mut script = Script::start();
    let key = b"key";
    let header = RequestHeader { r: Quorum::ALL, ..RequestHeader::new(Op::Get, 0) };
    let absent = script.call(0, &Request::Get { key }, &header);
    let context = script.put(1, key, None);
    let copy = script.copy_disk(0);
    script.delete(1, key, &context);
    script.settle();
    script.cut_off(0);
    script.restore_disk(0, &copy);
    let context = GetReply::decode(&absent.body).unwrap().context();
    script.write(0, &Request::Put(PutBody { key, context, value: b"new" }), None);
    script.heal();
    let reply = script.call(0, &Request::Get { key }, &header);
    assert!(GetReply::decode(&reply.body).unwrap().iter().map(|it| it.value).eq([b"new"]));
}

#[test]
fn node_on_a_recent_checkpoint_answers_no_read_before_it_is_rebuilt() {
    let mut script = Script::start();
    script.settle();
    script.cut_off(2);
    script.operate(0, &Request::Admin(AdminRequest::Checkpoint { name: "recent" }));
    let request = Request::Put(PutBody { key: b"key", context: &[], value: b"v" });
    let header = RequestHeader { w: Quorum(2), ..RequestHeader::new(Op::Put, 0) };
    assert_eq!(script.call(0, &request, &header).header.status, Status::Ok);
    script.while_stopped(&[0], |world| {
        let env = &world.hosts[0].env;
        for (from, to) in [("/var/node", "/var/old"), ("/var/old/checkpoints/recent", "/var/node")]
        {
            world.sim.block_on(env.rename(Path::new(from), Path::new(to))).unwrap();
        }
        world.peer_network.heal(world.normal_conditions);
        for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
            world.peer_network.cut(from, to);
        }
    });
    let status = script.read(2, b"key", Quorum(2));
    assert!(matches!(status, Status::Error(_)), "{status:?}");
    script.heal();
    assert!(script.has_value(b"key"));
}

#[test]
fn write_of_an_old_replica_that_has_forgotten_the_move_reaches_its_successor() {
    let mut script = Script::start_with("N=1");
    let old = script.find_node(0);
    let table = script.fetch_topology(1).table().clone();
    let is_moved = |key: &[u8; 1]| table.preference_list(table.locate_key(key), 1) == [old];
    let key = (0..=u8::MAX).map(|key| [key]).find(is_moved).unwrap();
    let path_contains = Some("cluster".to_owned());
    let faults = Faults { write_error: 1_000_000, path_contains, ..Faults::none() };
    script.world.hosts[0].env.disk().set_faults(faults);

    let mut nodes = table.nodes().to_vec();
    nodes.iter_mut().for_each(|node| node.weight = u32::from(node.id != old));
    let target = table.rebalance(Epoch(table.epoch().0 + 1), nodes).unwrap();
    let mut command = Vec::new();
    Command::Begin { target, lost: [].into(), counts: [].into() }.encode(&mut command);
    script.operate(1, &Request::Cluster(ClusterRequest::Change(&command)));
    script.settle();

    script.cut_off(0);
    script.while_stopped(&[0], |world| world.hosts[0].env.disk().set_faults(Faults::none()));
    script.put(0, &key, None);
    script.heal();
    assert!(script.fetch_topology(1).change().is_none());
    assert!(script.has_value(&key));
}

#[test]
fn write_through_a_replica_that_missed_an_extension_spares_the_value() {
    // The replica has dropped its copy, or retains it for a lasting sibling.
    for has_lasting_sibling in [false, true] {
        let mut script = Script::start();
        let key = &b"key"[..];
        let send = |script: &Script, host, request: Request<'_>, flags, expiry| {
            let header = RequestHeader { flags, expiry, ..RequestHeader::new(request.op(), 0) };
            let reply = script.call(host, &request, &header);
            assert!(!matches!(reply.header.status, Status::Error(_)), "{:?}", reply.header);
            reply.body
        };
        let get = |script: &Script| send(script, 1, Request::Get { key }, RequestFlags::NONE, None);
        let put = |context, value| Request::Put(PutBody { key, context, value });
        let absent = get(&script);
        let absent = GetReply::decode(&absent).unwrap().context();
        if has_lasting_sibling {
            send(&script, 0, put(absent, b"lasting"), RequestFlags::NONE, None);
        }
        let soon = Expiry(script.world.hosts[0].env.wall_micros() / 1000 + 5000);
        send(&script, 0, put(absent, b"extended"), RequestFlags::NONE, Some(soon));
        let found = get(&script);
        let found = GetReply::decode(&found).unwrap().context();
        script.cut_off(0);
        script.world.run_for(START_TIME);
        send(&script, 2, put(found, b""), RequestFlags::TOUCH, Some(Expiry::NEVER));
        script.world.run_for(START_TIME);
        // The hint for host 0 is on host 2.
        script.world.stop_process(2, true);
        script.world.peer_network.heal(script.world.normal_conditions);
        script.world.run_for(START_TIME);
        send(&script, 0, put(absent, b"concurrent"), RequestFlags::NONE, None);
        let found = get(&script);
        let found = GetReply::decode(&found).unwrap();
        assert!(found.iter().any(|sibling| sibling.value == b"extended"), "{has_lasting_sibling}");
        assert_eq!(found.len(), 2 + usize::from(has_lasting_sibling));
    }
}
