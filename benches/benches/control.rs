//! Measures how many replica messages a control core processes, and where the time goes.
//!
//! The control cores of three nodes run in one thread. Their links are byte strings and their data
//! cores respond at once, so this measures coordination, encoding, checksums and links, not the
//! kernel or the engines. Requests arrive in batches of 256, as on a busy core.
//!
//! The coordinator's own data core has done its part before the control core gets a request. A PUT
//! with N = 3 goes to two other nodes: four replica messages at the coordinator's control core,
//! four at the other two. A GET with R = 2 reads one other node: two messages at the coordinator,
//! two at that node.
//!
//! After criterion's results the bench prints the time of each step on each node.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::hint::black_box;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use coronet_lsm::env::Env;
use coronet_ring::causality::update::{self, Change};
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::quorum::{QuorumMode, QuorumSize};
use coronet_ring::rpc::{AppliedWrite, Call, Durability, PutOptions, Reply};
use coronet_ring::{Actor, Cycle, Dot, Hlc, Incarnation, KeyspaceId, NodeId, PartitionMap};
use coronet_server::node::{
    Cluster, ClusterConfig, ConnId, ConnKind, CoordinatedRequest, CoordinationHandle, CoreId,
    CoreMessage, NodeEnv, Operation, ReplyTo, StoredCluster,
};
use coronet_sim::{Sim, SimEnv};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

const NODES: usize = 3;
const BATCH_REQUESTS: usize = 256;
/// Batches measured for the table of steps.
const TIMED_BATCHES: u32 = 2_000;

#[derive(Clone)]
struct BenchEnv {
    base: SimEnv,
    sent: Rc<RefCell<VecDeque<CoreMessage>>>,
    dialed: Rc<RefCell<Vec<(u64, SocketAddr)>>>,
}

coronet_sim::delegate_env!(BenchEnv, base);

impl NodeEnv for BenchEnv {
    fn core(&self) -> CoreId {
        CoreId(1)
    }

    fn send(&self, _: CoreId, message: CoreMessage) {
        self.sent.borrow_mut().push_back(message);
    }

    fn output_ready(&self) {}

    fn dial(&self, dial_id: u64, address: &str) {
        self.dialed.borrow_mut().push((dial_id, address.parse().unwrap()));
    }

    fn log(&self, _: &str) {}
}

struct Node {
    env: BenchEnv,
    cluster: Cluster<BenchEnv>,
    coordination: CoordinationHandle<BenchEnv>,
}

/// Three linked nodes. Connection `10 * a + b` was dialed by `a` to `b`; both ends use that id.
struct World {
    sim: Sim,
    nodes: Vec<Node>,
}

fn to_conn_id(from: usize, to: usize) -> ConnId {
    ConnId((10 * from + to) as u64)
}

impl World {
    fn new() -> World {
        let sim = Sim::new(1);
        let address = |index: usize| format!("127.0.0.1:{}", 1000 + index);
        let addresses: BTreeSet<String> = (0..NODES).map(address).collect();
        let bootstrap = BootstrapConfig {
            cluster_id: 1,
            partitions: 256,
            max_replicas: 3,
            addresses,
            joined: None,
        };
        let nodes = (0..NODES).map(|index| {
            let base = sim.node_env(&format!("node-{index}"));
            let env = BenchEnv { base, sent: Rc::default(), dialed: Rc::default() };
            let id = NodeId(index as u128 + 1);
            let me = Member {
                id,
                version: MemberVersion { generation: 1, ..MemberVersion::default() },
                incarnation: Incarnation(index as u64 + 1),
                status: MemberStatus::Up,
                client_address: address(index),
                peer_address: address(index),
                rack: format!("rack-{index}"),
                weight: 1,
                cores: 1,
                topology: 0,
                cleaned: 0,
            };
            let config = ClusterConfig {
                bootstrap: bootstrap.clone(),
                me,
                stored: StoredCluster::default(),
                replicas: 3,
                data_dir: "/node".into(),
                max_key_bytes: 64 << 10,
                repair_rate: 0,
                repair_interval: Duration::from_secs(60),
                stale_after: Duration::from_hours(24),
                transfer_rate: 1 << 20,
                control_cores: 1,
                phi_threshold: 8,
            };
            let map = PartitionMap::new(256, 1).unwrap();
            let cluster = Cluster::new(env.clone(), config, map).unwrap();
            Node { coordination: CoordinationHandle::Primary(cluster.clone()), cluster, env }
        });
        let world = World { nodes: nodes.collect(), sim };
        for _ in 0..100 {
            world.nodes.iter().for_each(|node| node.cluster.tick(true));
            world.connect_links();
            while world.deliver_links(&mut StepTimes::default()) {}
            let sleep = world.nodes[0].env.sleep(Duration::from_millis(50));
            world.sim.block_on(sleep);
        }
        world
    }

    fn connect_links(&self) {
        for (from, node) in self.nodes.iter().enumerate() {
            for (dial_id, address) in node.env.dialed.borrow_mut().drain(..) {
                let to = usize::from(address.port()) - 1000;
                self.nodes[to].coordination.connect(to_conn_id(from, to), ConnKind::Peer);
                node.coordination.connect(to_conn_id(from, to), ConnKind::Dialed(dial_id));
            }
        }
    }

    /// Delivers the pending output of all links; false if there was none.
    fn deliver_links(&self, times: &mut StepTimes) -> bool {
        let mut has_delivered = false;
        for (at, node) in self.nodes.iter().enumerate() {
            while let Some(link) = node.coordination.next_dirty() {
                has_delivered = true;
                let mut bytes = Vec::new();
                times.measure_step(at, Step::Finish, || {
                    node.coordination.take_output(link, &mut bytes)
                });
                let from = (link.0 / 10) as usize;
                let to = (link.0 % 10) as usize;
                let other = if from == at { to } else { from };
                let receive = || self.nodes[other].coordination.receive(link, &bytes);
                times.measure_step(other, Step::Receive, receive);
            }
        }
        has_delivered
    }

    /// Responds to all requests to data cores; returns the number of replies to clients.
    fn respond_as_cores(&self, object: &[u8], times: &mut StepTimes) -> usize {
        let mut replies = 0;
        for (at, node) in self.nodes.iter().enumerate() {
            let messages = std::mem::take(&mut *node.env.sent.borrow_mut());
            let mut responses = Vec::new();
            for message in messages {
                match message {
                    CoreMessage::ShardRequest(request) => match request.request {
                        Call::Read { .. } => {
                            responses.push((request.rpc_id, Reply::Copy(Some(object.to_vec()))));
                        }
                        _ => responses.push((request.rpc_id, Reply::Stored)),
                    },
                    CoreMessage::Outcome { outcome, .. } => {
                        black_box(outcome);
                        replies += 1;
                    }
                    _ => {}
                }
            }
            times.measure_step(at, Step::Respond, || {
                for (rpc_id, response) in responses {
                    node.coordination.on_response(rpc_id, response);
                }
            });
        }
        replies
    }

    /// Processes a batch of client requests up to the last response.
    fn run_batch(&self, kind: Kind, object: &[u8], times: &mut StepTimes) {
        let node = &self.nodes[0];
        let deadline = node.env.now().0 / 1000 + 10_000_000;
        let requests: Vec<_> =
            (0..BATCH_REQUESTS).map(|n| build_request(kind, n, object, deadline)).collect();
        times.measure_step(0, Step::Coordinate, || {
            for request in requests {
                node.coordination.coordinate_request(request);
            }
        });
        if kind == Kind::Put {
            times.measure_step(0, Step::Respond, || {
                for n in 0..BATCH_REQUESTS {
                    node.coordination.on_response(FIRST_RPC_ID + n as u64, Reply::Stored);
                }
            });
        }
        let mut replies = 0;
        while replies < BATCH_REQUESTS || node.coordination.in_flight() > 0 {
            replies += self.respond_as_cores(object, times);
            self.deliver_links(times);
        }
        assert_eq!(replies, BATCH_REQUESTS);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Get,
    Put,
}

/// Ids of data core 0 for the commits of its own writes.
const FIRST_RPC_ID: u64 = 1 << 48;

/// The request that a data core sends after it has read or written the local replica.
fn build_request(kind: Kind, n: usize, object: &[u8], deadline: u64) -> CoordinatedRequest {
    let key = format!("key-{n:08}").into_bytes();
    let quorum = QuorumSize::Count(2);
    let mode = QuorumMode::Strict;
    let operation = match kind {
        Kind::Get => Operation::Get {
            request: GetRequest {
                quorum,
                mode,
                monotonic: false,
                deadline,
                hedge_at: deadline,
                failover_at: deadline,
            },
            own_copy: Some(Some(object.to_vec())),
        },
        Kind::Put => Operation::PutApplied {
            options: PutOptions {
                quorum,
                min_racks: 0,
                mode,
                durability: Durability::Durable,
                deadline,
                apply_timeout: deadline,
            },
            applied: AppliedWrite::new(object.to_vec(), None, &[0; 24], Hlc(1), 1),
            rpc_id: FIRST_RPC_ID + n as u64,
        },
    };
    CoordinatedRequest {
        cycle: Cycle(0),
        reply_to: ReplyTo::MultiGet { core: CoreId(0), multi_get: 0, index: 0, explained: None },
        keyspace: KeyspaceId::DEFAULT,
        n: 3,
        leaf: PartitionMap::new(256, 1).unwrap().locate_key(&key),
        key,
        operation,
    }
}

/// The work of a control core.
#[derive(Clone, Copy)]
enum Step {
    /// Starting coordinators and sending their first requests.
    Coordinate,
    /// Passing data cores' responses to coordinators, or encoding them for the requesting node.
    Respond,
    /// Finishing message batches: their checksums.
    Finish,
    /// Verifying and decoding a link's bytes, then the coordinators or requests to data cores.
    Receive,
}

const STEPS: [(Step, &str); 4] = [
    (Step::Coordinate, "client requests to replica requests"),
    (Step::Respond, "data cores' responses, encoded or passed to coordinators"),
    (Step::Finish, "finishing message batches: checksums"),
    (Step::Receive, "link bytes: checksum, decode, coordinators or data core requests"),
];

/// Time by node and step; measured only if `is_enabled`.
#[derive(Default)]
struct StepTimes {
    is_enabled: bool,
    by_node: [[Duration; STEPS.len()]; NODES],
}

impl StepTimes {
    fn measure_step<T>(&mut self, node: usize, step: Step, run: impl FnOnce() -> T) -> T {
        if !self.is_enabled {
            return run();
        }
        let start = Instant::now();
        let output = run();
        self.by_node[node][step as usize] += start.elapsed();
        output
    }
}

/// Runs batches and prints the time of each step. `messages`: replica messages per request at the
/// coordinator's control core.
fn print_step_times(world: &World, name: &str, kind: Kind, object: &[u8], messages: u32) {
    let mut times = StepTimes { is_enabled: true, ..StepTimes::default() };
    for _ in 0..TIMED_BATCHES {
        world.run_batch(kind, object, &mut times);
    }
    let requests = f64::from(TIMED_BATCHES) * BATCH_REQUESTS as f64;
    let nanos = |time: Duration| time.as_nanos() as f64 / requests;
    println!("\n{name}: nanoseconds per request");
    println!("{:>12} {:>12}", "coordinator", "others, each");
    for (step, what) in STEPS {
        let [own, others @ ..] = &times.by_node;
        let others: Duration = others.iter().map(|steps| steps[step as usize]).sum();
        let others = nanos(others) / (NODES - 1) as f64;
        println!("{:>12.0} {others:>12.0}  {what}", nanos(own[step as usize]));
    }
    let own = nanos(times.by_node[0].iter().sum());
    println!(
        "{own:>12.0}               in all: {:.0} requests/s, {:.0} replica messages/s by the core\n",
        1e9 / own,
        1e9 / own * f64::from(messages)
    );
}

fn bench_control_core(c: &mut Criterion) {
    let world = World::new();
    for value in [100, 1024] {
        let value = vec![7; value];
        let change = Change { value: Some(&value), replace: true, ..Change::default() };
        let mut object = Vec::new();
        update::apply(None, &change, Dot::new(Actor(1), 0), Hlc(1), &mut object).unwrap();
        for (verb, kind, messages) in [("PUT", Kind::Put, 4), ("GET", Kind::Get, 2)] {
            let name = format!("{verb} {} bytes, N=3, quorum 2", value.len());
            let mut group = c.benchmark_group("three control cores");
            group.throughput(Throughput::Elements(BATCH_REQUESTS as u64));
            group.bench_function(&name, |bench| {
                bench.iter(|| world.run_batch(kind, &object, &mut StepTimes::default()));
            });
            group.finish();
            print_step_times(&world, &name, kind, &object, messages);
        }
    }
}

criterion_group!(benches, bench_control_core);
criterion_main!(benches);
