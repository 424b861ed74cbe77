//! Typed values and transactions that two regions write.

use std::time::Duration;

use coronet_net::codec::{PutBody, Request};
use coronet_net::{Mutation, Op, Quorum, RequestHeader, Status, TypedValue};
use coronet_probe::Bug;
use coronet_ring::data_types::read_value;
use coronet_ring::{KeyspaceId, ObjectRef};
use coronet_sim_cluster::cluster::Options;
use coronet_sim_cluster::cluster::relays::Relays;
use coronet_sim_cluster::cluster::requests::{call_redis, connect};
use coronet_sim_cluster::cluster::world::{PARTITIONS, World};

const KEY: &[u8] = b"count";

fn increment(region: &World, host: usize) {
    let env = region.sim.node_env("clients");
    let node = region.directory.borrow()[host].clone().unwrap();
    let value = &Mutation::increment(1).encode();
    let request = Request::Mutate(PutBody { key: KEY, context: &[], value });
    let header = RequestHeader { w: Quorum(1), ..RequestHeader::new(Op::Mutate, 0) };
    region.sim.block_on(async {
        let client = connect(&env, &node).await.unwrap();
        assert_eq!(client.call(&request, &header, None).await.unwrap().header.status, Status::Ok);
        client.disconnect();
    });
}

fn start_regions(bug: Option<Bug>) -> (World, Relays) {
    let options = Options { bug, ..Options::new(2, &[]).short_cycles() };
    let draw_regions = |seed| {
        let world = World::new(seed, &options);
        let partner = world.draw_partner(&options);
        [world, partner]
    };
    let is_replicated = |region: &World| region.history.borrow().replicas > 1;
    let [mut world, mut partner] =
        (0..100).map(draw_regions).find(|regions| regions.iter().all(is_replicated)).unwrap();
    world.bootstrap();
    partner.bootstrap();
    world.partner = Some(Box::new(partner));
    let relays = Relays::pair_regions(&world).unwrap();
    (world, relays)
}

/// Runs each command in its region while the two are apart, and returns the value that both have.
fn merge_commands(commands: &[(usize, &str)], bug: Option<Bug>) -> String {
    let (mut world, relays) = start_regions(bug);
    let send = |region: &World, command: &str| {
        let node = region.directory.borrow()[0].clone().unwrap();
        let env = region.sim.node_env("clients");
        let reply = region.sim.block_on(call_redis(&env, node, command)).unwrap();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        reply.lines().last().unwrap().to_owned()
    };
    relays.cut_regions_apart(&mut world, |world| {
        for (region, command) in commands {
            send(world.regions().nth(*region).unwrap(), command);
            world.run_for(Duration::from_secs(1));
        }
    });
    world.run_for(Duration::from_secs(30));
    let values: Vec<_> = world.regions().map(|region| send(region, "GET k")).collect();
    assert_eq!(values[0], values[1]);
    values[0].clone()
}

fn check_merge(bug: Bug, commands: &[(usize, &str)], expected: &str) {
    assert_eq!(merge_commands(commands, None), expected);
    if cfg!(debug_assertions) {
        assert_ne!(merge_commands(commands, Some(bug)), expected, "{bug}");
    }
}

#[test]
fn transactions_that_create_a_quota_in_two_regions_add_up() {
    let quota = "MULTI\nSET k 0 NX\nINCRBY k 500\nEXEC";
    check_merge(Bug::AmountFoldedIntoStart, &[(0, quota), (1, quota)], "1000");
}

#[test]
fn later_number_wins_although_the_earlier_one_is_converted_last() {
    let commands = [(0, "SET k 10"), (1, "SET k 200"), (1, "INCR k"), (0, "INCR k")];
    check_merge(Bug::ConversionDatesNumber, &commands, "202");
}

#[test]
#[ignore = "simulates a heavy load"]
fn counter_that_two_regions_write_sheds_its_actors_and_stays_exact() {
    let (mut world, relays) = start_regions(None);
    for _ in 0..260 {
        world.stop_process(1, false);
        world.start_process(1);
        world.run_for(Duration::from_secs(1));
        increment(&world, 1);
    }
    let write_everywhere = |world: &mut World| {
        world.regions().for_each(|region| (0..2).for_each(|host| increment(region, host)));
        world.run_for(Duration::from_secs(2));
    };
    for round in 0..200 {
        match round % 20 {
            0 => relays.cut_regions_apart(&mut world, write_everywhere),
            _ => write_everywhere(&mut world),
        }
    }
    world.run_for(Duration::from_secs(20));
    for node in world.regions().flat_map(|region| region.directory.borrow().clone()).flatten() {
        let copy = world.sim.block_on(node.fetch_copy(PARTITIONS, KeyspaceId::DEFAULT, KEY));
        let copy = copy.unwrap().unwrap();
        let object = ObjectRef::decode(&copy).unwrap();
        assert_eq!(read_value(&object, 0).unwrap(), Some(TypedValue::Counter(260 + 800)));
        assert!(object.vector().len() < 32, "{} actors", object.vector().len());
    }
}
