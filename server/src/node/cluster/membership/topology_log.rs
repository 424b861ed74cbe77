//! Drives the topology log on this node: passes it messages and ticks, and queues its outputs.
//!
//! Outputs run one after the other: the state is written first, then a new topology is adopted and
//! spread by gossip, and messages are sent. While the disk is slow, this node drops incoming
//! messages; their senders repeat them.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::topology::log::{LogError, Output, Survey, TopologyLog};
use coronet_ring::topology::{ClusterVersion, Command, CommandError, StaleMark, VersionRaise};

use super::members::Members;
use crate::node::cluster::config::ClusterConfig;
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
    /// The log knows the topology of this node.
    is_following: bool,
}

impl TopologyDriver {
    /// `stored`: the state that an earlier start has saved.
    pub(super) fn new(me: NodeId, stored: Option<&[u8]>) -> Result<Self, LogError> {
        let log = stored.map(|stored| TopologyLog::restore(me, stored)).transpose()?;
        Ok(TopologyDriver {
            log,
            outputs: VecDeque::new(),
            next_proposal: Nanos(0),
            is_following: false,
        })
    }

    /// Initial nodes bootstrap the log with the first topology; nodes that join begin with an empty
    /// log.
    pub(super) fn open_log(
        &mut self,
        config: &ClusterConfig,
        members: &Members,
        heard: ClusterVersion,
    ) {
        let is_standalone = config.is_standalone();
        if self.log.is_some() || is_standalone {
            return;
        }
        let Some(topology) = members.topology() else { return };
        let me = config.node_id();
        // A raise leaves the version of the topology as it is, but shows that the log has begun.
        let is_raised = topology.cluster_version().max(heard) > ClusterVersion::FIRST;
        let is_bootstrapping = config.is_initial_node() && topology.version() == 1 && !is_raised;
        self.log = Some(match topology.table().node(me) {
            _ if is_bootstrapping => TopologyLog::bootstrap(me, topology.clone()),
            // A node in the placement table has stored a log before, so that log is lost.
            Some(_) => TopologyLog::forgotten(me),
            None => TopologyLog::new(me),
        });
    }

    pub(super) fn on_message(
        &mut self,
        env: &impl NodeEnv,
        members: &Members,
        from: NodeId,
        message: &[u8],
    ) {
        if !self.is_following {
            self.follow_cluster(env.now(), members, &|node| members.is_reachable(node));
        }
        let Some(log) = self.log.as_mut().filter(|_| self.outputs.len() < MAX_PENDING_OUTPUTS)
        else {
            return;
        };
        match log.receive(from, message, to_micros(env.now())) {
            Ok(output) => self.push(output),
            Err(error) => {
                log.forget();
                env.log(&error.to_string());
            }
        }
    }

    fn follow_cluster(&mut self, now: Nanos, members: &Members, is_alive: &dyn Fn(NodeId) -> bool) {
        if let (Some(log), Some(known)) = (&mut self.log, members.topology())
            && self.outputs.len() < MAX_PENDING_OUTPUTS
        {
            let peers: Vec<_> = members.gossip().other_nodes().collect();
            let output = log.follow_cluster(known, &peers, to_micros(now), is_alive);
            self.push(output);
            self.is_following = true;
        }
    }

    pub(super) fn survey(&self) -> Option<&Survey> {
        self.log.as_ref().map(TopologyLog::survey)
    }

    /// For inputs without an output.
    pub(super) fn log_mut(&mut self) -> Option<&mut TopologyLog> {
        self.log.as_mut()
    }

    pub(super) fn tick(
        &mut self,
        now: Nanos,
        random: u64,
        members: &Members,
        is_alive: impl Fn(NodeId) -> bool,
    ) {
        self.follow_cluster(now, members, &is_alive);
        if let Some(log) = &mut self.log
            && self.outputs.len() < MAX_PENDING_OUTPUTS
        {
            let output = log.tick(to_micros(now), random, is_alive);
            self.push(output);
        }
    }

    pub(super) fn take_proposal_turn(&mut self, now: Nanos) -> bool {
        let is_due = now >= self.next_proposal;
        if is_due {
            self.next_proposal = now.after(PROPOSAL_INTERVAL);
        }
        is_due
    }

    pub(super) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.log.as_ref().is_some_and(TopologyLog::is_leader)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.log.as_ref().is_some_and(TopologyLog::is_settled)
    }

    pub(super) fn propose_mark(&mut self, mark: StaleMark) {
        if let Some(log) = &mut self.log {
            let output = log.propose_mark(mark);
            self.push(output);
        }
    }

    pub(super) fn propose_raise(&mut self, raise: VersionRaise) {
        if let Some(log) = &mut self.log
            && self.outputs.is_empty()
        {
            let output = log.propose_raise(raise);
            self.push(output);
        }
    }

    pub(super) fn propose_creation(&mut self, definition: &KeyspaceDefinition, members: &Members) {
        if let (Some(log), Some(known)) = (&mut self.log, members.topology())
            && self.outputs.len() < MAX_PENDING_OUTPUTS / 2
        {
            let output = log.propose_creation(definition, known);
            self.push(output);
        }
    }

    /// Proposes a change of the topology. The proposal may be lost, so callers repeat it.
    ///
    /// # Errors
    /// When the command would not change the topology.
    pub(super) fn propose_command(
        &mut self,
        command: &Command,
        members: &Members,
    ) -> Result<(), CommandError> {
        let Some(known) = members.topology() else {
            return Err(CommandError::Outdated);
        };
        if let Some(log) = &mut self.log {
            let output = log.propose(command, known)?;
            self.push(output);
        }
        Ok(())
    }

    pub(super) fn pop_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn push(&mut self, output: Output) {
        if output != Output::default() {
            self.outputs.push_back(output);
        }
    }
}

/// Retries until the write succeeds: the rest of the output depends on a durable state.
pub async fn save_topology_log(env: &impl NodeEnv, dir: &Path, log: &[u8]) {
    let mut is_reported = false;
    while let Err(error) = TOPOLOGY_LOG.write(env, dir, log).await {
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
