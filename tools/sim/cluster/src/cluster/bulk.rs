//! Large values and many hints on links of limited bandwidth, in an otherwise healthy cluster.
//!
//! Ordinary runs fill no window of a link. Here the clients send far more than a link carries at
//! once. Their requests may wait or be refused as busy, but none may fail.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{GetReply, PutBody, Request};
use coronet_net::{ErrorCode, Op, Quorum, RequestHeader, Status};
use coronet_ring::{KeyspaceId, PlacementTable};
use coronet_sim::SimEnv;
use futures_util::future::join_all;

use super::Options;
use super::requests::{build_strict_consistency, connect, fetch_topology, with_timeout};
use super::world::{PARTITIONS, World};
use crate::peer_network::NetworkConditions;
use crate::{Client, Reply};

const REPLICAS: u8 = 3;
const COORDINATOR: usize = 0;
const RESTARTED_HOST: usize = 1;
/// Too small to wait for their admission. Together they are twice the window of a link.
const MEDIUM_VALUES: usize = 1024;
const MEDIUM_VALUE_BYTES: usize = 31 << 10;
/// Together the values are four times the window of a link.
const LARGE_VALUES: usize = 64;
const LARGE_VALUE_BYTES: usize = 1 << 20;
/// One large value takes 10 s, twice the time after which a silent link is closed.
const SLOW_BYTES_PER_SECOND: u32 = 100 << 10;
const WRITES_DURING_OUTAGE: usize = 4000;
/// From the start of a node until it has the writes that it missed.
const MAX_HANDOFF_TIME: Duration = Duration::from_secs(5);
/// The deadline of each request, and the time for which it is repeated while the node is busy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const BUSY_BACKOFF: Duration = Duration::from_millis(100);

/// With more nodes than replicas, some requests come from a coordinator without a copy.
pub(super) fn complete_options(seed: u64, options: &Options) -> Options {
    Options {
        nodes: Some(4 + (seed % 3) as usize),
        faults: Some(Vec::new()),
        // Anti-entropy would deliver what the hints have not.
        without_anti_entropy: true,
        ..options.clone()
    }
}

/// A bulk run uses none of the drawn clients, keys and faults.
pub(super) fn describe_setting(world: &World) -> String {
    let bug = world.bug.map(|bug| format!(", bug {bug}")).unwrap_or_default();
    format!("{} nodes, N={REPLICAS}, bulk{bug}", world.hosts.len())
}

pub(super) fn run(world: &mut World) {
    world.hosts.iter_mut().for_each(|host| host.set_replicas(REPLICAS));
    world.use_large_engines();
    world.bootstrap();
    if let Err(violation) = run_episodes(world) {
        world.history.borrow_mut().violations.push(format!("bulk: {violation}"));
    }
}

fn run_episodes(world: &mut World) -> Result<(), String> {
    let client = BulkClient::connect(world)?;
    let bandwidth = world.rng.range(20, 125) as u32 * 1_000_000; // up to 1 Gbit/s
    limit_bandwidth(world, bandwidth);
    let keys = build_keys("medium", MEDIUM_VALUES);
    let value = &vec![1; MEDIUM_VALUE_BYTES];
    run_all(world, keys.iter().map(|key| client.put(key, value, Quorum::ALL)))?;
    let keys = build_keys("large", LARGE_VALUES);
    let value = &vec![1; LARGE_VALUE_BYTES];
    run_all(world, keys.iter().map(|key| client.put(key, value, Quorum::MAJORITY)))?;
    run_all(world, keys.iter().map(|key| client.expect_value(key, value)))?;
    limit_bandwidth(world, SLOW_BYTES_PER_SECOND);
    world.sim.block_on(client.put(b"slow", value, Quorum::ALL))?;
    limit_bandwidth(world, bandwidth);
    check_handoff(world, &client)?;
    let mut history = world.history.borrow_mut();
    history.acknowledged += (MEDIUM_VALUES + LARGE_VALUES + 1 + WRITES_DURING_OUTAGE) as u64;
    history.reads += LARGE_VALUES as u64;
    Ok(())
}

fn check_handoff(world: &mut World, client: &BulkClient) -> Result<(), String> {
    let topology = world.sim.block_on(fetch_topology(&client.env, &client.connection));
    let table = topology.and_then(|topology| PlacementTable::decode(&topology.table).ok());
    let table = table.ok_or("the coordinator reports no placement")?;
    world.stop_process(RESTARTED_HOST, false);
    world.run_for(Duration::from_secs(1));
    let keys = build_keys("missed", WRITES_DURING_OUTAGE);
    run_all(world, keys.iter().map(|key| client.put(key, b"small", Quorum::MAJORITY)))?;
    world.start_process(RESTARTED_HOST);
    world.run_for(MAX_HANDOFF_TIME);
    let network = world.directory.borrow()[RESTARTED_HOST].clone();
    let network = network.ok_or("the node does not start")?;
    let is_own = |key: &&Vec<u8>| {
        let replicas = table.preference_list(table.locate_key(key), REPLICAS);
        replicas.into_iter().any(|node| Some(node) == network.node_id())
    };
    // A sample shows the speed of the handoff; ordinary runs check that no hint is lost.
    let sample: Vec<_> = keys.iter().filter(is_own).step_by(20).collect();
    if sample.is_empty() {
        return Err("the restarted node is a replica of no key".to_owned());
    }
    let probes = sample.into_iter().map(async |key| {
        let copy = network.fetch_copy(PARTITIONS, KeyspaceId::DEFAULT, key).await.flatten();
        let key = key.escape_ascii();
        copy.map(drop).ok_or(format!("a node lacks {key} {MAX_HANDOFF_TIME:?} after its start"))
    });
    run_all(world, probes)
}

fn limit_bandwidth(world: &World, bytes_per_second: u32) {
    let bandwidth = Some(bytes_per_second);
    world.peer_network.set_conditions(NetworkConditions { bandwidth, ..world.normal_conditions });
}

fn build_keys(prefix: &str, count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| format!("{prefix}/{number}").into_bytes()).collect()
}

/// Starts all requests at once, and returns the first error.
fn run_all(
    world: &World,
    requests: impl Iterator<Item = impl Future<Output = Result<(), String>>>,
) -> Result<(), String> {
    world.sim.block_on(join_all(requests)).into_iter().collect()
}

/// Sends strict requests through one node.
struct BulkClient {
    env: SimEnv,
    connection: Rc<Client>,
}

impl BulkClient {
    fn connect(world: &World) -> Result<Self, String> {
        let env = world.sim.node_env("clients");
        let network = world.directory.borrow()[COORDINATOR].clone();
        let connection = world.sim.block_on(async { connect(&env, &network?).await });
        Ok(BulkClient { connection: connection.ok_or("the coordinator does not serve")?, env })
    }

    async fn put(&self, key: &[u8], value: &[u8], w: Quorum) -> Result<(), String> {
        let request = Request::Put(PutBody { key, context: b"", value });
        let reply = self
            .send_request(&request, RequestHeader { w, ..RequestHeader::new(Op::Put, 0) })
            .await;
        reply.map(drop).map_err(|why| format!("the write of {} {why}", key.escape_ascii()))
    }

    /// Reads all replicas, so that none can make up for a lost response of another.
    async fn expect_value(&self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let describe = |why: &str| format!("the read of {} {why}", key.escape_ascii());
        let header = RequestHeader { r: Quorum::ALL, ..RequestHeader::new(Op::Get, 0) };
        let reply =
            self.send_request(&Request::Get { key }, header).await.map_err(|why| describe(&why))?;
        match GetReply::decode(&reply.body) {
            Ok(siblings) if siblings.iter().map(|sibling| sibling.value).eq([value]) => Ok(()),
            _ => Err(describe("returns another value")),
        }
    }

    async fn send_request(
        &self,
        request: &Request<'_>,
        header: RequestHeader,
    ) -> Result<Reply, String> {
        let header = RequestHeader {
            consistency: build_strict_consistency(),
            deadline_us: REQUEST_TIMEOUT.as_micros() as u32, // 60 s fit
            ..header
        };
        let attempts = async {
            loop {
                let reply = self.connection.call(request, &header, None).await;
                let reply = reply.ok_or("loses its connection")?;
                match reply.header.status {
                    Status::Error(ErrorCode::Busy) => self.env.sleep(BUSY_BACKOFF).await,
                    Status::Error(code) => return Err(format!("fails with {code:?}")),
                    _ => return Ok(reply),
                }
            }
        };
        let reply = with_timeout(&self.env, REQUEST_TIMEOUT, attempts).await;
        reply.unwrap_or_else(|| Err(format!("takes more than {REQUEST_TIMEOUT:?}")))
    }
}
