//! Changes of the placement while nodes gossip.

use coronet_ring::placement::rebalance_table;
use coronet_ring::placement::table::PlacedNode;
use coronet_ring::{Epoch, PlacementTable, Topology};

use super::check;
use super::node::{Host, to_node_id};
use super::world::World;

impl World {
    /// Changes the placement by one node.
    pub(super) fn change_placement(&mut self) {
        let Some(old) = self.latest.clone() else { return };
        let mut nodes: Vec<PlacedNode> = old.nodes().to_vec();
        let at = self.rng.index(self.hosts.len());
        match nodes.iter().position(|node| node.id == to_node_id(at)) {
            Some(found) if nodes.len() > 1 => drop(nodes.remove(found)),
            Some(_) => return,
            None if self.removed.contains(&at) => return,
            None => {
                let rack = self.hosts[at].rack.clone();
                nodes.push(PlacedNode { id: to_node_id(at), rack, weight: 100 });
            }
        }
        if let Some(new) = self.decide_placement(&old, nodes) {
            self.report.violations.extend(check::find_change_violations(&old, &new));
        }
    }

    /// Adds all hosts to the placement.
    pub(super) fn place_all_hosts(&mut self) {
        let placed = |(at, host): (usize, &Host)| PlacedNode {
            id: to_node_id(at),
            rack: host.rack.clone(),
            weight: 100,
        };
        let nodes = self.hosts.iter().enumerate().map(placed).collect();
        if let Some(old) = self.latest.clone() {
            self.decide_placement(&old, nodes);
        }
    }

    /// Makes a new placement and gives it to one node.
    fn decide_placement(
        &mut self,
        old: &PlacementTable,
        nodes: Vec<PlacedNode>,
    ) -> Option<PlacementTable> {
        match rebalance_table(old, Epoch(old.epoch().0 + 1), nodes) {
            Ok(new) => {
                self.report.violations.extend(check::find_placement_violations(&new));
                if let Some(node) = self.draw_node() {
                    node.gossip.borrow_mut().adopt_topology(Topology::first(new.clone()));
                    node.store_view();
                }
                self.latest = Some(new.clone());
                Some(new)
            }
            Err(error) => {
                self.report.violations.push(format!("placement: {error}"));
                None
            }
        }
    }
}
