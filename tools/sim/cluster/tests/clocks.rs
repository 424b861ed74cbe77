//! Three simulated nodes with wrong clocks.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::Options;
use coronet_lsm::env::Env;
use coronet_net::codec::{GetReply, PutReply, Request};
use coronet_net::report::ReportKind;
use coronet_net::{Op, Quorum, RequestFlags, RequestHeader, Status};
use coronet_ring::{CoreId, Expiry};
use coronet_server::data_dir::DataDirOptions;
use coronet_sim::{Sim, SimEnv};
use coronet_sim_cluster::peer_network::{NetworkConditions, PeerNetwork};
use coronet_sim_cluster::record::Recorder;
use coronet_sim_cluster::{Client, Membership, Reply, SimNode};

use crate::identity::{build_membership, to_address, with_initial};
use crate::support::build_put;

const HOUR: i64 = 3_600_000_000;

struct World {
    sim: Sim,
    /// Has the right time.
    clients: SimEnv,
    network: Rc<PeerNetwork>,
    hosts: [SimEnv; 3],
    nodes: Vec<SimNode>,
}

impl World {
    fn start(offsets: [i64; 3]) -> World {
        let sim = Sim::new(1);
        let clients = sim.node_env("clients");
        let recorder = Recorder::new(clients.clone(), false);
        let (addresses, conditions) = ([0, 1, 2].map(to_address), NetworkConditions::DATA_CENTER);
        let network =
            PeerNetwork::new(clients.clone(), sim.rng(), &addresses, conditions, &recorder);
        let hosts = ["a", "b", "c"].map(|name| sim.node_env(name));
        let mut world = World { sim, clients, network, hosts, nodes: Vec::new() };
        world.set_clocks(offsets, 0);
        world.nodes = (0..3).map(|host| world.start_node(host)).collect();
        world.sim.run_for(Duration::from_secs(5));
        world
    }

    fn start_node(&self, host: usize) -> SimNode {
        let membership = Membership {
            control_cores: 2,
            ..build_membership(&self.network, host, with_initial(&[0, 1, 2]))
        };
        let engine = Options { max_key_bytes: 65 << 10, ..Options::tiny() };
        let options = DataDirOptions { cores: 2, partitions: 16, engine };
        let env = self.hosts[host].clone();
        let start =
            SimNode::start_member(env, self.sim.rng(), Path::new("/node"), options, &membership);
        self.sim.block_on(start).unwrap()
    }

    fn set_clocks(&self, offsets: [i64; 3], wait_seconds: u64) {
        self.hosts.iter().zip(offsets).for_each(|(host, offset)| host.set_wall_offset(offset));
        self.sim.run_for(Duration::from_secs(wait_seconds));
    }

    /// Takes the time of a first attempt from the node, as the client libraries do.
    fn call(&self, host: usize, request: &Request<'_>, mut header: RequestHeader) -> Reply {
        let client = Client::connect(self.nodes[host].network());
        let hello = self.sim.block_on(client.send_hello(CoreId::ANY)).unwrap();
        header.first_attempt = header.op.is_write().then_some(hello.wall_micros);
        let reply = self.sim.block_on(client.call(request, &header, None)).unwrap();
        assert_eq!(reply.header.status, Status::Ok, "node {host}: {request:?}");
        reply
    }

    /// Writes with a lifetime of 10 minutes; returns how many seconds the timestamp is off.
    fn put(&self, host: usize, key: &[u8], value: &[u8]) -> u64 {
        let mut header = RequestHeader {
            w: Quorum::ALL,
            expiry: Some(Expiry(600_000)),
            ..RequestHeader::new(Op::Put, 0)
        };
        header.flags.set(RequestFlags::LIFETIME, true);
        let reply = self.call(host, &build_put(key, value), header);
        let stamp = PutReply::decode(&reply.body).unwrap().hlc;
        stamp.micros().abs_diff(self.clients.wall_micros()) / 1_000_000
    }

    fn expect_everywhere(&self, key: &[u8], value: &[u8]) {
        for host in 0..3 {
            let header = RequestHeader { r: Quorum(1), ..RequestHeader::new(Op::Get, 0) };
            let reply = self.call(host, &Request::Get { key }, header);
            let found = GetReply::decode(&reply.body).unwrap();
            assert_eq!(found.iter().map(|sibling| sibling.value).collect::<Vec<_>>(), [value]);
        }
    }

    fn expect_right_writes(&self) {
        for n in 0..12 {
            assert_eq!(self.put(usize::from(n % 3), &[n], b"v"), 0);
            self.expect_everywhere(&[n], b"v");
        }
    }

    fn read_offset_metric(&self, host: usize) -> i64 {
        let request = Request::Report(ReportKind::Metrics);
        let body = self.call(host, &request, RequestHeader::new(Op::Report, 0)).body;
        let text = String::from_utf8(body).unwrap();
        let value =
            text.lines().find_map(|line| line.strip_prefix("coronet_clock_offset_seconds "));
        value.unwrap().parse::<f64>().unwrap().round() as i64
    }

    fn count_log_lines(&self, host: usize, text: &str) -> usize {
        self.nodes[host].network().log_lines().iter().filter(|line| line.contains(text)).count()
    }
}

#[test]
fn node_that_starts_with_a_wrong_clock_serves_by_the_time_of_the_others() {
    for offset in [HOUR, -HOUR] {
        let mut world = World::start([offset, 0, 0]);
        world.expect_right_writes();
        world.network.on_host_down(0, true);
        world.hosts[0] = world.sim.kill(&world.hosts[0]);
        world.nodes[0] = world.start_node(0);
        assert_eq!(world.put(0, b"first request", b"v"), 0);
        world.expect_everywhere(&[0], b"v");
    }
}

#[test]
fn lasting_step_of_one_clock_is_reported_and_changes_nothing() {
    let world = World::start([0; 3]);
    world.set_clocks([-HOUR, 0, 0], 65);
    world.expect_right_writes();
    assert_eq!([0, 1].map(|host| world.read_offset_metric(host)), [-3600, 0]);
    assert_eq!(world.count_log_lines(0, "3600.0 s behind the cluster time"), 1);
    world.set_clocks([0; 3], 1);
    assert_eq!(world.read_offset_metric(0), 0);
    assert_eq!(world.count_log_lines(0, "agrees with the cluster time again"), 1);
}

#[test]
fn timestamps_return_to_the_present_when_all_clocks_are_set_back() {
    let world = World::start([HOUR; 3]);
    world.put(0, b"old", b"from the future");
    world.set_clocks([0; 3], 200);
    world.expect_right_writes();
    world.put(1, b"old", b"later");
    world.expect_everywhere(b"old", b"later");
    assert_eq!(world.count_log_lines(0, "received a write with a timestamp"), 1);
}
