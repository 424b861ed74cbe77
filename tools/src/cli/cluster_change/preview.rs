//! What a planned change moves, how long that takes, and which failures the result survives.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_ring::placement::{analyze_copysets, count_moves, measure_balance};
use coronet_ring::topology::spread::{find_critical_rack, spread_voters};
use coronet_ring::{KeyspaceId, NodeId, PlacementTable, Subpartition};
use coronet_text::{format_bytes, format_duration};
use serde::Serialize;

use super::plan::ChangePlan;
use super::resize::{Resize, list_resizes};
use super::view::{ClusterView, StatsByNode};
use crate::cli::ring_plan::RingPlan;

/// Replicas and copysets are those of the first keyspace whose N changes, or else of the default
/// one; bytes and time cover all keyspaces.
#[derive(Debug, Serialize)]
pub(super) struct Preview {
    /// Present if the change splits the partitions: their number before and after.
    #[serde(skip_serializing_if = "Option::is_none")]
    split: Option<(u32, u32)>,
    resizes: Vec<Resize>,
    #[serde(flatten)]
    moves: RingPlan,
    #[serde(flatten)]
    volume: Option<Volume>,
    copysets: usize,
    copyset_size: usize,
    loss_probability: f64,
    max_peers: usize,
    critical_racks: BTreeSet<String>,
    voters: PlannedVoters,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Volume {
    /// Estimated from the size on disk: compressed, and with the versions that compaction has not
    /// dropped yet.
    bytes: u64,
    /// Time of the slowest receiver, if only its `cluster.transfer_rate` limits it.
    seconds: u64,
}

/// The voters that the present leader would choose after the change.
#[derive(Debug, Serialize)]
struct PlannedVoters {
    by_rack: BTreeMap<String, usize>,
    critical_rack: Option<String>,
}

impl PlannedVoters {
    fn new(view: &ClusterView, target: &PlacementTable) -> PlannedVoters {
        let mut candidates: Vec<_> = target.nodes().iter().collect();
        candidates.sort_by_cached_key(|node| {
            let mut present = view.voters.nodes.iter();
            let voter = present.find(|voter| voter.node == node.id.to_string());
            (voter.is_none(), voter.is_none_or(|voter| voter.state != "leader"))
        });
        let voters = spread_voters(candidates, target.nodes().len());
        let mut by_rack = BTreeMap::new();
        voters.iter().for_each(|voter| *by_rack.entry(voter.rack.clone()).or_default() += 1);
        PlannedVoters { by_rack, critical_rack: find_critical_rack(&voters).map(str::to_owned) }
    }

    fn format_text(&self) -> String {
        let racks: Vec<_> =
            self.by_rack.iter().map(|(rack, count)| format!("{count} in {rack}")).collect();
        let verdict = match &self.critical_rack {
            Some(rack) => format!("no change is possible while {rack} is down"),
            None => "the cluster can change while any one rack is down".to_owned(),
        };
        format!("voters: {}; {verdict}\n", racks.join(", "))
    }
}

impl Preview {
    pub fn new(view: &ClusterView, plan: &ChangePlan, stats: &StatsByNode) -> Preview {
        let resizes = list_resizes(view, plan);
        let mut warnings = find_warnings(view, plan);
        warnings.extend(resizes.iter().filter_map(Resize::find_warning));
        let shown = plan.counts.keys().next().unwrap_or(&KeyspaceId::DEFAULT);
        let (old, new) = derive_placements(view, plan, *shown);
        let copysets = analyze_copysets(&new);
        let before = view.topology.table().subpartition_count();
        let after = new.subpartition_count();
        Preview {
            split: (after > before).then_some((before, after)),
            moves: RingPlan::new(count_moves(&old, &new), &measure_balance(&new), |id| {
                view.name(id)
            }),
            volume: estimate_volume(view, plan, stats),
            copysets: copysets.count,
            copyset_size: copysets.size,
            loss_probability: copysets.loss_probability,
            max_peers: copysets.max_peers,
            critical_racks: copysets.critical_racks,
            voters: PlannedVoters::new(view, &plan.target),
            resizes,
            warnings,
        }
    }

    /// `verb`: "would move" or "moves".
    pub fn format_text(&self, verb: &str) -> String {
        let data = match &self.volume {
            Some(volume) => format!(
                "about {}, which takes {} at cluster.transfer_rate, or longer if disks or network are slower",
                format_bytes(volume.bytes),
                format_duration(Duration::from_secs(volume.seconds.max(1)))
            ),
            None => {
                "size unknown, because no node with data responds at its client address".to_owned()
            }
        };
        let racks = match Vec::from_iter(self.critical_racks.iter().cloned()).join(" or ") {
            none if none.is_empty() => {
                "every key retains its quorum if any one rack fails".to_owned()
            }
            racks => format!("some keys lose their quorum if {racks} fails"),
        };
        let mut text: String = self.resizes.iter().map(|resize| format!("{resize}\n")).collect();
        if let Some((before, after)) = self.split {
            text += &format!("{before} partitions become {after}; this cannot be undone\n");
        }
        text += &format!(
            "{}data: {data}\nracks: {racks}\ncopysets: {}; losing {} random nodes at once loses data with \
             a probability of {:.2} %; a node shares data with up to {} others\n",
            self.moves.format_text(verb),
            self.copysets,
            self.copyset_size,
            self.loss_probability * 100.0,
            self.max_peers
        );
        text += &self.voters.format_text();
        text.extend(self.warnings.iter().map(|warning| format!("warning: {warning}\n")));
        text
    }
}

/// The placement of a keyspace before and after the change.
fn derive_placements(
    view: &ClusterView,
    plan: &ChangePlan,
    keyspace: KeyspaceId,
) -> (PlacementTable, PlacementTable) {
    let n = view.replicas.get(&keyspace).copied().unwrap_or(1);
    let new_n = plan.counts.get(&keyspace).copied().unwrap_or(n);
    (plan.source.limited_to(n), plan.target.limited_to(new_n))
}

fn estimate_volume(view: &ClusterView, plan: &ChangePlan, stats: &StatsByNode) -> Option<Volume> {
    let mut bytes = 0;
    let mut throttled_bytes = BTreeMap::<NodeId, u64>::new();
    for keyspace in view.replicas.keys() {
        let (old, new) = derive_placements(view, plan, *keyspace);
        let partition_bytes = estimate_partition_bytes(&old, *keyspace, stats)?;
        // The rate covers what both sides read to compare a partition, once per old replica.
        let passes = 2 * old.list(Subpartition::default()).count() as u64;
        for (node, partitions) in count_moves(&old, &new).receivers {
            let received = partition_bytes * partitions as u64;
            bytes += received;
            *throttled_bytes.entry(node).or_default() += received * passes;
        }
        // If the set shrinks, the remaining replicas compare themselves with the others.
        if new.list(Subpartition::default()).count() < old.list(Subpartition::default()).count() {
            for share in measure_balance(&new).nodes {
                let compared = partition_bytes * share.partitions as u64;
                *throttled_bytes.entry(share.id).or_default() += compared * (passes - 2);
            }
        }
    }
    let rate = |node| stats.get(&node).or(stats.values().next())?.get("cluster.transfer_rate");
    let times =
        throttled_bytes.into_iter().filter_map(|(node, bytes)| bytes.checked_div(rate(node)?));
    Some(Volume { bytes, seconds: times.max().unwrap_or(0) })
}

/// Mean size of one replica of a partition, on the nodes that have responded.
fn estimate_partition_bytes(
    table: &PlacementTable,
    keyspace: KeyspaceId,
    stats: &StatsByNode,
) -> Option<u64> {
    let mut bytes = 0;
    let mut partitions = 0;
    for share in measure_balance(table).nodes {
        let Some(stats) = stats.get(&share.id) else { continue };
        let size = |part| stats.get(&format!("keyspace.{}.{part}_bytes", keyspace.0)).unwrap_or(0);
        bytes += size("memtable") + size("table") + size("blob");
        partitions += share.partitions as u64;
    }
    bytes.checked_div(partitions)
}

fn find_warnings(view: &ClusterView, plan: &ChangePlan) -> Vec<String> {
    let table = view.topology.table();
    let mut warnings = Vec::new();
    for node in table.nodes() {
        let advice = match (view.reachable.contains(&node.id), plan.lost.contains(&node.id)) {
            (false, false) => {
                "is down, and the change waits for its data: start it, or add --remove"
            }
            (true, true) => "is up, but its data is not copied: --leave would lose nothing",
            (false, true) if view.list_superseded().any(|id| id == node.id) => {
                "has returned without its data, and replaces its former self: writes and deletions \
                 that only that one has are lost"
            }
            (false, true) => {
                "is given up: writes and deletions that only removed nodes have are lost"
            }
            (true, false) => continue,
        };
        warnings.push(format!("{} {advice}", view.name(node.id)));
    }
    for id in view.list_superseded().filter(|id| table.node(*id).is_none()) {
        warnings
            .push(format!("node {id}, which ran at {} without data, is forgotten", view.name(id)));
    }
    let with_data = plan.target.nodes().iter().filter(|node| node.weight > 0).count();
    let counts = view.replicas.iter().map(|(keyspace, n)| plan.counts.get(keyspace).unwrap_or(n));
    if let Some(n) = counts.max().filter(|n| usize::from(**n) > with_data) {
        warnings.push(format!(
            "afterwards keyspaces with N = {n} have only {with_data} of their replicas, and survive \
             fewer failures: add nodes"
        ));
    }
    let n = view.replicas.values().copied().min().unwrap_or(1);
    let lists = plan.source.subpartitions().map(|at| plan.source.preference_list(at, n));
    let lost = lists.filter(|list| plan.has_lost_all(list)).count();
    if lost > 0 {
        warnings.push(format!(
            "keyspaces with N = {n} lose all data of {lost} partitions: use --leave for nodes \
             that can still run"
        ));
    }
    warnings
}
