//! The topology log under lost, late and repeated messages, crashes that lose unsynced state, torn
//! writes, lost disks and changing members: all nodes see the same versions, none is lost, and once
//! the faults end the cluster can change again.
//!
//! `CORONET_SIM_SEED=7` or `0..10000` selects the seeds.

mod recovery;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use coronet_ring::placement::{create_table, rebalance_table};
use coronet_ring::topology::Command;
use coronet_ring::topology::log::{Output, TopologyLog};
use coronet_ring::{Epoch, NodeId, PlacedNode, Topology};

use crate::rng::Rng;

const DEFAULT_SEEDS: Range<u64> = 0..100;
const STEPS_PER_SEED: usize = 5000;
const TICK_MICROS: u64 = 50_000;

fn to_placed_node(node: NodeId) -> PlacedNode {
    PlacedNode { id: node, rack: format!("r{}", node.0 % 3), weight: 1 }
}

struct SimNode {
    /// `None` while the node is down.
    log: Option<TopologyLog>,
    disk: Option<Vec<u8>>,
    /// Outputs that wait for execution; the first may be partly written.
    outputs: VecDeque<Output>,
    /// The newest topology that the node has received, from the log or by gossip.
    known: Topology,
    is_initial_node: bool,
}

struct World {
    rng: Rng,
    now: u64,
    nodes: BTreeMap<NodeId, SimNode>,
    first: Topology,
    messages: Vec<(NodeId, NodeId, Vec<u8>)>,
    /// Nodes that reach only each other.
    cut_off: BTreeSet<NodeId>,
    /// Every version that a node has published.
    versions: BTreeMap<u64, Vec<u8>>,
    next_id: u128,
    /// Nodes that lost their disk while they may still be voters or members.
    lost: BTreeSet<NodeId>,
    /// Without reports, nodes neither readmit a voter nor found a new log.
    has_reports: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng(seed);
        let initial_nodes = [1, 1, 2, 3, 3, 5, 6][rng.draw_below(7)];
        let nodes: Vec<_> = (1..=initial_nodes).map(|id| to_placed_node(NodeId(id))).collect();
        let first = Topology::first(create_table(Epoch(1), 4, 3, nodes).unwrap());
        let mut world = World {
            rng,
            now: 0,
            nodes: BTreeMap::new(),
            first,
            messages: Vec::new(),
            cut_off: BTreeSet::new(),
            versions: BTreeMap::new(),
            next_id: initial_nodes + 1,
            lost: BTreeSet::new(),
            has_reports: false,
        };
        (1..=initial_nodes).for_each(|id| world.add_node(NodeId(id), true));
        world
    }

    fn add_node(&mut self, id: NodeId, is_initial_node: bool) {
        let log = match is_initial_node {
            true => TopologyLog::bootstrap(id, self.first.clone()),
            false => TopologyLog::new(id),
        };
        let known = self.first.clone();
        let node = SimNode {
            log: Some(log),
            disk: None,
            outputs: VecDeque::new(),
            known,
            is_initial_node,
        };
        self.nodes.insert(id, node);
    }

    fn pick_node(&mut self) -> NodeId {
        let at = self.rng.draw_below(self.nodes.len());
        *self.nodes.keys().nth(at).unwrap()
    }

    fn is_linked(&self, a: NodeId, b: NodeId) -> bool {
        self.cut_off.contains(&a) == self.cut_off.contains(&b)
    }

    fn tick_node(&mut self, id: NodeId) {
        let random = self.rng.next_u64();
        let up: BTreeSet<NodeId> =
            self.nodes.iter().filter(|(_, node)| node.log.is_some()).map(|(id, _)| *id).collect();
        let reachable: BTreeSet<NodeId> =
            up.into_iter().filter(|other| self.is_linked(id, *other)).collect();
        let peers: Vec<_> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        let node = self.nodes.get_mut(&id).unwrap();
        if let Some(log) = &mut node.log {
            if self.has_reports {
                let is_reachable = |other| reachable.contains(&other);
                let output = log.follow_cluster(&node.known, &peers, self.now, &is_reachable);
                node.outputs.push_back(output);
            }
            let output = log.tick(self.now, random, |other| reachable.contains(&other));
            node.outputs.push_back(output);
        }
    }

    /// Executes the oldest output of a node.
    fn run_output(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(Output { save, topology, send }) = node.outputs.pop_front() else { return };
        if save.is_some() {
            node.disk = save;
        }
        if let Some(topology) = topology {
            let mut bytes = Vec::new();
            topology.encode(&mut bytes);
            assert_eq!(Topology::decode(&bytes).unwrap(), topology);
            let published = self.versions.entry(topology.version()).or_insert(bytes.clone());
            assert_eq!(*published, bytes, "two topologies of version {}", topology.version());
            if topology.version() > node.known.version() {
                node.known = topology;
            }
        }
        self.messages.extend(send.into_iter().map(|(to, bytes)| (id, to, bytes)));
    }

    fn deliver_message(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let at = self.rng.draw_below(self.messages.len());
        let (from, to, bytes) = match self.rng.is_hit(10) {
            true => self.messages[at].clone(), // arrives again later
            false => self.messages.swap_remove(at),
        };
        let is_linked = self.is_linked(from, to);
        let Some(node) = self.nodes.get_mut(&to).filter(|_| is_linked) else { return };
        if let Some(log) = &mut node.log {
            let output = log.receive(from, &bytes, self.now).unwrap();
            node.outputs.push_back(output);
        }
    }

    fn exchange_topologies(&mut self, a: NodeId, b: NodeId) {
        if self.is_linked(a, b) {
            let newest = [a, b].map(|id| self.nodes[&id].known.clone());
            let newest = newest.into_iter().max_by_key(Topology::version).unwrap();
            for id in [a, b] {
                self.nodes.get_mut(&id).unwrap().known = newest.clone();
            }
        }
    }

    fn crash_node(&mut self, id: NodeId) {
        let torn = self.rng.next_u64() as usize;
        let node = self.nodes.get_mut(&id).unwrap();
        node.log = None;
        // A torn write of the state must never decode as a complete state.
        if let Some(Output { save: Some(bytes), .. }) = node.outputs.front()
            && let Some(part) = bytes.get(..torn % bytes.len())
        {
            assert!(TopologyLog::restore(id, part).is_err());
        }
        node.outputs.clear();
    }

    fn restart_node(&mut self, id: NodeId) {
        let first = self.first.clone();
        let node = self.nodes.get_mut(&id).unwrap();
        if node.log.is_none() {
            node.log = Some(match &node.disk {
                Some(stored) => TopologyLog::restore(id, stored).unwrap(),
                None if node.is_initial_node => TopologyLog::bootstrap(id, first),
                None => TopologyLog::new(id),
            });
            if self.has_reports {
                self.tick_node(id);
            }
        }
    }

    /// Destroys a node's disk, unless an earlier lost node is still a voter or member.
    fn lose_disk(&mut self, id: NodeId) {
        let logs = || self.nodes.values().filter_map(|node| node.log.as_ref());
        let trusted: BTreeSet<NodeId> = logs().flat_map(TopologyLog::voters).collect();
        let newest = self.find_newest_topology();
        self.lost.retain(|lost| trusted.contains(lost) || newest.nodes().contains(lost));
        // A leader must know that there are enough voters.
        let are_enough = trusted.len() >= 3
            && logs().any(|log| {
                let voters = log.voters().into_iter();
                log.is_leader() && log.is_settled() && voters.eq(trusted.iter().copied())
            });
        if self.lost.is_empty() && logs().count() == self.nodes.len() && are_enough {
            self.nodes.remove(&id);
            self.lost.insert(id);
        }
    }

    fn find_newest_topology(&self) -> Topology {
        let known = self.nodes.values().map(|node| &node.known);
        known.max_by_key(|topology| topology.version()).unwrap().clone()
    }

    fn propose_command(&mut self, id: NodeId) {
        let known = self.nodes[&id].known.clone();
        let command = match (known.change(), known.target()) {
            (None, _) => self.plan_change(&known),
            (_, Some(target)) if self.rng.is_hit(10) => Command::Cancel { epoch: target.epoch() },
            (_, Some(target)) => {
                let unfilled =
                    target.nodes().iter().map(|node| (node.id, known.list_unfilled(node.id)));
                let (node, partitions) =
                    unfilled.into_iter().find(|(_, unfilled)| !unfilled.is_empty()).unwrap();
                Command::Filled { epoch: target.epoch(), node, partitions }
            }
            _ => Command::Finish { epoch: known.table().epoch() },
        };
        // Planning may have shut down the proposing node.
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if let Some(log) = &mut node.log
            && let Ok(output) = log.propose(&command, &known)
        {
            node.outputs.push_back(output);
        }
    }

    fn plan_change(&mut self, known: &Topology) -> Command {
        let mut members: Vec<NodeId> = known.table().nodes().iter().map(|node| node.id).collect();
        let lost = members.iter().position(|id| self.lost.contains(id));
        if let Some(at) = lost.or((members.len() > 1 && self.rng.is_hit(40)).then_some(0)) {
            members.remove(at);
        }
        if members.is_empty() || members.len() < 7 && self.rng.is_hit(60) {
            members.push(self.provide_spare_node(known));
        }
        let epoch = Epoch(known.table().epoch().0 + 1);
        let nodes = members.into_iter().map(to_placed_node).collect();
        let target = rebalance_table(known.table(), epoch, nodes).unwrap();
        Command::Begin { target, lost: self.lost.clone(), counts: [].into() }
    }

    /// Returns a running node that is not a member yet. Shuts down all but two removed nodes.
    fn provide_spare_node(&mut self, known: &Topology) -> NodeId {
        let others = self.nodes.keys().copied().filter(|id| !known.nodes().contains(id));
        let (removed, spare): (Vec<_>, Vec<_>) = others.partition(|id| known.is_removed(*id));
        removed.iter().skip(2).for_each(|id| drop(self.nodes.remove(id)));
        spare.first().copied().unwrap_or_else(|| {
            let id = NodeId(self.next_id);
            self.next_id += 1;
            self.add_node(id, false);
            id
        })
    }

    fn run_step(&mut self) {
        self.now += self.rng.next_u64() % TICK_MICROS;
        let id = self.pick_node();
        match self.rng.draw_below(1000) {
            0..380 => self.deliver_message(),
            380..740 => self.run_output(id),
            740..840 => self.tick_node(id),
            840..900 => self.propose_command(id),
            900..954 => {
                let other = self.pick_node();
                self.exchange_topologies(id, other);
            }
            954..960 => self.crash_node(id),
            960..985 => self.restart_node(id),
            985..988 if !self.has_reports => self.lose_disk(id),
            988..991 => {
                self.cut_off = (0..self.rng.draw_below(4)).map(|_| self.pick_node()).collect();
            }
            991..995 => self.cut_off.clear(),
            _ => {
                let lost = self.messages.len() / 4;
                (0..lost).for_each(|_| {
                    let at = self.rng.draw_below(self.messages.len());
                    self.messages.swap_remove(at);
                });
            }
        }
    }

    fn run_faultless_round(&mut self) {
        self.now += TICK_MICROS;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.tick_node(id);
            while !self.nodes[&id].outputs.is_empty() {
                self.run_output(id);
            }
        }
        for (from, to, bytes) in std::mem::take(&mut self.messages) {
            let Some(node) = self.nodes.get_mut(&to) else { continue };
            let output = node.log.as_mut().unwrap().receive(from, &bytes, self.now).unwrap();
            node.outputs.push_back(output);
        }
    }

    /// Without faults, the cluster finishes what it began and can change again.
    fn heal_cluster(&mut self) {
        self.cut_off.clear();
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids.iter().for_each(|id| self.restart_node(*id));
        let goal = self.find_newest_topology().version() + 6;
        for round in 0..4000 {
            self.run_faultless_round();
            let id = self.pick_node();
            let other = self.pick_node();
            self.exchange_topologies(id, other);
            if round % 5 == 0 {
                self.propose_command(id);
            }
            if self.find_newest_topology().version() >= goal {
                return;
            }
        }
        panic!("the cluster cannot change any more: {:?}", self.describe_nodes());
    }

    fn describe_nodes(&self) -> Vec<(NodeId, bool, Vec<NodeId>, u64)> {
        let describe = |(id, node): (&NodeId, &SimNode)| {
            let log = node.log.as_ref().unwrap();
            (*id, log.is_leader(), log.voters(), node.known.version())
        };
        self.nodes.iter().map(describe).collect()
    }
}

fn select_seeds() -> Range<u64> {
    let Ok(text) = std::env::var("CORONET_SIM_SEED") else { return DEFAULT_SEEDS };
    match text.split_once("..") {
        Some((from, to)) => from.parse().unwrap()..to.parse().unwrap(),
        None => text.parse().unwrap()..text.parse::<u64>().unwrap() + 1,
    }
}

#[test]
fn all_nodes_see_the_same_versions_and_none_is_lost() {
    let mut versions = 0;
    for seed in select_seeds() {
        let run = std::panic::catch_unwind(|| {
            let mut world = World::new(seed);
            (0..STEPS_PER_SEED).for_each(|_| world.run_step());
            let published = world.versions.keys().max().copied().unwrap_or(0);
            world.heal_cluster();
            assert!(world.find_newest_topology().version() > published);
            published
        });
        match run {
            Ok(published) => versions += published,
            Err(panic) => {
                eprintln!("failed with seed {seed}; repeat with CORONET_SIM_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    eprintln!("{versions} versions in {} runs", select_seeds().count());
    assert!(versions > select_seeds().count() as u64, "the runs hardly change anything");
}

#[test]
fn voter_with_a_replaced_disk_completes_a_majority() {
    let worlds = DEFAULT_SEEDS.map(World::new).filter(|world| world.nodes.len() == 3);
    for (run, mut world) in worlds.enumerate() {
        world.has_reports = true;
        (0..400).for_each(|_| world.run_faultless_round());
        let mut ids: Vec<NodeId> = world.nodes.keys().copied().collect();
        ids.sort_by_key(|id| world.nodes[id].log.as_ref().unwrap().is_leader());
        world.nodes.get_mut(&ids[0]).unwrap().log = Some(TopologyLog::forgotten(ids[0]));
        (0..100).for_each(|_| world.run_faultless_round());
        // Even runs lose the other follower, odd runs the leader.
        let lost = ids[1 + run % 2];
        world.nodes.remove(&lost);
        world.lost.insert(lost);
        world.heal_cluster();
    }
}

#[test]
fn removal_waits_until_the_other_voters_are_a_majority() {
    fn propose(world: &mut World, id: NodeId, build: impl Fn(&Topology) -> Command) {
        let node = world.nodes.get_mut(&id).unwrap();
        let log = node.log.as_mut().unwrap();
        let known = log.topology().unwrap().clone();
        node.outputs.extend(log.propose(&build(&known), &known));
    }
    fn take_out(known: &Topology, id: NodeId, lost: BTreeSet<NodeId>) -> Command {
        let nodes = known.table().nodes().iter().filter(|node| node.id != id).cloned().collect();
        let target =
            rebalance_table(known.table(), Epoch(known.table().epoch().0 + 1), nodes).unwrap();
        Command::Begin { target, lost, counts: [].into() }
    }
    let mut world = DEFAULT_SEEDS.map(World::new).find(|world| world.nodes.len() == 3).unwrap();
    (0..400).for_each(|_| world.run_faultless_round());
    let mut ids: Vec<NodeId> = world.nodes.keys().copied().collect();
    ids.sort_by_key(|id| world.nodes[id].log.as_ref().unwrap().is_leader());
    let leader = ids[2];
    // A canceled departure leaves three members with one voter.
    propose(&mut world, leader, |known| take_out(known, ids[0], [].into()));
    (0..100).for_each(|_| world.run_faultless_round());
    propose(&mut world, leader, |it| Command::Cancel { epoch: it.target().unwrap().epoch() });
    propose(&mut world, leader, |it| Command::Finish { epoch: it.table().epoch() });
    assert_eq!(world.nodes[&leader].log.as_ref().unwrap().voters(), [leader]);
    let has_begun = (0..200).any(|_| {
        propose(&mut world, leader, |known| take_out(known, leader, [leader].into()));
        world.run_faultless_round();
        world.find_newest_topology().is_lost(leader)
    });
    assert!(has_begun);
    world.nodes.remove(&leader);
    world.lost.insert(leader);
    world.heal_cluster();
}
