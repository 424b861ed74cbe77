//! Mutations that crowd on a node without a copy of their key. `CORONET_SIM_SEED` selects the seeds.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::Mutation;
use coronet_ring::{KeyspaceId, PartitionMap, Replication, Subpartition};
use coronet_sim::Rng;
use coronet_sim_cluster::cluster::world::PARTITIONS;
use futures_util::future::{join, join_all};

use crate::hot_keys::{mutate_key, rush, start_available};
use crate::parallel::map_seeds;
use crate::script::{START_TIME, Script};

/// Returns the key of a hash that only hosts 1 and 2 store.
fn start_with_hash(fields: usize) -> (Script, String) {
    let script = start_available("N=2", None);
    let (topology, node) = (script.fetch_topology(0), script.find_node(0));
    let map = PartitionMap::new(PARTITIONS, 1).unwrap();
    let is_remote = |key: &String| {
        let leaf = Subpartition::of_key(map.partition_of(key.as_bytes()), key.as_bytes());
        !topology.serving_replicas(leaf, Replication::new(KeyspaceId::DEFAULT, 2)).contains(&node)
    };
    let key = (0..100).map(|it| format!("hash{it}")).find(is_remote).unwrap();
    let fields = Vec::from_iter((0..fields).map(|field| format!("field{field} x")));
    script.redis(0, &format!("HSET {key} {}", fields.join(" ")));
    (script, key)
}

#[test]
fn each_gets_its_own_result() {
    let (script, key) = start_with_hash(800);
    let commands = Vec::from_iter((0..120).map(|it| format!("HINCRBY {key} new{it} {it}")));
    let (replies, _) = rush(&script, 1, &commands, "engine.writes");
    assert_eq!(replies, Vec::from_iter((0..120).map(|it| it.to_string())));
    let removals = (0..120).map(|it| Mutation::remove_fields([format!("new{it}")]));
    assert_eq!(mutate_key(&script, key.as_bytes(), &[], removals), 120);
    let commands = Vec::from_iter((0..120).map(|it| format!("HDEL {key} field{it}")));
    let (replies, _) = rush(&script, 1, &commands, "engine.writes");
    assert_eq!(replies, ["1"; 120]);
    assert_eq!(script.redis(1, &format!("HLEN {key}")), "680");
}

#[test]
fn refused_mutations_get_their_usual_error() {
    let (script, key) = start_with_hash(1);
    let command = format!("SADD {key} member");
    let clients = (0..40).map(|_| script.exchange_redis(0, &command));
    let replies = script.block_on(join_all(clients));
    assert!(replies.iter().all(|reply| reply.starts_with("-WRONGTYPE")), "{replies:?}");
}

/// Each client increments a field of its own while a link fails. Returns the writes that were
/// acknowledged, those in doubt, and those whose fields contradict their replies.
fn run_with_fault(seed: u64) -> [usize; 3] {
    let (mut script, key) = start_with_hash(1);
    let mut rng = Rng::new(seed);
    let (env, network) = (&script.client_env(), &script.world.peer_network);
    let clients = join_all((0..60).map(async |client| {
        env.sleep(Duration::from_micros(100 * client)).await;
        script.exchange_redis(0, &format!("HINCRBY {key} {client} 1")).await
    }));
    let fault = async {
        env.sleep(Duration::from_micros(rng.below(6000))).await;
        let (from, to) = [(0, 1), (0, 2), (1, 0), (2, 0), (1, 2), (2, 1)][rng.below(6) as usize];
        match rng.below(3) {
            0 => network.cut(from, to),
            1 => network.reset_between(from, to),
            _ => script.cut_off(to),
        }
    };
    let (replies, ()) = script.block_on(join(clients, fault));
    script.world.peer_network.heal(script.world.normal_conditions);
    script.world.run_for(3 * START_TIME);
    let mut counts = [0; 3];
    for (client, reply) in replies.iter().enumerate() {
        let is_in_doubt = reply.contains("in doubt") || reply.contains("possibly applied");
        match &script.redis(1, &format!("HGET {key} {client}"))[..] {
            "1" if reply == ":1\r\n" => counts[0] += 1,
            "1" | "$-1" if is_in_doubt => counts[1] += 1,
            "$-1" if reply.starts_with('-') => {}
            stored => {
                println!("seed {seed}: field {client} is {stored} after {reply:?}");
                counts[2] += 1;
            }
        }
    }
    counts
}

#[test]
fn failed_link_loses_and_doubles_nothing() {
    let runs = map_seeds(0..12, run_with_fault);
    let [written, in_doubt, wrong] =
        [0, 1, 2].map(|at| runs.iter().map(|it| it[at]).sum::<usize>());
    println!("{} faults, {written} writes acknowledged, {in_doubt} in doubt", runs.len());
    assert!(wrong == 0 && written > 0 && in_doubt > 0);
}
