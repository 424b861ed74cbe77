//! The procedures of `docs/operating/OPERATIONS.md`.

use std::collections::BTreeSet;

use coronet_net::Status;
use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::Command;
use coronet_ring::topology::log::RefoundRequest;
use coronet_ring::{Epoch, NodeId, PlacedNode, Topology};

use super::Outcome;
use super::site::{RACKS, Site};
use crate::cluster::requests::RESPONSE_TIMEOUT;

/// The nodes of the hosts that run.
pub(super) fn list_running_nodes(site: &Site) -> Vec<PlacedNode> {
    let hosts = site.world.hosts[site.hosts()].iter().filter(|host| host.is_running);
    hosts
        .filter_map(|it| {
            Some(PlacedNode { id: it.node?, rack: it.settings().rack.clone(), weight: 1 })
        })
        .collect()
}

/// `coronet cluster commit`, with `--remove` for all but `nodes`.
pub(super) fn plan_change(known: &Topology, nodes: Vec<PlacedNode>) -> Option<Command> {
    let target = rebalance_table(known.table(), Epoch(known.table().epoch().0 + 1), nodes).ok()?;
    let lost = known.nodes().into_iter().filter(|node| target.node(*node).is_none()).collect();
    Some(Command::Begin { target, lost, counts: [].into() })
}

/// `coronet cluster commit --weight`.
pub(super) fn plan_new_weights(site: &mut Site, at: usize) -> Option<Command> {
    let mut nodes = list_running_nodes(site);
    nodes.iter_mut().for_each(|node| node.weight += site.world.rng.below(3) as u32); // below 3
    plan_change(&site.fetch_topology(at)?, nodes)
}

/// Adds one node per rack, then the others rack by rack.
pub(super) fn grow_cluster(site: &mut Site) -> Outcome {
    restore_order(site)?;
    let racks: Vec<_> = (0..RACKS).map(|rack| site.list_rack_of(rack)).collect();
    for mut hosts in std::iter::once((0..RACKS).collect()).chain(racks) {
        hosts.retain(|at| !site.world.hosts[*at].is_running);
        hosts.iter().try_for_each(|at| site.join(*at, 0, None))?;
        restore_order(site)?;
    }
    Ok(())
}

/// Gives commands until exactly the running nodes have data, all of it, and all voters are up.
pub(super) fn restore_order(site: &mut Site) -> Outcome {
    let running: Vec<_> = site.hosts().filter(|at| site.world.hosts[*at].is_running).collect();
    site.wait_until("all nodes run", |site| {
        running.iter().all(|at| site.fetch_topology(*at).is_some())
    })?;
    let nodes = list_running_nodes(site);
    let ids: BTreeSet<NodeId> = nodes.iter().map(|node| node.id).collect();
    let voters = [0, 1, 1, 3, 3, 3].get(nodes.len()).copied().unwrap_or(5);
    site.wait_until("the cluster is in order", |site| {
        let at = running[site.world.rng.index(running.len())];
        let Some(known) = site.fetch_topology(at) else { return false };
        let is_stuck =
            known.nodes().iter().any(|node| !ids.contains(node) && !known.is_lost(*node));
        let command = match (known.change(), known.target()) {
            (None, _) if known.nodes() == ids => {
                return running.iter().all(|at| is_in_order(site, *at, &known, voters));
            }
            (None, _) => plan_change(&known, nodes.clone()),
            (_, Some(target)) if is_stuck => Some(Command::Cancel { epoch: target.epoch() }),
            _ => is_stuck.then_some(Command::Finish { epoch: known.table().epoch() }),
        };
        command.and_then(|command| site.send_command(at, &command));
        false
    })
}

fn is_in_order(site: &Site, at: usize, known: &Topology, voters: u64) -> bool {
    site.read_counter(at, "cluster.voters_up") >= Some(voters)
        && site.read_counter(at, "cluster.can_change") == Some(1)
        && site.read_counter(at, "node.incomplete_partitions") == Some(0)
        && site.fetch_topology(at).as_ref() == Some(known)
}

/// `coronet cluster refound`.
pub(super) fn refound_log(site: &mut Site, at: usize) -> Outcome {
    site.wait_until("the log is founded again", |site| {
        let request = site.fetch_topology(at).map(|known| RefoundRequest::new(&known).encode());
        site.read_counter(at, "cluster.can_change") == Some(1)
            || request.and_then(|it| site.send_change(at, &it, RESPONSE_TIMEOUT))
                == Some(Status::Ok)
    })
}

pub(super) fn begin_a_change(site: &mut Site) -> Outcome {
    site.wait_until("a change begins", |site| {
        let at = site.pick_host();
        plan_new_weights(site, at).and_then(|it| site.send_command(at, &it)) == Some(Status::Ok)
    })
}

pub(super) fn complete_a_change(site: &mut Site) -> Outcome {
    begin_a_change(site)?;
    restore_order(site)
}
