//! Drives the topology log on this node: passes it messages and ticks, and runs its outputs.
//!
//! Outputs run one after the other: the state is written first, then a new topology is adopted and
//! spread by gossip, and messages are sent. While the disk is slow, this node drops incoming
//! messages; their senders repeat them.

use std::collections::VecDeque;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::peer::PeerMessage;
use coronet_ring::gossip::exchange::GossipEvent;
use coronet_ring::topology::log::{LogError, Output, TopologyLog};
use coronet_ring::topology::{Command, CommandError, StaleMark, StaleStep};
use coronet_ring::upgrade::ClusterVersion;
use coronet_ring::{NodeId, Topology};

use super::{Cluster, ClusterState};
use crate::node::state_file::TOPOLOGY_LOG;
use crate::node::{NodeEnv, to_micros};

/// While 64 outputs wait for the disk, this node drops further inputs.
const MAX_PENDING_OUTPUTS: usize = 64;
/// Pause before the state is written again after an error.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often this node repeats what it proposes.
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(1);

/// The topology log and its pending outputs.
pub(super) struct TopologyDriver {
    /// `None` before the first topology is known, and on a standalone node.
    log: Option<TopologyLog>,
    outputs: VecDeque<Output>,
    next_proposal: Nanos,
}

impl TopologyDriver {
    /// `stored`: the state that an earlier start has saved.
    pub(super) fn new(me: NodeId, stored: Option<&[u8]>) -> Result<Self, LogError> {
        let log = stored.map(|stored| TopologyLog::restore(me, stored)).transpose()?;
        Ok(TopologyDriver { log, outputs: VecDeque::new(), next_proposal: Nanos(0) })
    }

    pub(super) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.log.as_ref().is_some_and(TopologyLog::is_leader)
    }

    fn is_settled(&self) -> bool {
        self.log.as_ref().is_some_and(TopologyLog::is_settled)
    }

    fn propose_mark(&mut self, mark: StaleMark) {
        if let Some(log) = &mut self.log {
            let output = log.propose_mark(mark);
            self.push(output);
        }
    }

    fn pop_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn push(&mut self, output: Output) {
        if output != Output::default() {
            self.outputs.push_back(output);
        }
    }
}

impl<E: NodeEnv> Cluster<E> {
    /// Carries out the outputs of the topology log until there are none.
    pub(super) async fn run_topology_outputs(&self) {
        loop {
            let next = self.state_mut().topology.pop_output();
            let Some(output) = next else { break };
            if let Some(state) = &output.save {
                self.save_topology_log(state).await;
            }
            self.update_state(|state| state.on_topology_output(output));
        }
        self.inner.has_topology_task.set(false);
    }

    /// Retries until the write succeeds: the rest of the output depends on a durable state.
    async fn save_topology_log(&self, log: &[u8]) {
        let dir = self.state().config.data_dir.clone();
        let env = &self.inner.env;
        let mut is_reported = false;
        while let Err(error) = TOPOLOGY_LOG.write(env, &dir, log).await {
            if !is_reported {
                is_reported = true;
                env.log(&format!(
                    "cannot store the topology log: {error}; retrying; until then this node \
                     takes no part in changes of the cluster; check the disk"
                ));
            }
            env.sleep(WRITE_RETRY_DELAY).await;
        }
    }
}

impl<E: NodeEnv> ClusterState<E> {
    fn on_topology_output(&mut self, output: Output) {
        if let Some(topology) = output.topology {
            self.adopt_topology(topology);
        }
        for (node, message) in output.send {
            self.coordination.links_mut().send(node, &PeerMessage::TopologyLog(message));
        }
    }

    fn adopt_topology(&mut self, topology: Topology) {
        let version = topology.version();
        if self.members.gossip.adopt_topology(topology) {
            self.handle_gossip_events(vec![GossipEvent::TopologyAdopted(version)]);
        }
    }

    pub(super) fn on_topology_message(&mut self, from: NodeId, message: &[u8]) {
        let now = to_micros(self.env.now());
        self.open_topology_log();
        let driver = &mut self.topology;
        let Some(log) = driver.log.as_mut().filter(|_| driver.outputs.len() < MAX_PENDING_OUTPUTS)
        else {
            return;
        };
        match log.receive(from, message, now) {
            Ok(output) => driver.push(output),
            Err(error) => {
                driver.log = None;
                self.has_failed_topology_log = true;
                self.env.log(&error.to_string());
            }
        }
    }

    /// Initial nodes bootstrap the log with the first topology; nodes that join begin with an empty
    /// log.
    fn open_topology_log(&mut self) {
        let is_standalone = self.config.is_standalone();
        if self.topology.log.is_some() || self.has_failed_topology_log || is_standalone {
            return;
        }
        let Some(topology) = self.members.topology() else { return };
        let me = self.config.node_id();
        let is_bootstrapping = self.config.is_initial_node() && topology.version() == 1;
        self.topology.log = Some(match topology.table().node(me) {
            _ if is_bootstrapping => TopologyLog::bootstrap(me, topology.clone()),
            // A node in the placement table has stored a log before, so that log is lost.
            Some(_) => TopologyLog::forgotten(me),
            None => TopologyLog::new(me),
        });
    }

    pub(super) fn tick_topology(&mut self) {
        self.open_topology_log();
        let now = self.env.now();
        let random = self.env.random();
        let members = &self.members;
        let links = self.coordination.links();
        if let Some(log) = &mut self.topology.log
            && self.topology.outputs.len() < MAX_PENDING_OUTPUTS
        {
            let output =
                log.tick(to_micros(now), random, |node| members.is_alive(node, links, now));
            self.topology.push(output);
        }
        self.tick_upgrade();
        if now >= self.topology.next_proposal {
            self.topology.next_proposal = now.after(PROPOSAL_INTERVAL);
            self.finish_change();
            self.report_filled_partitions();
            self.reply_to_changes();
            self.retry_pending_changes();
            self.propose_stale_steps();
        }
        self.reply_to_changes();
        self.cleanup.tick(&self.env, &mut self.members.gossip, &mut self.saves);
        self.tick_transfer();
    }

    /// Adopts a raise that another node knows of, or commits one that is due.
    fn tick_upgrade(&mut self) {
        if self.members.gossip.adopt_cluster_version(self.upgrade.heard_version()) {
            let version = self.members.topology_version();
            self.handle_gossip_events(vec![GossipEvent::TopologyAdopted(version)]);
        }
        let Some(topology) = self.members.topology() else { return };
        self.upgrade.tick(&self.env, topology, &mut self.saves, self.coordination.links_mut());
        let Some(raise) = self.upgrade.find_raise(topology) else { return };
        if self.config.is_standalone() {
            self.adopt_topology(topology.apply_raise(raise));
        } else if let Some(log) = &mut self.topology.log
            && self.topology.outputs.is_empty()
        {
            let output = log.propose_raise(raise);
            self.topology.push(output);
        }
    }

    /// Ends the second stage of a change once every reachable node reads from the new replicas,
    /// and no cleanup is pending.
    fn finish_change(&mut self) {
        let Some(topology) = self.members.topology() else { return };
        let has_cleanup = self.members.gossip.has_members_in_cleanup();
        if topology.is_settling()
            && !has_cleanup
            && self.topology.is_leader()
            && self.is_placement_known()
        {
            let epoch = topology.table().epoch();
            // The leader repeats the proposal until the topology shows its effect.
            let _ = self.propose_command(&Command::Finish { epoch });
        }
    }

    /// The leader marks nodes as stale; each proposes its own return.
    fn propose_stale_steps(&mut self) {
        let overdue = self.absences.tick(&self.env, &self.members);
        let Some(topology) = self.members.topology() else { return };
        // A leader without a majority would append a command every second.
        let is_leader = self.topology.is_leader();
        if is_leader && !self.topology.is_settled() {
            return;
        }
        let command = match overdue.filter(|_| is_leader) {
            Some(node) if topology.cluster_version() > ClusterVersion::FIRST => {
                let horizon = self.collection.newest_horizon();
                return self.topology.propose_mark(StaleMark { node, horizon });
            }
            Some(node) => {
                Some(Command::Stale { node, step: StaleStep::MarkAbsent(self.collection.cycle()) })
            }
            None => self.collection.propose_return(topology),
        };
        if let Some(command) = command {
            // An error means that the step has been taken.
            let _ = self.propose_command(&command);
        }
    }

    /// Whether all reachable members choose replicas as this node does.
    pub(super) fn is_placement_known(&self) -> bool {
        let Some(topology) = self.members.topology() else { return false };
        let since = topology.placed_since();
        let now = self.env.now();
        self.members.iter().all(|member| {
            member.topology >= since
                || !self.members.is_alive(member.id, self.coordination.links(), now)
        })
    }

    /// Proposes a change of the topology. The proposal may be lost, so callers repeat it.
    ///
    /// # Errors
    /// When the command would not change the topology.
    pub(super) fn propose_command(&mut self, command: &Command) -> Result<(), CommandError> {
        let Some(known) = self.members.topology() else {
            return Err(CommandError::Outdated);
        };
        if let Some(log) = &mut self.topology.log {
            let output = log.propose(command, known)?;
            self.topology.push(output);
        }
        Ok(())
    }
}
