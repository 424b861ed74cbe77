//! Brings this node back into the cycles after it was marked as stale (decision 0052).
//!
//! The node remains in its old cycle until the last step, so all others refuse its copies. A
//! restart repeats all steps.

use std::ops::Range;
use std::time::Duration;

use coronet_ring::anti_entropy::session::Pull;
use coronet_ring::collection::cycles::Cycles;
use coronet_ring::topology::{Command, StaleNode, StaleStep};
use coronet_ring::{Cycle, Horizon, NodeId, PartitionId, Replication, Topology};

use super::{Collection, Phase};
use crate::node::NodeEnv;
use crate::node::cluster::membership::Members;
use crate::node::cluster::repair::copies::{CopyBatch, PartitionCopy};
use crate::node::message::CollectionTask;

pub(super) enum ReturnStep {
    Fencing,
    /// The range holds the partitions whose sessions are not planned yet.
    Comparing(Range<u32>),
    Resuming,
}

/// The versions of the topology for which a return was planned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ReturnPlan {
    returning_since: u64,
    placed_since: u64,
}

impl<E: NodeEnv> Collection<E> {
    /// The command that this node's return needs next.
    pub fn propose_return(&self, topology: &Topology) -> Option<Command> {
        let has_resumed = matches!(self.phase, Phase::Fetching(_));
        let step = match topology.stale_node(self.me)?.returning_since {
            None => StaleStep::BeginReturn,
            Some(_) if has_resumed => StaleStep::EndReturn(self.return_plan?.returning_since),
            Some(_) => return None,
        };
        Some(Command::Stale { node: self.me, step })
    }

    /// Returns the sessions that the caller must start.
    pub(super) fn continue_return(
        &mut self,
        members: &Members,
        keyspaces: &[Replication],
    ) -> Option<Vec<CopyBatch>> {
        if self.running_tasks > 0 || matches!(self.phase, Phase::Saving(..) | Phase::CatchingUp(_))
        {
            self.follow_cluster();
            return None;
        }
        let topology = members.topology()?;
        let stale = topology.stale_node(self.me)?;
        self.begin_return(topology, stale)?;
        let Phase::Returning(horizon, ref step) = self.phase else { return None };
        match step {
            ReturnStep::Fencing => {
                if self.run_on_cores(CollectionTask::Fence(horizon.cycle)) {
                    self.start_step(horizon, ReturnStep::Comparing(0..self.partitions));
                }
            }
            ReturnStep::Comparing(_) => {
                self.plan_comparisons(topology, stale.marked_in, keyspaces);
                if !self.copies.is_empty() {
                    return self.start_comparisons(members, keyspaces, horizon.cycle);
                }
                self.start_step(horizon, ReturnStep::Resuming);
            }
            ReturnStep::Resuming => {
                if self.run_on_cores(CollectionTask::Resume(horizon)) {
                    self.save_horizon(horizon);
                }
            }
        }
        None
    }

    /// Starts the first step unless it has been started; `None` while that is not possible yet.
    fn begin_return(&mut self, topology: &Topology, stale: StaleNode) -> Option<()> {
        let plan = ReturnPlan {
            returning_since: stale.returning_since?,
            placed_since: topology.placed_since(),
        };
        // Once one node waits for this one, the cluster advances by at most one more cycle. A node
        // on a new disk reports an old cycle at first, so a later report may restart the return.
        let peers = topology.nodes().into_iter().filter(|node| !topology.is_stale(*node));
        let horizon = peers.filter_map(|node| self.cycles.confirmed_horizon(node)).max()?;
        let goal = match self.phase {
            Phase::Returning(goal, _) => goal.cycle,
            _ => self.cycle(),
        };
        if self.return_plan == Some(plan) && !goal.is_outdated_in(horizon.cycle) {
            return Some(());
        }
        self.return_plan = None;
        if horizon.cycle.is_outdated_in(stale.marked_in) {
            return None;
        }
        // A restored disk may hold ghosts from before the mark, whose dots no replica has recorded.
        if self.cycle().is_outdated_in(stale.marked_in) {
            self.start_phase(Phase::CatchingUp(horizon), Duration::ZERO);
            return None;
        }
        self.return_plan = Some(plan);
        self.start_step(horizon.max(self.cycles.progress().horizon), ReturnStep::Fencing);
        Some(())
    }

    fn start_step(&mut self, horizon: Horizon, step: ReturnStep) {
        self.start_phase(Phase::Returning(horizon, step), Duration::ZERO);
    }

    /// Includes the partitions of other nodes, of which this one may have fallback copies.
    fn plan_comparisons(
        &mut self,
        topology: &Topology,
        marked_in: Cycle,
        keyspaces: &[Replication],
    ) {
        let Phase::Returning(_, ReturnStep::Comparing(unplanned)) = &mut self.phase else { return };
        self.copies.take_copied();
        while self.copies.count_free_slots(|_| true) > 0
            && let Some(partition) = unplanned.next()
        {
            let partition = PartitionId(partition as u16); // at most 2^15
            let mut planned = Vec::new();
            for subpartition in topology.split_partition(partition) {
                for &replication in keyspaces {
                    let keyspace = replication.keyspace;
                    for source in topology.find_collectors(marked_in, subpartition, replication) {
                        planned.push(PartitionCopy::new(subpartition, keyspace, source));
                    }
                }
            }
            if !planned.is_empty() {
                self.copies.insert(partition, planned);
            }
        }
    }

    fn start_comparisons(
        &mut self,
        members: &Members,
        keyspaces: &[Replication],
        cycle: Cycle,
    ) -> Option<Vec<CopyBatch>> {
        let topology = members.topology()?;
        let stable_point = self.progress().horizon.stable_point;
        let is_ready = |node| is_ready_source(&self.cycles, members, topology, node);
        let choose_pull = |copy: PartitionCopy, _: &[PartitionCopy]| {
            let replication = keyspaces.iter().find(|known| known.keyspace == copy.keyspace);
            let is_replica = replication
                .is_some_and(|known| topology.is_copy_needed(self.me, copy.subpartition, *known));
            Pull::Return { cycle, stable_point, is_replica }
        };
        Some(self.copies.start_due_copies(self.env.now(), is_ready, choose_pull))
    }
}

/// A source that knows of the return collects nothing, so its forgotten dots are final.
fn is_ready_source(cycles: &Cycles, members: &Members, topology: &Topology, node: NodeId) -> bool {
    members.is_reachable(node)
        && !topology.is_stale(node)
        && cycles.confirmed_horizon(node).is_some()
}
