//! How many partitions have lost replicas because nodes are down or rebuild them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use coronet_net::client::Topology;
use coronet_ring::NodeId;
use serde::Serialize;

use super::node_reports::NodeReport;

/// Partitions by the number of replicas that are alive and not being rebuilt, in the default keyspace.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Health {
    /// All replicas serve.
    complete: usize,
    /// A majority of the replicas serves, and at least one does not.
    degraded: usize,
    /// At most half of the replicas serve: strict quorum requests fail.
    without_majority: usize,
    /// All replicas are down: only fallback replicas accept writes.
    without_replica: usize,
}

impl Health {
    /// `reports` are in the order of `topology.nodes`.
    pub(super) fn of(topology: &Topology, reports: &[NodeReport]) -> Health {
        let reports: BTreeMap<_, _> =
            topology.nodes.iter().map(|node| node.id).zip(reports).collect();
        let mut health = Health::default();
        let Some(table) = &topology.table else { return health };
        for subpartition in table.subpartitions() {
            let replicas = table.preference_list(subpartition, topology.replicas);
            let alive = replicas.iter().filter(|id| is_alive(topology, **id));
            let is_rebuilding = |id: &NodeId| {
                reports.get(id).is_some_and(|it| it.is_rebuilding(subpartition.partition))
            };
            let serving = alive.clone().filter(|id| !is_rebuilding(id)).count();
            match alive.count() {
                0 => health.without_replica += 1,
                _ if serving == replicas.len() => health.complete += 1,
                _ if serving > replicas.len() / 2 => health.degraded += 1,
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
    use coronet_ring::placement::create_table;
    use coronet_ring::{Epoch, PlacedNode};

    use super::*;
    use crate::cli::cluster::tests::build_topology;

    fn measure_health(topology: &mut Topology, alive: [bool; 3]) -> Health {
        topology.nodes.iter_mut().zip(alive).for_each(|(node, alive)| node.alive = alive);
        Health::of(topology, &[])
    }

    #[test]
    fn rebuild_counts_for_its_partitions_or_else_for_all() {
        let mut topology = build_topology();
        measure_health(&mut topology, [true; 3]);
        for (status, without_majority) in [
            (r#"{"concerns": [], "rebuilding": [3, 9]}"#, 2),
            (r#"{"concerns": [{"kind": "rebuilding", "text": ""}]}"#, 64),
        ] {
            let reports = [status; 3].map(|status| serde_json::from_str(status).unwrap());
            let expected =
                Health { complete: 64 - without_majority, without_majority, ..Health::default() };
            assert_eq!(Health::of(&topology, &reports), expected);
        }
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
            Some(create_table(Epoch(8), 64, 3, placed.collect()).unwrap())
        };
        let degraded = measure_health(&mut topology, [true, true, false]);
        assert_eq!(degraded, Health { degraded: 64, ..Health::default() });
        assert_eq!(degraded.format_text(), "partitions: 0 with all replicas, 64 with a majority\n");
    }
}
