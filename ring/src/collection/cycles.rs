//! The cycles of garbage collection, as one node knows them.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Cycle, Hlc, Horizon, NodeId};
use coronet_probe::{Bug, seeded};

use crate::bytes::Reader;
use crate::gossip::state::Gossip;

/// Cycles from recording garbage until the other replicas fetch it.
const FETCH_DELAY: u64 = 2;
/// Cycles from recording garbage until its collection; the fewest that outlast every ghost.
const COLLECTION_DELAY: u64 = 6;

/// What a node reports to [others](Cycles::find_recipients).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    pub horizon: Horizon,
    /// The latest cycle in which any node reported a disturbance.
    pub disturbed_in: Cycle,
    /// The latest cycle under which this node may have recorded garbage, as of its last finish.
    pub last_garbage: Cycle,
    /// The version of the placement and the stale nodes for which this node has finished the cycle;
    /// 0 until then.
    pub finished_for: u64,
    /// When the replicas that this node compares were last equal; 0 if not since its start.
    pub equal_at: Hlc,
    /// The [version](crate::Topology::stale_version) of the stale nodes that this node knows.
    pub stale_version: u64,
}

impl Progress {
    fn has_finished(&self, cycle: Cycle, placed_since: u64) -> bool {
        self.horizon.cycle == cycle && self.finished_for == placed_since
    }

    /// A node has reported all garbage of cycle `due` once it has finished the following cycle.
    fn has_reported_garbage(&self, due: Cycle, present: Cycle) -> bool {
        let cycle = self.horizon.cycle;
        cycle >= present || (cycle > due && self.finished_for != 0)
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        self.horizon.write(into);
        into.extend_from_slice(&self.disturbed_in.0.to_le_bytes());
        into.extend_from_slice(&self.last_garbage.0.to_le_bytes());
        into.extend_from_slice(&self.finished_for.to_le_bytes());
        into.extend_from_slice(&self.equal_at.0.to_le_bytes());
        into.extend_from_slice(&self.stale_version.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Progress {
            horizon: Horizon::read(reader)?,
            disturbed_in: Cycle(reader.u64()?),
            last_garbage: Cycle(reader.u64()?),
            finished_for: reader.u64()?,
            equal_at: Hlc(reader.u64()?),
            stale_version: reader.u64()?,
        })
    }
}

#[derive(Debug)]
pub struct Cycles {
    me: NodeId,
    own: Progress,
    peers: BTreeMap<NodeId, Progress>,
}

impl Cycles {
    /// A start counts as a disturbance, because the previous process may not have reported one.
    pub fn new(me: NodeId, horizon: Horizon) -> Self {
        let cycle = horizon.cycle;
        let own =
            Progress { horizon, disturbed_in: cycle, last_garbage: cycle, ..Progress::default() };
        Cycles { me, own, peers: BTreeMap::new() }
    }

    pub fn progress(&self) -> Progress {
        self.own
    }

    pub fn cycle(&self) -> Cycle {
        self.own.horizon.cycle
    }

    /// The nodes that need this one's progress: those that fetch its garbage, and the first node of
    /// the placement table. The first node ends the cycle and reports that, with all disturbances,
    /// to every member.
    pub fn find_recipients(&self, gossip: &Gossip) -> BTreeSet<NodeId> {
        // The first node may be stale, and a returning one needs the reports of all.
        if let Some(topology) = gossip.topology().filter(|known| !known.has_stale_nodes())
            && let table = topology.table()
            && let Some(first) = table.nodes().first().filter(|first| first.id != self.me)
        {
            let n =
                gossip.keyspaces().map(|keyspace| topology.serving_n(keyspace.replication())).max();
            let mut recipients = table.find_peers(self.me, n.unwrap_or(table.max_replicas()));
            recipients.insert(first.id);
            // Cycles do not wait for a member without data that is cut off from the first node.
            recipients.extend(gossip.other_nodes().filter(|node| table.node(*node).is_none()));
            return recipients;
        }
        gossip.other_nodes().collect()
    }

    pub fn on_progress(&mut self, from: NodeId, progress: Progress) {
        self.own.disturbed_in = self.own.disturbed_in.max(progress.disturbed_in);
        self.peers.insert(from, progress);
    }

    pub fn record_disturbance(&mut self) {
        self.own.disturbed_in = self.own.disturbed_in.max(self.cycle());
    }

    pub fn record_garbage(&mut self, cycle: Cycle) {
        self.own.last_garbage = self.own.last_garbage.max(cycle);
    }

    /// The cycle whose garbage the replicas fetch from each other now.
    pub fn fetchable_cycle(&self) -> Option<Cycle> {
        self.cycle().checked_sub(FETCH_DELAY)
    }

    /// Whether `peer` may have recorded garbage in the cycle `due`.
    pub fn has_garbage_of(&self, peer: NodeId, due: Cycle) -> bool {
        let report =
            self.peers.get(&peer).filter(|report| report.has_reported_garbage(due, self.cycle()));
        report.is_none_or(|report| report.last_garbage >= due)
    }

    /// The newest cycle whose garbage may be collected now.
    pub fn collectable_cycle(&self) -> Option<Cycle> {
        self.cycle().checked_sub(COLLECTION_DELAY).filter(|cycle| *cycle >= self.own.disturbed_in)
    }

    /// Records that this node has finished the cycle under the placement version `placed_since`.
    pub fn finish_cycle(&mut self, placed_since: u64, equal_at: Hlc) {
        self.own.finished_for = placed_since;
        self.own.equal_at = equal_at;
    }

    /// Call only while no garbage is being collected: a returning node relies on the report.
    pub fn adopt_stale_version(&mut self, version: u64) {
        if version != self.own.stale_version {
            self.own.stale_version = version;
            self.record_disturbance();
        }
    }

    /// The horizon of a peer that knows the same stale nodes as this node.
    pub fn confirmed_horizon(&self, peer: NodeId) -> Option<Horizon> {
        let report = self.peers.get(&peer)?;
        (report.stale_version == self.own.stale_version).then_some(report.horizon)
    }

    /// The horizon of a node that is ahead of this one. Ignores nodes with a newer list of stale
    /// nodes, which may include this one.
    pub fn horizon_ahead(&self) -> Option<Horizon> {
        let peers = self.peers.values().filter(|peer| peer.stale_version <= self.own.stale_version);
        let newest = peers.map(|peer| peer.horizon).max();
        newest.filter(|horizon| horizon.cycle > self.cycle())
    }

    /// The horizon of the next cycle, if all `nodes` have finished this one for the placement.
    pub fn next_horizon(&self, nodes: &BTreeSet<NodeId>, placed_since: u64) -> Option<Horizon> {
        let mut equal_at = Vec::new();
        for node in nodes {
            let report = if *node == self.me { Some(&self.own) } else { self.peers.get(node) };
            match report.filter(|report| report.has_finished(self.cycle(), placed_since)) {
                Some(report) => equal_at.push(report.equal_at),
                None if seeded(Bug::AbsentNodeIgnored) => {}
                None => return None,
            }
        }
        let earliest = *equal_at.iter().min()?;
        let known = self.own.horizon.stable_point;
        // A stable point from clocks that were all ahead would classify new values as ghosts.
        let were_clocks_set_back = earliest > Hlc(0) && equal_at.iter().all(|at| *at < known);
        let stable_point = if were_clocks_set_back { earliest } else { known.max(earliest) };
        Some(Horizon { cycle: Cycle(self.cycle().0.saturating_add(1)), stable_point })
    }

    pub fn enter_cycle(&mut self, horizon: Horizon) {
        self.own.horizon = horizon;
        self.own.finished_for = 0;
    }
}

#[cfg(test)]
mod tests;
