//! What this node proposes to the topology log, and how it adopts the results.

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::report::{Concern, VoterStatus};
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::topology::log::Output;
use coronet_ring::topology::{ClusterVersion, Command, CommandError, StaleMark};
use coronet_ring::{Horizon, KeyspaceId, NodeId, Topology};

use super::pending_changes::ChangeRequest;
use super::{Membership, voters};
use crate::node::cluster::peers::PeerLinks;
use crate::node::{NodeEnv, ReplyAddress};

impl<E: NodeEnv> Membership<E> {
    pub fn report_wait(&mut self, links: &PeerLinks) {
        self.founding.report_wait(&self.members, links);
    }

    /// Returns whether the cluster was founded.
    pub fn on_create_request(&mut self, reply_to: ReplyAddress, links: &PeerLinks) -> bool {
        self.founding.on_request(reply_to, &mut self.members, links)
    }

    pub fn on_topology_message(&mut self, from: NodeId, message: &[u8]) {
        self.topology.open_log(&self.config, &self.members, self.upgrade.heard_version());
        self.topology.on_message(&self.env, &self.members, from, message);
    }

    pub fn tick_topology_log(&mut self, now: Nanos, links: &PeerLinks) {
        self.topology.open_log(&self.config, &self.members, self.upgrade.heard_version());
        self.topology.tick(now, self.env.random(), &self.members, |node| {
            self.members.is_alive(node, links, now)
        });
    }

    pub fn list_voter_counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.topology.survey().into_iter().flat_map(voters::list_voter_counters)
    }

    pub fn check_voters(&self) -> Option<Concern> {
        voters::check_voters(self.topology.survey()?, &self.members, self.env.now())
    }

    pub fn build_voter_status(&self) -> VoterStatus {
        let survey = self.topology.survey();
        survey.map(|it| voters::build_voter_status(it, &self.members)).unwrap_or_default()
    }

    pub fn has_topology_output(&self) -> bool {
        self.topology.has_output()
    }

    pub fn pop_topology_output(&mut self) -> Option<Output> {
        self.topology.pop_output()
    }

    /// Returns whether the topology has changed.
    pub fn adopt_topology(&mut self, topology: Topology) -> bool {
        self.members.gossip_mut().adopt_topology(topology)
    }

    /// Adopts a raise that another node knows of. Returns whether the topology has changed.
    pub fn adopt_heard_version(&mut self) -> bool {
        self.members.gossip_mut().adopt_cluster_version(self.upgrade.heard_version())
    }

    /// Commits a raise that is due. Returns whether the topology has changed.
    pub fn tick_upgrade(&mut self, links: &mut PeerLinks) -> bool {
        let Some(topology) = self.members.topology() else { return false };
        self.upgrade.tick(&self.env, topology, &mut self.saves, links);
        let Some(raise) = self.upgrade.find_raise(topology) else { return false };
        if self.config.is_standalone() {
            return self.adopt_topology(topology.apply_raise(raise));
        }
        self.topology.propose_raise(raise);
        false
    }

    /// Whether this node is due to repeat what it proposes.
    pub fn take_proposal_turn(&mut self, now: Nanos) -> bool {
        self.topology.take_proposal_turn(now)
    }

    /// See [`super::topology_log::TopologyDriver::propose_command`].
    pub fn propose_command(&mut self, command: &Command) -> Result<(), CommandError> {
        self.topology.propose_command(command, &self.members)
    }

    /// The proposal may be lost, so callers repeat it.
    pub fn propose_creation(&mut self, definition: &KeyspaceDefinition) {
        self.topology.propose_creation(definition, &self.members);
    }

    /// Returns the keyspaces that are new in the topology. The leader knows them first, and tells
    /// the other nodes.
    pub fn adopt_creations(&mut self, links: &mut PeerLinks) -> Vec<KeyspaceId> {
        let created: Vec<_> =
            self.members.topology().into_iter().flat_map(Topology::creations).cloned().collect();
        let gossip = self.members.gossip_mut();
        let new: Vec<_> = created.into_iter().filter_map(|it| gossip.adopt_keyspace(it)).collect();
        if self.topology.is_leader() {
            new.iter().for_each(|id| self.announce_keyspace(*id, links));
        }
        new
    }

    /// Ends the second stage of a change once the old replicas and all reachable nodes read from
    /// the new replicas, and no cleanup is pending.
    pub fn finish_change(&mut self, links: &PeerLinks) {
        let Some(topology) = self.members.topology() else { return };
        let has_cleanup = self.members.gossip().has_members_in_cleanup();
        if topology.is_settling()
            && !has_cleanup
            && self.topology.is_leader()
            && self.members.is_placement_known(links, self.env.now())
            && !self.has_uninformed_replica(topology)
        {
            let epoch = topology.table().epoch();
            // The leader repeats the proposal until the topology shows its effect.
            let _ = self.propose_command(&Command::Finish { epoch });
        }
    }

    /// Whether an old replica, if it is cut off, may go on serving reads from the old set.
    fn has_uninformed_replica(&self, topology: &Topology) -> bool {
        let mut keyspaces = self.members.list_keyspace_replicas();
        keyspaces.sort_by_key(|it| topology.other_n(*it));
        keyspaces.dedup_by_key(|it| topology.other_n(*it));
        self.members.iter().any(|member| {
            member.cleaned < topology.placed_since()
                && !topology.is_lost(member.id)
                && keyspaces.iter().any(|it| topology.has_served_moving_partition(member.id, *it))
        })
    }

    /// The leader marks nodes as stale; each proposes its own return. `horizon` is the newest
    /// of the cluster.
    pub fn propose_stale_steps(&mut self, horizon: Horizon, own_return: Option<Command>) {
        let overdue = self.absences.tick(&self.env, &self.members);
        // A leader without a majority would append a command every second.
        let is_leader = self.topology.is_leader();
        if is_leader && !self.topology.is_settled() {
            return;
        }
        if let Some(node) = overdue.filter(|_| is_leader) {
            self.topology.propose_mark(StaleMark { node, horizon });
        } else if let Some(command) = own_return {
            // An error means that the step has been taken.
            let _ = self.propose_command(&command);
        }
    }

    /// An operator's request to change the topology or to raise the cluster version.
    pub fn on_change_request(&mut self, reply_to: ReplyAddress, encoded: &[u8]) {
        if let Some(version) = ClusterVersion::decode_request(encoded) {
            return self.upgrade.on_request(&self.env, &self.members, reply_to, version);
        }
        let Some(request) = ChangeRequest::decode(encoded) else {
            let text =
                "the change is damaged, or from a later release: use a client of this release";
            return reply_to.send_error(&self.env, ErrorCode::InvalidArgument, text);
        };
        if self.config.is_standalone() {
            let text = "this node is standalone and no other can join it: to begin a cluster, set \
                        cluster.initial_nodes to its peer address";
            return reply_to.send_error(&self.env, ErrorCode::InvalidArgument, text);
        }
        self.pending_changes.start_change(reply_to, request, &mut self.topology, &self.members);
    }

    pub fn reply_to_changes(&mut self) {
        self.pending_changes.reply_to_changes(&self.members);
    }

    pub fn retry_pending_changes(&mut self) {
        self.pending_changes.retry_pending_changes(&mut self.topology, &self.members);
    }
}
