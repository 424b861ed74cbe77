//! Checks that after a change of the topology only replicas have copies and sums of a partition.

use std::rc::Rc;
use std::time::Duration;

use coronet_ring::{Replication, Topology};

use super::history::History;
use super::world::{PARTITIONS, World};
use super::{membership, rebalance};
use crate::NodeTransport;

/// Time for a change to begin in the healed cluster, and for the operator to see it.
const CHANGE_START_DELAY: Duration = Duration::from_secs(3);

/// Makes a last change without clients, whose writes would leave new copies on fallback replicas.
pub(super) fn check_cleanup(world: &mut World) {
    let Some(operator) = world.operator.clone() else { return };
    let topology = || operator.borrow().view.as_ref().map(|view| view.topology.clone());
    let before = topology();
    let mut rng = world.rng.fork();
    rebalance::start_change(world, &mut rng, None);
    world.run_for(CHANGE_START_DELAY);
    membership::wait_until_settled(world);
    let Some(after) = topology().filter(|after| Some(after) != before.as_ref()) else { return };
    let nodes: Vec<_> = world.directory.borrow().iter().flatten().map(Rc::clone).collect();
    let keys = world.history.borrow().keys();
    for node in &nodes {
        for key in &keys {
            let found =
                world.sim.block_on(find_leftover(node, key, &after, &world.history.borrow()));
            found.iter().for_each(|what| world.history.borrow_mut().report_violation(key, what));
        }
    }
}

async fn find_leftover(
    node: &Rc<NodeTransport>,
    key: &[u8],
    topology: &Topology,
    history: &History,
) -> Option<String> {
    let id = node.node_id()?;
    let rules = history.rules(key);
    let subpartition = topology.table().locate_key(key);
    if topology
        .serving_replicas(subpartition, Replication::new(rules.keyspace, history.defined_n))
        .contains(&id)
    {
        return None;
    }
    if node.fetch_copy(PARTITIONS, rules.keyspace, key).await?.is_some() {
        return Some(format!("leftover: node {id} is not a replica, but has a copy"));
    }
    let mut sums = node.fetch_leaf_sums(PARTITIONS, rules.keyspace, subpartition.partition).await?;
    subpartition.leaves().retain(&mut sums);
    // FIFO compaction drops objects without changing the sums.
    (!rules.is_fifo && sums.iter().any(|sum| *sum != 0))
        .then(|| format!("leftover: node {id} is not a replica, but has sums of {subpartition}"))
}
