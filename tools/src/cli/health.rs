//! How many partitions have lost replicas because nodes are down.

use std::fmt::Write as _;

use coronet_net::client::Topology;
use coronet_ring::NodeId;
use serde::Serialize;

/// Partitions by the number of live replicas, in the default keyspace.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Health {
    /// All replicas are alive.
    complete: usize,
    /// A majority of the replicas is alive, and at least one is down.
    degraded: usize,
    /// At most half of the replicas are alive: strict quorum requests fail.
    without_majority: usize,
    /// All replicas are down: only fallback replicas accept writes.
    without_replica: usize,
}

impl Health {
    pub(super) fn of(topology: &Topology) -> Health {
        let mut health = Health::default();
        let Some(table) = &topology.table else { return health };
        for subpartition in table.subpartitions() {
            let replicas = table.preference_list(subpartition, topology.replicas);
            let alive = replicas.iter().filter(|id| is_alive(topology, **id)).count();
            match alive {
                0 => health.without_replica += 1,
                _ if alive == replicas.len() => health.complete += 1,
                _ if alive > replicas.len() / 2 => health.degraded += 1,
                _ => health.without_majority += 1,
            }
        }
        health
    }

    pub(super) fn format_text(&self) -> String {
        let Health { complete, degraded, without_majority, without_replica } = self;
        let mut text = format!("partitions: {complete} with all replicas");
        for (count, what) in [
            (degraded, "with a majority"),
            (without_majority, "WITHOUT a majority: strict quorum requests fail"),
            (without_replica, "WITHOUT any: only fallback replicas accept writes"),
        ] {
            if *count > 0 {
                // Writing to a String cannot fail.
                let _ = write!(text, ", {count} {what}");
            }
        }
        text.push('\n');
        text
    }
}

fn is_alive(topology: &Topology, id: NodeId) -> bool {
    topology.node(id).is_some_and(|node| node.alive)
}

#[cfg(test)]
mod tests {
    use coronet_ring::{Epoch, PlacedNode, PlacementTable};

    use super::*;
    use crate::cli::cluster::tests::build_topology;

    fn measure_health(topology: &mut Topology, alive: [bool; 3]) -> Health {
        topology.nodes.iter_mut().zip(alive).for_each(|(node, alive)| node.alive = alive);
        Health::of(topology)
    }

    #[test]
    fn partitions_are_counted_by_live_replicas() {
        let mut topology = build_topology();
        let all = measure_health(&mut topology, [true; 3]);
        assert_eq!(all, Health { complete: 64, ..Health::default() });
        assert_eq!(all.format_text(), "partitions: 64 with all replicas\n");
        // Two of three nodes hold each partition, so a third of them does not need the dead node.
        let one = measure_health(&mut topology, [true, false, true]);
        assert!((20..=23).contains(&one.complete), "{one:?}");
        assert_eq!(one.degraded, 0, "{one:?}");
        assert_eq!(one.complete + one.without_majority, 64);
        assert!(one.format_text().contains("WITHOUT a majority"), "{}", one.format_text());
        let two = measure_health(&mut topology, [false, false, true]);
        assert!((20..=23).contains(&two.without_replica), "{two:?}");
        assert_eq!(two.complete, 0, "{two:?}");
        topology.replicas = 3;
        topology.table = {
            let placed = topology.nodes.iter().map(|node| PlacedNode {
                id: node.id,
                rack: node.rack.clone(),
                weight: 1,
            });
            Some(PlacementTable::create(Epoch(8), 64, 3, placed.collect()).unwrap())
        };
        let degraded = measure_health(&mut topology, [true, true, false]);
        assert_eq!(degraded, Health { degraded: 64, ..Health::default() });
        assert_eq!(degraded.format_text(), "partitions: 0 with all replicas, 64 with a majority\n");
    }
}
