//! Typed values that two regions write.

use std::time::Duration;

use coronet_net::codec::{PutBody, Request};
use coronet_net::{Mutation, Op, Quorum, RequestHeader, Status, TypedValue};
use coronet_ring::data_types::read_value;
use coronet_ring::{KeyspaceId, ObjectRef};
use coronet_sim_cluster::cluster::Options;
use coronet_sim_cluster::cluster::relays::Relays;
use coronet_sim_cluster::cluster::requests::connect;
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

#[test]
fn counter_that_two_regions_write_sheds_its_actors_and_stays_exact() {
    let options = Options {
        nodes: Some(2),
        faults: Some(Vec::new()),
        repair_interval: Some(3),
        ..Options::default()
    };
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
