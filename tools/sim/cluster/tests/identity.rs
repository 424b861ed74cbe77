//! Nodes start with wrong settings, or on empty and copied data directories.

use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::Options;
use coronet_lsm::env::Env;
use coronet_net::codec::Request;
use coronet_net::report::ReportKind;
use coronet_net::{Op, Quorum, RequestHeader, Status};
use coronet_ring::CoreId;
use coronet_ring::gossip::snapshot;
use coronet_server::config::ClusterSettings;
use coronet_server::data_dir::{DataDir, DataDirOptions};
use coronet_server::node::{BlindWrites, read_stored_cluster, store_cluster_view};
use coronet_sim::{Sim, SimEnv};
use coronet_sim_cluster::peer_network::{NetworkConditions, PeerNetwork};
use coronet_sim_cluster::record::Recorder;
use coronet_sim_cluster::{Client, Membership, SimNode};

use crate::concerns::is_listed_in;
use crate::support::build_put;

const HOSTS: usize = 4;
const VOLUME: &str = "/volume";
const EMPTY: &str = "/empty";

struct World {
    sim: Sim,
    network: Rc<PeerNetwork>,
    hosts: [SimEnv; HOSTS],
    nodes: [Option<SimNode>; HOSTS],
    /// The view with which the next node starts.
    joined_view: Option<Vec<u8>>,
}

pub fn to_address(host: usize) -> SocketAddr {
    ([10, 0, 0, host as u8 + 1], 4721).into()
}

pub fn with_initial(hosts: &[usize]) -> ClusterSettings {
    let initial_nodes = hosts.iter().map(|host| to_address(*host).into()).collect();
    ClusterSettings { initial_nodes, ..ClusterSettings::default() }
}

pub fn build_membership(
    network: &Rc<PeerNetwork>,
    host: usize,
    settings: ClusterSettings,
) -> Membership {
    Membership {
        peer_network: Rc::clone(network),
        host,
        settings,
        address: to_address(host),
        joined_view: None,
        blind_writes: BlindWrites::Replace,
        max_value_bytes: 1024,
        control_cores: 1,
        cpu_model: None,
    }
}

fn build_options() -> DataDirOptions {
    let engine = Options { max_key_bytes: 65 << 10, ..Options::tiny() };
    DataDirOptions { cores: 1, partitions: 4, engine }
}

impl World {
    fn bootstrap(initial: &[usize]) -> World {
        let sim = Sim::new(1);
        let env = sim.node_env("network");
        let recorder = Recorder::new(env.clone(), false);
        let addresses = [0, 1, 2, 3].map(to_address);
        let network =
            PeerNetwork::new(env, sim.rng(), &addresses, NetworkConditions::DATA_CENTER, &recorder);
        let hosts = ["a", "b", "c", "d"].map(|name| sim.node_env(name));
        let mut world = World { sim, network, hosts, nodes: Default::default(), joined_view: None };
        world.start_all(initial, VOLUME);
        world
    }

    fn start_all(&mut self, initial: &[usize], dir: &str) {
        initial.iter().for_each(|host| self.kill(*host));
        initial.iter().for_each(|host| assert!(self.start(*host, dir, with_initial(initial))));
        self.wait(4);
    }

    /// Returns false if the start is refused.
    fn start(&mut self, host: usize, dir: &str, settings: ClusterSettings) -> bool {
        self.kill(host);
        let mut membership = build_membership(&self.network, host, settings);
        membership.joined_view = self.joined_view.take();
        let (env, rng) = (self.hosts[host].clone(), self.sim.rng());
        let start = SimNode::start_member(env, rng, Path::new(dir), build_options(), &membership);
        self.nodes[host] = self.sim.block_on(start).ok();
        self.nodes[host].is_some()
    }

    fn join(&mut self, host: usize, settings: ClusterSettings) {
        self.joined_view = Some(self.read_view(0));
        assert!(self.start(host, VOLUME, settings));
        self.wait(2);
    }

    fn kill(&mut self, host: usize) {
        self.network.on_host_down(host, true);
        self.hosts[host] = self.sim.kill(&self.hosts[host]);
        self.nodes[host] = None;
    }

    fn wait(&self, seconds: u64) {
        self.sim.run_for(Duration::from_secs(seconds));
    }

    fn read_view(&self, host: usize) -> Vec<u8> {
        let stored = read_stored_cluster(&self.hosts[host], Path::new(VOLUME));
        self.sim.block_on(stored).unwrap().view.unwrap()
    }

    /// Copies id and view, as a checkpoint does.
    fn copy_identity(&self, from: usize, to: usize) {
        let (env, dir, view) = (&self.hosts[to], Path::new(VOLUME), self.read_view(from));
        let id = snapshot::decode(&view).unwrap().from;
        self.sim.block_on(DataDir::adopt_node_id(env, dir, &build_options(), id)).unwrap();
        self.sim.block_on(store_cluster_view(env, dir, &view)).unwrap();
    }

    /// Starts `host` with `--replace` of the node on `old`.
    fn replace(&mut self, old: usize, host: usize, initial: &[usize]) {
        self.kill(old);
        let id = snapshot::decode(&self.read_view(old)).unwrap().from;
        let (env, dir) = (&self.hosts[host], Path::new(VOLUME));
        self.sim.block_on(DataDir::adopt_node_id(env, dir, &build_options(), id)).unwrap();
        self.join(host, with_initial(initial));
    }

    fn can_write(&self, host: usize, w: u8) -> bool {
        let client = Client::connect(self.nodes[host].as_ref().unwrap().network());
        let hello = self.sim.block_on(client.send_hello(CoreId::ANY)).unwrap();
        let mut header = RequestHeader { w: Quorum(w), ..RequestHeader::new(Op::Put, 0) };
        header.first_attempt = Some(hello.wall_micros);
        let put = build_put(b"k", b"v");
        self.sim.block_on(client.call(&put, &header, None)).unwrap().header.status == Status::Ok
    }

    fn has_concern(&self, host: usize, kind: &str) -> bool {
        let client = Client::connect(self.nodes[host].as_ref().unwrap().network());
        self.sim.block_on(client.send_hello(CoreId::ANY)).unwrap();
        let request = Request::Report(ReportKind::Status);
        let header = RequestHeader::new(request.op(), 0);
        is_listed_in(&self.sim.block_on(client.call(&request, &header, None)).unwrap().body, kind)
    }

    fn has_logged(&self, host: usize, text: &str) -> bool {
        let lines = self.nodes[host].as_ref().unwrap().network().log_lines();
        lines.iter().any(|line| line.contains(text))
    }
}

fn is_membership_kept(settings: ClusterSettings) -> bool {
    let mut world = World::bootstrap(&[0, 1]);
    if world.start(1, VOLUME, settings) {
        return false;
    }
    world.start_all(&[0, 1], VOLUME);
    world.can_write(1, 2)
}

#[test]
fn member_without_its_settings_or_name_is_refused_and_stays_a_member() {
    assert!(is_membership_kept(ClusterSettings::default()));
    assert!(is_membership_kept(ClusterSettings { name: "x".into(), ..with_initial(&[0, 1]) }));
}

#[test]
fn only_member_serves_without_its_settings_and_stays_a_member() {
    let mut world = World::bootstrap(&[0]);
    assert!(world.start(0, VOLUME, ClusterSettings::default()));
    world.wait(1);
    assert!(world.can_write(0, 1));
    assert!(!snapshot::decode(&world.read_view(0)).unwrap().cluster.is_standalone());
}

#[test]
fn member_without_its_view_learns_it_again() {
    let mut world = World::bootstrap(&[0, 1]);
    world.kill(1);
    world.sim.block_on(world.hosts[1].remove(&Path::new(VOLUME).join("cluster"))).unwrap();
    assert!(!world.start(1, VOLUME, ClusterSettings::default()));
    world.start_all(&[0, 1], VOLUME);
    assert!(world.can_write(1, 2));
}

/// The only initial node of a cluster of two starts on an empty directory.
fn wipe_founder(settings: ClusterSettings) -> World {
    let mut world = World::bootstrap(&[0]);
    world.join(1, with_initial(&[0]));
    world.kill(0);
    world.wait(10);
    assert!(world.start(0, EMPTY, settings));
    world
}

#[test]
fn wiped_founder_takes_no_write_from_its_first_moment() {
    for replicas in [3, 2] {
        let mut world = wipe_founder(ClusterSettings { replicas, ..with_initial(&[0]) });
        assert!(!world.can_write(0, 1));
        world.kill(1);
        world.wait(5);
        assert!(!world.can_write(0, 1) && world.has_logged(0, "older cluster"));
        world.start_all(&[0], VOLUME);
        assert!(world.can_write(0, 1));
    }
}

#[test]
fn cluster_of_another_name_serves_at_the_address_of_an_old_member() {
    let world = wipe_founder(ClusterSettings { name: "x".into(), ..with_initial(&[0]) });
    assert!(world.can_write(0, 1));
}

#[test]
fn second_cluster_stops_serving_when_older_members_return() {
    let mut world = wipe_founder(with_initial(&[0]));
    world.kill(1);
    world.start_all(&[0], EMPTY);
    assert!(world.start(1, VOLUME, with_initial(&[0])));
    world.wait(1);
    assert!(!world.can_write(0, 1));
    assert!(world.start(0, EMPTY, with_initial(&[0])));
    assert!(!world.can_write(0, 1));
}

#[test]
fn wiped_initial_nodes_neither_serve_nor_become_members() {
    let mut world = World::bootstrap(&[0, 1]);
    assert!(world.start(1, EMPTY, with_initial(&[0, 1])));
    world.wait(4);
    assert!(!world.can_write(1, 1) && world.has_logged(1, "lost its data directory"));
    world.join(2, with_initial(&[0, 1]));
    world.start_all(&[0, 1], EMPTY);
    assert!(!world.can_write(0, 1) && !world.can_write(1, 1));
    world.start_all(&[0, 1], VOLUME);
    assert!(world.can_write(2, 2));
    assert_eq!(snapshot::decode(&world.read_view(0)).unwrap().delta.members.len(), 3);
}

#[test]
fn copy_with_other_initial_nodes_never_links_to_the_original() {
    let mut world = World::bootstrap(&[0, 1]);
    world.copy_identity(0, 2);
    world.copy_identity(1, 3);
    world.kill(1);
    assert!(!world.start(3, VOLUME, with_initial(&[3])));
    for _ in 0..2 {
        assert!(world.start(3, VOLUME, with_initial(&[2, 3])));
        world.wait(3);
        assert!(!world.has_logged(3, "connected to"));
    }
    world.start_all(&[2, 3], VOLUME);
    assert!(world.has_logged(3, "reached all") && !world.can_write(0, 2));
}

#[test]
fn refused_copy_does_not_take_over_when_its_original_stops() {
    let mut world = World::bootstrap(&[0, 1]);
    world.copy_identity(1, 2);
    assert!(world.start(2, VOLUME, with_initial(&[0, 2])));
    world.wait(20);
    world.kill(1);
    world.wait(5);
    assert!(!world.can_write(2, 1) && !world.has_logged(2, "connected to"));
}

#[test]
fn replaced_nodes_stay_out_after_all_have_restarted() {
    let mut world = World::bootstrap(&[0, 1]);
    world.replace(1, 2, &[0, 2]);
    world.replace(2, 3, &[0, 3]);
    world.kill(3);
    world.start_all(&[0, 1, 2], VOLUME);
    for old in [1, 2] {
        assert!(!world.can_write(old, 1) && world.has_logged(old, "was replaced"));
    }
    world.start_all(&[0, 3], VOLUME);
    assert!(world.can_write(3, 2));
}

#[test]
fn member_that_has_missed_a_replacement_ends_up_with_it() {
    let mut world = World::bootstrap(&[0, 1, 2]);
    world.kill(1);
    world.replace(2, 3, &[0, 3]);
    assert!(world.has_concern(3, "rebuilding"));
    for host in [0, 3] {
        world.kill(host);
    }
    world.start_all(&[1, 2], VOLUME);
    world.network.cut(2, 0);
    world.start_all(&[0, 3], VOLUME);
    world.wait(4);
    assert!(!world.can_write(2, 1) && world.can_write(1, 3));
    assert!(!world.has_concern(3, "rebuilding"));
}

#[test]
fn wiped_initial_node_joins_on_the_same_directory() {
    let mut world = World::bootstrap(&[0, 1]);
    for view in [None, Some(world.read_view(0))] {
        world.joined_view = view;
        assert!(world.start(1, EMPTY, with_initial(&[0, 1])));
        world.wait(4);
    }
    assert!(world.can_write(1, 1));
}

#[test]
fn other_secret_bars_a_joining_node_and_is_logged_among_members() {
    let other = ClusterSettings { context_secret: Some("x".into()), ..with_initial(&[0, 1]) };
    let mut world = World::bootstrap(&[0, 1]);
    world.join(2, other.clone());
    assert!(!world.can_write(2, 1) && world.has_logged(2, "context_secret"));
    assert_eq!(snapshot::decode(&world.read_view(0)).unwrap().delta.members.len(), 2);
    assert!(world.start(1, VOLUME, other));
    world.wait(2);
    assert!(world.can_write(1, 2) && world.has_logged(0, "context_secret"));
    assert!(world.has_concern(0, "settings") && world.has_concern(1, "settings"));
    assert!(world.start(1, VOLUME, with_initial(&[0, 1])));
    world.wait(2);
    assert!(!world.has_concern(0, "settings") && !world.has_concern(1, "settings"));
}

#[test]
#[cfg(debug_assertions)]
fn seeded_bugs_of_identity_are_found() {
    use coronet_probe::{Bug, Watch};

    let watch = Watch::start(Some(Bug::MembershipFollowsSettings));
    assert!(!is_membership_kept(ClusterSettings::default()));
    drop(watch);
    let _watch = Watch::start(Some(Bug::OlderMembersIgnored));
    assert!(wipe_founder(with_initial(&[0])).can_write(0, 1));
}
