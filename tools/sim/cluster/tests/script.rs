//! Three simulated nodes that a test takes through a history, step by step.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{
    ClusterRequest, DeleteBody, GetReply, KeyspaceAction, KeyspaceRequest, PutReply, Request,
    Settings, StatsReply,
};
use coronet_net::{Op, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::gossip::snapshot;
use coronet_ring::topology::Command;
use coronet_ring::{Expiry, NodeId, PartitionId, PartitionMap, Token, Topology};
use coronet_sim::{DiskImage, Rng, SimEnv};
use coronet_sim_cluster::cluster::Options;
use coronet_sim_cluster::cluster::requests::{call_redis, connect};
use coronet_sim_cluster::cluster::world::{Host, PARTITIONS, World};
use coronet_sim_cluster::peer_network::NetworkConditions;
use coronet_sim_cluster::{Client, NodeTransport, Reply};
use futures_util::future::{join, join_all};

use crate::support::{assert_holds_only_without, build_put};

/// Long enough to mark a node as stale, to collect a tombstone, or to rebuild a node.
const SETTLE_TIME: Duration = Duration::from_secs(30);
pub const START_TIME: Duration = Duration::from_secs(3);

pub type Keys = Vec<Vec<u8>>;

/// All keys are in one partition.
pub fn build_keys(prefix: &str, count: usize) -> Keys {
    let map = PartitionMap::new(PARTITIONS, 1).unwrap();
    let keys = (0..u32::MAX).map(|n| format!("{prefix}/{n}").into_bytes());
    keys.filter(|key| map.partition_of(key) == PartitionId(0)).take(count).collect()
}

/// The history must end well, but not with the bug.
pub fn check_trap(bug: Bug, ends_well: impl Fn(&mut Script) -> bool) {
    assert_holds_only_without(bug, |bug| ends_well(&mut Script::start_with_bug("N=3", 3600, bug)));
}

/// Cuts both directions.
pub fn cut_link(world: &World, one: usize, other: usize) {
    world.peer_network.cut(one, other);
    world.peer_network.cut(other, one);
}

/// Three nodes. Clients write with W = 1.
pub struct Script {
    pub world: World,
    rng: Rng,
}

impl Script {
    pub fn start() -> Script {
        Script::start_with("N=3")
    }

    /// `setting`: part of the description of the cluster.
    pub fn start_with(setting: &str) -> Script {
        Script::start_world(setting, 10)
    }

    pub fn start_without_stale_nodes() -> Script {
        Script::start_world("N=3", 3600)
    }

    /// `stale_after`: in seconds.
    pub fn start_world(setting: &str, stale_after: u64) -> Script {
        Script::start_with_bug(setting, stale_after, None)
    }

    pub fn start_with_bug(setting: &str, stale_after: u64, bug: Option<Bug>) -> Script {
        Script::start_prepared(setting, stale_after, bug, |_| {})
    }

    pub fn start_configured(bug: Option<Bug>, configure: impl Fn(&mut Host)) -> Script {
        Script::start_prepared("N=3", 3600, bug, |world| world.hosts.iter_mut().for_each(configure))
    }

    pub fn start_without_repair(bug: Option<Bug>) -> Script {
        Script::start_configured(bug, |host| host.settings_mut().repair_rate = 0)
    }

    /// The default keyspace serves each side of a partition.
    pub fn start_with_available_quorums() -> Script {
        let mut script = Script::start_without_stale_nodes();
        script.alter_default_keyspace(&[("r", "available"), ("w", "available")]);
        script
    }

    pub fn start_prepared(
        setting: &str,
        stale_after: u64,
        bug: Option<Bug>,
        prepare: impl FnOnce(&mut World),
    ) -> Script {
        let options =
            Options { bug, stale_after: Some(stale_after), ..Options::new(3, &[]).short_cycles() };
        let mut worlds = (0..400).step_by(4).map(|seed| World::new(seed, &options));
        let mut world =
            worlds.find(|world| world.build_report().setting.contains(setting)).unwrap();
        prepare(&mut world);
        for host in 0..3 {
            let env = world.hosts[host].env.clone();
            world.sim.block_on(env.create_dir_all(Path::new("/var"))).unwrap();
            world.sim.block_on(env.sync_dir(Path::new("/"))).unwrap();
            world.start_process(host);
        }
        world.run_for(START_TIME * 3);
        Script { rng: world.rng.fork(), world }
    }

    pub fn settle(&mut self) {
        self.world.run_for(SETTLE_TIME);
    }

    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.world.sim.block_on(future)
    }

    pub fn client_env(&self) -> SimEnv {
        self.world.sim.node_env("clients")
    }

    pub fn transport(&self, host: usize) -> Rc<NodeTransport> {
        self.world.directory.borrow()[host].clone().unwrap()
    }

    pub async fn connect(&self, host: usize) -> Rc<Client> {
        connect(&self.client_env(), &self.transport(host)).await.unwrap()
    }

    pub fn call(&self, host: usize, request: &Request<'_>, header: &RequestHeader) -> Reply {
        self.call_with_token(host, request, header, None)
    }

    /// Returns the body of the reply, which must be a success.
    #[track_caller]
    pub fn expect_ok(&self, host: usize, request: &Request<'_>, header: &RequestHeader) -> Vec<u8> {
        let reply = self.call(host, request, header);
        assert_eq!(reply.header.status, Status::Ok, "{}", String::from_utf8_lossy(&reply.body));
        reply.body
    }

    pub fn call_with_token(
        &self,
        host: usize,
        request: &Request<'_>,
        header: &RequestHeader,
        token: Option<&Token>,
    ) -> Reply {
        self.block_on(self.send(host, request, header, token))
    }

    pub async fn send(
        &self,
        host: usize,
        request: &Request<'_>,
        header: &RequestHeader,
        token: Option<&Token>,
    ) -> Reply {
        let client = self.connect(host).await;
        let reply = client.call(request, header, token).await.unwrap();
        client.disconnect();
        reply
    }

    pub async fn exchange_redis(&self, host: usize, command: &str) -> String {
        call_redis(&self.client_env(), self.transport(host), command).await.unwrap()
    }

    /// Returns the value in the reply, which must be no error.
    pub async fn send_redis(&self, host: usize, command: &str) -> String {
        let reply = self.exchange_redis(host, command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        reply.lines().last().unwrap().trim_start_matches([':', '+']).to_owned()
    }

    pub fn redis(&self, host: usize, command: &str) -> String {
        self.block_on(self.send_redis(host, command))
    }

    /// Returns the whole reply, which may be an error.
    pub fn try_redis(&self, host: usize, command: &str) -> String {
        self.block_on(self.exchange_redis(host, command))
    }

    pub async fn send_keyspace(
        &self,
        host: usize,
        action: KeyspaceAction,
        name: &str,
        settings: &[(&str, &str)],
    ) -> Reply {
        let mut buffer = Vec::new();
        let settings = Settings::encode(settings.iter().copied(), &mut buffer);
        let request = Request::Keyspace(KeyspaceRequest { action, name, settings });
        self.send(host, &request, &RequestHeader::new(request.op(), 0), None).await
    }

    pub fn try_alter_default_keyspace(&self, settings: &[(&str, &str)]) -> Status {
        let alter = self.send_keyspace(0, KeyspaceAction::Alter, "default", settings);
        self.block_on(alter).header.status
    }

    pub fn alter_default_keyspace(&mut self, settings: &[(&str, &str)]) {
        assert_eq!(self.try_alter_default_keyspace(settings), Status::Ok);
        self.world.run_for(START_TIME);
    }

    /// Returns the body of the reply.
    pub fn operate(&self, host: usize, request: &Request<'_>) -> Vec<u8> {
        self.expect_ok(host, request, &RequestHeader::new(request.op(), 0))
    }

    pub fn change_topology(&self, host: usize, command: &Command) {
        let mut change = Vec::new();
        command.encode(&mut change);
        self.operate(host, &Request::Cluster(ClusterRequest::Change(&change)));
    }

    pub fn find_node(&self, host: usize) -> NodeId {
        self.transport(host).node_id().unwrap()
    }

    pub fn fetch_topology(&self, host: usize) -> Topology {
        let view = self.operate(host, &Request::Cluster(ClusterRequest::View));
        Topology::decode(&snapshot::decode(&view).unwrap().delta.topology.unwrap()).unwrap()
    }

    /// Returns the context.
    pub fn write(&self, host: usize, request: &Request<'_>, expiry: Option<Expiry>) -> Vec<u8> {
        let header = RequestHeader { w: Quorum(1), expiry, ..RequestHeader::new(request.op(), 0) };
        PutReply::decode(&self.expect_ok(host, request, &header)).unwrap().context.to_vec()
    }

    pub fn put(&self, host: usize, key: &[u8], expiry: Option<Expiry>) -> Vec<u8> {
        self.write(host, &build_put(key, b"v"), expiry)
    }

    pub fn delete(&self, host: usize, key: &[u8], context: &[u8]) {
        self.write(host, &Request::Delete(DeleteBody { key, context }), None);
    }

    pub fn get(&self, host: usize, key: &[u8], r: Quorum) -> Reply {
        let header = RequestHeader { r, ..RequestHeader::new(Op::Get, 0) };
        self.call(host, &Request::Get { key }, &header)
    }

    pub fn read(&self, host: usize, key: &[u8], r: Quorum) -> Status {
        self.get(host, key, r).header.status
    }

    /// Returns the context and the values.
    pub fn read_values(&self, host: usize, key: &[u8], r: Quorum) -> (Vec<u8>, Vec<Vec<u8>>) {
        let reply = self.get(host, key, r);
        let found = GetReply::decode(&reply.body).unwrap();
        (found.context().to_vec(), found.iter().map(|it| it.value.to_vec()).collect())
    }

    pub fn read_all(&self, key: &[u8]) -> (Vec<u8>, Vec<Vec<u8>>) {
        self.read_values(0, key, Quorum::ALL)
    }

    pub fn count_values(&self, key: &[u8]) -> usize {
        self.read_all(key).1.len()
    }

    pub fn read_counter(&self, host: usize, name: &str) -> u64 {
        StatsReply::decode(&self.operate(host, &Request::Stats)).unwrap().get(name).unwrap()
    }

    /// The sum of all running hosts.
    pub fn sum_counter(&self, name: &str) -> u64 {
        let running = (0..3).filter(|host| self.world.hosts[*host].is_running);
        running.map(|host| self.read_counter(host, name)).sum()
    }

    pub fn has_value(&self, key: &[u8]) -> bool {
        let status = self.read(0, key, Quorum::ALL);
        assert!(!matches!(status, Status::Error(_)), "{status:?}");
        status == Status::Ok
    }

    pub fn cut_off(&self, host: usize) {
        (0..3).filter(|other| *other != host).for_each(|other| cut_link(&self.world, host, other));
    }

    /// Cuts the host off until all have noticed.
    pub fn isolate(&mut self, host: usize) {
        self.cut_off(host);
        self.world.run_for(START_TIME * 3);
    }

    /// Heals all links, and gives them one delay without outliers.
    pub fn set_delay(&self, micros: u64) {
        let normal = self.world.normal_conditions;
        self.world.peer_network.heal(NetworkConditions { delay: micros, late: 0, ..normal });
    }

    /// Cuts host 0 off while each of the requests `0..count` is at another stage. Request `count`
    /// runs first, to show how long one takes.
    pub fn interrupt_requests<T>(&self, count: u32, send: impl AsyncFn(u32) -> T) -> Vec<T> {
        self.set_delay(1000);
        // Responses that are under way still arrive, and let host 0 take its next step alone.
        (1..3).for_each(|from| self.world.peer_network.slow_down(from, 0, 20));
        let env = &self.client_env();
        let start = env.now();
        self.world.sim.block_on(send(count));
        let span = env.now().since(start) * 2;
        let requests = join_all((0..count).map(async |number| {
            env.sleep(span * number / count).await;
            send(number).await
        }));
        let cut = async {
            env.sleep(span).await;
            (1..3).for_each(|to| self.world.peer_network.cut(0, to));
            env.sleep(span).await;
            self.cut_off(0);
        };
        self.world.sim.block_on(join(requests, cut)).0
    }

    pub fn heal(&mut self) {
        self.world.peer_network.heal(self.world.normal_conditions);
        self.settle();
    }

    pub fn while_stopped<T>(&mut self, hosts: &[usize], act: impl FnOnce(&World) -> T) -> T {
        hosts.iter().for_each(|host| self.world.stop_process(*host, true));
        self.world.sim.run_for(START_TIME);
        let result = act(&self.world);
        hosts.iter().for_each(|host| self.world.start_process(*host));
        self.world.run_for(START_TIME);
        result
    }

    pub fn copy_disk(&mut self, host: usize) -> DiskImage {
        self.world.run_for(START_TIME);
        self.while_stopped(&[host], |world| world.hosts[host].env.disk().image())
    }

    /// Returns a copy of the disk of host 0 with a value that is deleted and collected since.
    pub fn copy_ghost(&mut self, key: &[u8]) -> DiskImage {
        let context = self.put(0, key, None);
        let copy = self.copy_disk(0);
        self.delete(0, key, &context);
        self.settle();
        copy
    }

    pub fn restore_disk(&mut self, host: usize, copy: &DiskImage) {
        self.while_stopped(&[host], |world| world.hosts[host].env.disk().restore(copy));
    }

    /// The SSTables with values; those of the indexes are smaller.
    pub fn list_tables(&self, host: usize) -> Vec<PathBuf> {
        let disk = self.world.hosts[host].env.disk();
        let mut files = disk.files();
        files.retain(|path| disk.read_raw(path).unwrap().len() > 12 << 10);
        files.retain(|path| path.extension().is_some_and(|extension| extension == "sst"));
        files
    }

    /// Writes until host 0 flushes. Returns the keys and the new SSTables.
    pub fn fill_table(&mut self, prefix: &str) -> (Keys, Vec<PathBuf>) {
        let before = self.list_tables(0);
        let mut keys = Vec::new();
        for key in build_keys(prefix, 300) {
            let value: Vec<_> = (0..2000).map(|_| self.rng.below(256) as u8).collect();
            self.write(0, &build_put(&key, &value), None);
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
    pub fn damage(&mut self, (keys, tables): &(Keys, Vec<PathBuf>)) {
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

/// Leaves a deleted and collected value on host 0, below the first block of the returned SSTables.
/// Also returns the keys that were written meanwhile.
pub fn bury_value(script: &mut Script, key: &[u8]) -> (Keys, Vec<PathBuf>) {
    let context = script.put(0, key, None);
    // Enough data to move the value below level 0.
    let fillers = (0..4).flat_map(|round| script.fill_table(&format!("filler{round}")).0).collect();
    script.delete(0, key, &context);
    script.settle();
    (fillers, script.fill_table("last").1)
}

/// Keys of all partitions, with their contexts.
pub fn put_scattered_keys(script: &Script) -> Vec<([u8; 1], Vec<u8>)> {
    (0..40).map(|key| ([key], script.put(0, &[key], None))).collect()
}
