//! Measures how soon a restarted node serves again, and how soon the others use it.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::Quorum;
use coronet_ring::KeyspaceId;

use super::Options;
use super::requests::{self, GetRequest, connect};
use super::world::World;

const RESTARTED_HOST: usize = 0;
/// Pause before a refused read is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Times since the restarted process was ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryTimes {
    pub replicas: u8,
    /// Time until strict reads of all replicas succeed through the restarted node.
    pub restarted: Duration,
    /// Time until strict reads of all replicas succeed through another node.
    pub other: Duration,
    /// Reads that the restarted node has refused.
    pub refusals: u32,
}

/// Kills one of three nodes and restarts it after `downtime`.
///
/// # Panics
/// If the node does not start.
pub fn measure_restart(seed: u64, downtime: Duration) -> RecoveryTimes {
    let options = Options::new(3, &[]).seconds(1);
    let mut world = World::new(seed, &options);
    world.bootstrap();
    world.stop_process(RESTARTED_HOST, false);
    world.run_for(downtime);
    world.start_process(RESTARTED_HOST);
    while world.directory.borrow()[RESTARTED_HOST].is_none() {
        world.run_for(Duration::from_millis(1));
    }
    let ready_at = world.sim.elapsed();
    let refusals = wait_for_reads(&world, RESTARTED_HOST);
    let restarted = world.sim.elapsed() - ready_at;
    wait_for_reads(&world, RESTARTED_HOST + 1);
    let other = world.sim.elapsed() - ready_at;
    let replicas = world.history.borrow().replicas;
    RecoveryTimes { replicas, restarted, other, refusals }
}

/// Reads eight keys from all replicas through a node, and retries until each read succeeds. Returns
/// the number of retries.
fn wait_for_reads(world: &World, host: usize) -> u32 {
    let mut retries = 0;
    let network = world.directory.borrow()[host].clone();
    let Some(network) = network else { panic!("node {} is down", host + 1) };
    let env = world.sim.node_env("reader");
    world.sim.block_on(async {
        let Some(client) = connect(&env, &network).await else {
            panic!("cannot connect to node {}", host + 1)
        };
        for key in 0_u8..8 {
            let key = [b'k', key];
            let read = GetRequest::new_strict(KeyspaceId::DEFAULT, &key, Quorum::ALL);
            while requests::get(&env, &client, &read).await.is_err() {
                retries += 1;
                env.sleep(RETRY_PAUSE).await;
            }
        }
    });
    retries
}
