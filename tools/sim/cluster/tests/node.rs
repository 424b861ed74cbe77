//! A simulated node retains every acknowledged write. Clients read and write over real frames; the
//! node is killed or loses power at random points and restarts, sometimes with another number of
//! cores.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use coronet_lsm::Options;
use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{GetReply, PutBody, PutReply, Request};
use coronet_net::{Consistency, Durability, Op, RequestHeader, Status};
use coronet_ring::CoreId;
use coronet_server::data_dir::DataDirOptions;
use coronet_sim::{Rng, Sim, SimEnv, for_each_seed};
use coronet_sim_cluster::model::{Model, StopKind};
use coronet_sim_cluster::workload::Workload;
use coronet_sim_cluster::{Client, SimNode};

const DATA_DIR: &str = "/var/node";

struct World {
    sim: Sim,
    env: SimEnv,
    rng: Rng,
    model: Rc<RefCell<Model>>,
    options: DataDirOptions,
    acknowledged: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let mut rng = sim.rng();
        sim.block_on(async {
            env.create_dir_all(Path::new("/var")).await.unwrap();
            env.sync_dir(Path::new("/")).await.unwrap();
        });
        let engine = Options {
            memtable_bytes: 8 << (10 + rng.below(3)),
            max_key_bytes: (64 << 10) + 16,
            // All siblings of a key are stored as one value.
            max_value_bytes: 1 << 20,
            ..Options::tiny()
        };
        let options = DataDirOptions { cores: 1, partitions: 16, engine };
        World { sim, env, rng, model: Rc::default(), options, acknowledged: 0 }
    }

    fn stop_process(&mut self, end: StopKind) {
        self.env = match end {
            StopKind::PowerFailure => self.sim.crash(&self.env),
            StopKind::ProcessExit => self.sim.kill(&self.env),
        };
        self.model.borrow_mut().on_stop(end);
    }

    fn draw_stop_kind(&mut self) -> StopKind {
        if self.rng.below(3) == 0 { StopKind::ProcessExit } else { StopKind::PowerFailure }
    }

    /// Starts the node; in a quarter of the cases it crashes first while starting.
    fn start_node(&mut self) -> SimNode {
        if self.rng.below(2) == 0 {
            self.options.cores = u16::try_from(self.rng.range(1, 3)).unwrap();
        }
        while self.rng.below(4) == 0 {
            let env = self.env.clone();
            let rng = self.rng.fork();
            let options = self.options.clone();
            self.env.spawn(TaskClass::Foreground, async move {
                let node = SimNode::start(env, rng, Path::new(DATA_DIR), options).await;
                node.expect("start");
            });
            let events = self.rng.below(1_500);
            self.sim.run_events(events);
            let end = self.draw_stop_kind();
            self.stop_process(end);
        }
        let start = SimNode::start(
            self.env.clone(),
            self.rng.fork(),
            Path::new(DATA_DIR),
            self.options.clone(),
        );
        self.sim.block_on(start).expect("start")
    }

    fn run_cycle(&mut self) {
        let node = self.start_node();
        let workload = Workload::new(node.network(), &self.model, self.rng.fork());
        self.sim.block_on(workload.verify_all_keys());
        workload.start();
        let max_events = [1_000, 8_000, 30_000][self.rng.index(3)];
        let events = self.rng.below(max_events);
        self.sim.run_events(events);
        if self.rng.below(6) == 0 {
            self.sim.block_on(async {
                workload.finish().await;
                node.stop().await.expect("stop");
            });
            // After a clean stop even a power failure loses nothing.
            self.model.borrow_mut().on_stop(StopKind::ProcessExit);
        }
        self.acknowledged += workload.acknowledged.get();
        self.sim.record_event(workload.acknowledged.get(), node.network().log_lines().len() as u64);
        let end = self.draw_stop_kind();
        drop((workload, node));
        self.stop_process(end);
    }

    fn verify_keys(&mut self) {
        let node = self.start_node();
        let workload = Workload::new(node.network(), &self.model, self.rng.fork());
        self.sim.block_on(workload.verify_all_keys());
        drop((workload, node));
        self.stop_process(StopKind::PowerFailure);
    }
}

fn run_history(seed: u64) -> (u64, u64) {
    let mut world = World::new(seed);
    for _ in 0..world.rng.range(1, 3) {
        world.run_cycle();
    }
    world.verify_keys();
    (world.sim.trace_hash(), world.acknowledged)
}

#[test]
#[ignore = "simulates many histories"]
fn acknowledged_writes_survive_crashes() {
    let acknowledged = std::cell::Cell::new(0);
    for_each_seed(0..200, |seed| acknowledged.set(acknowledged.get() + run_history(seed).1));
    let is_single_seed = std::env::var("CORONET_SIM_SEED").is_ok();
    assert!(
        is_single_seed || acknowledged.get() > 10_000,
        "only {} writes were acknowledged",
        acknowledged.get()
    );
}

/// Returns the causal context of the write.
async fn put_value(
    world: &World,
    node: &SimNode,
    value: &[u8],
    context: &[u8],
    durable: bool,
) -> Vec<u8> {
    let client = Client::connect(node.network());
    client.send_hello(CoreId::ANY).await.unwrap();
    let durability = if durable { Durability::Durable } else { Durability::Buffered };
    let consistency = Consistency { durability: Some(durability), ..Consistency::default() };
    let header = RequestHeader { consistency, ..RequestHeader::new(Op::Put, 0) };
    let request = Request::Put(PutBody { key: b"k", context, value });
    let reply = client.call(&request, &header, None).await.unwrap();
    assert_eq!(reply.header.status, Status::Ok, "at {:?}", world.env.now());
    PutReply::decode(&reply.body).unwrap().context.to_vec()
}

async fn read_values(node: &SimNode) -> Vec<Vec<u8>> {
    let client = Client::connect(node.network());
    client.send_hello(CoreId::ANY).await.unwrap();
    let get = Request::Get { key: b"k" };
    let reply = client.call(&get, &RequestHeader::new(Op::Get, 0), None).await.unwrap();
    let siblings = GetReply::decode(&reply.body).unwrap();
    siblings.iter().map(|sibling| sibling.value.to_vec()).collect::<Vec<_>>()
}

/// A power failure loses a buffered write that was acknowledged. A client that still holds its
/// context has not seen later writes and must not replace them.
#[test]
fn context_of_lost_write_does_not_cover_later_writes() {
    let lost = std::cell::Cell::new(0);
    for_each_seed(0..60, |seed| {
        let mut world = World::new(seed);
        let node = world.start_node();
        let old = world.sim.block_on(put_value(&world, &node, b"lost", b"", false));
        drop(node);
        world.stop_process(StopKind::PowerFailure);
        let node = world.start_node();
        if !world.sim.block_on(read_values(&node)).is_empty() {
            return; // the write survived this power failure
        }
        lost.set(lost.get() + 1);
        world.sim.block_on(put_value(&world, &node, b"new", b"", true));
        world.sim.block_on(put_value(&world, &node, b"old", &old, true));
        let found = world.sim.block_on(read_values(&node));
        assert!(
            found.contains(&b"new".to_vec()),
            "the context covers a write that its client has not seen"
        );
    });
    assert!(lost.get() > 0 || std::env::var("CORONET_SIM_SEED").is_ok());
}

#[test]
fn same_seed_replays_same_history() {
    let mut hashes = std::collections::BTreeSet::new();
    for seed in [7, 8, 9] {
        let first = run_history(seed);
        assert_eq!(first, run_history(seed), "seed={seed}");
        hashes.insert(first.0);
    }
    assert_eq!(hashes.len(), 3);
}
