//! Logs that are lost or put back, and a new log after the loss of a majority.

use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::topology::log::RefoundError;
use coronet_ring::upgrade::{Release, Upgrade};

use super::*;

/// A cluster at the newest version, whose nodes exchange reports.
fn start_world(seed: u64) -> World {
    let mut world = World::new(seed);
    let mut upgrade = Upgrade::new(NodeId(1), Release::this(), Some(ClusterVersion::NEWEST));
    for id in world.first.nodes() {
        upgrade.on_announcement(id, upgrade.own().clone());
    }
    world.first = world.first.apply_raise(upgrade.find_raise(&world.first).unwrap());
    world.first.nodes().into_iter().for_each(|id| world.add_node(id, true));
    world.has_reports = true;
    settle(&mut world);
    world
}

fn settle(world: &mut World) {
    for _ in 0..400 {
        world.run_faultless_round();
        let (a, b) = (world.pick_node(), world.pick_node());
        world.exchange_topologies(a, b);
    }
}

/// The leader comes last.
fn start_three() -> (World, [NodeId; 3]) {
    let mut world = DEFAULT_SEEDS.map(start_world).find(|world| world.nodes.len() == 3).unwrap();
    let mut ids = [1, 2, 3].map(NodeId);
    ids.sort_by_key(|id| log(&mut world, *id).is_leader());
    (world, ids)
}

fn log(world: &mut World, id: NodeId) -> &mut TopologyLog {
    world.nodes.get_mut(&id).unwrap().log.as_mut().unwrap()
}

fn propose_departure(world: &mut World, leader: NodeId, is_followed_by_cancel: bool) {
    let known = world.first.clone();
    let target = rebalance_table(known.table(), Epoch(2), vec![to_placed_node(leader)]).unwrap();
    let begin = Command::Begin { target, lost: [].into(), counts: [].into() };
    let output = log(world, leader).propose(&begin, &known).unwrap();
    world.nodes.get_mut(&leader).unwrap().outputs.push_back(output);
    if is_followed_by_cancel {
        let known = known.apply(&begin).unwrap();
        let output = log(world, leader).propose(&Command::Cancel { epoch: Epoch(2) }, &known);
        world.nodes.get_mut(&leader).unwrap().outputs.push_back(output.unwrap());
    }
    settle(world);
}

#[test]
fn versions_stay_unique_while_any_logs_are_lost() {
    for seed in select_seeds().filter(|seed| seed % 4 == 0) {
        println!("seed {seed}");
        let mut world = start_world(seed);
        for step in 0..STEPS_PER_SEED {
            world.run_step();
            let id = world.pick_node();
            if step % 500 == 0 {
                world.crash_node(id);
                world.messages.retain(|(_, to, _)| *to != id);
                let saved = TopologyLog::forgotten(id).tick(0, 0, |_| false).save;
                world.nodes.get_mut(&id).unwrap().disk = saved;
            }
        }
        world.heal_cluster();
    }
}

#[test]
fn voter_with_a_lost_or_old_log_is_removed_before_it_votes_again() {
    for is_copy in [false, true] {
        let (mut world, [victim, _, leader]) = start_three();
        let copy = TopologyLog::restore(victim, world.nodes[&victim].disk.as_ref().unwrap());
        propose_departure(&mut world, leader, true);
        *log(&mut world, victim) =
            if is_copy { copy.unwrap() } else { TopologyLog::forgotten(victim) };
        assert!((0..200).any(|_| {
            world.run_faultless_round();
            !log(&mut world, leader).voters().contains(&victim)
        }));
        settle(&mut world);
        assert_eq!(log(&mut world, victim).voters().len(), 3);
        assert_eq!(world.find_newest_topology().founding(), 0);
    }
}

#[test]
fn logs_that_are_all_put_back_make_no_version_again() {
    let (mut world, ids) = start_three();
    let copies = ids.map(|id| world.nodes[&id].disk.clone().unwrap());
    propose_departure(&mut world, ids[2], true);
    world.messages.clear();
    for (id, copy) in ids.into_iter().zip(copies) {
        world.crash_node(id);
        world.nodes.get_mut(&id).unwrap().disk = Some(copy);
    }
    world.heal_cluster();
    assert!(world.find_newest_topology().founding() > 0);
}

#[test]
fn pending_change_is_shown_and_can_be_withdrawn() {
    let (mut world, [a, b, leader]) = start_three();
    let away = [a, b].map(|id| world.nodes.remove_entry(&id).unwrap());
    propose_departure(&mut world, leader, false);
    let pending = log(&mut world, leader).survey().pending.clone().unwrap();
    assert_eq!(pending.description, "a change that adds 0 and removes 2 of the nodes");
    let now = world.now;
    assert!(log(&mut world, leader).withdraw_change(pending.epoch.unwrap(), now));
    settle(&mut world);
    world.nodes.extend(away);
    settle(&mut world);
    assert!(world.find_newest_topology().change().is_none());
    assert_eq!(log(&mut world, a).survey().pending, None);
}

#[test]
fn new_log_needs_a_lost_majority_and_knows_what_it_has_bypassed() {
    let (mut world, [survivor, _, leader]) = start_three();
    let first = world.first.clone();
    let refound = |world: &mut World| {
        let now = world.now;
        log(world, survivor).refound(&first, now, &|node| node == survivor)
    };
    assert_eq!(refound(&mut world), Err(RefoundError::HasMajority));
    let away = world.nodes.remove_entry(&survivor).unwrap();
    propose_departure(&mut world, leader, true);
    let missed = world.find_newest_topology();
    world.nodes = [away].into();
    world.messages.clear();
    settle(&mut world);
    assert_eq!(world.find_newest_topology(), first);
    assert_eq!(refound(&mut world), Ok(()));
    settle(&mut world);
    assert!(log(&mut world, survivor).survey().can_decide);
    let founded = world.find_newest_topology();
    assert!(founded.has_bypassed(&missed) && !founded.has_bypassed(&first));
}
