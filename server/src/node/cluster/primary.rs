//! Wires the components of the primary control core: start, tick, events in, views out.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_peer::PeerMessage;
use coronet_ring::gossip::exchange::GossipEvent;
use coronet_ring::time::ClockMessage;
use coronet_ring::topology::log::Output;
use coronet_ring::{CoreId, Horizon, NodeId, PartitionMap};

use super::ClusterState;
use super::commands::Commands;
use super::config::ClusterConfig;
use super::coordination::{Coordination, CoordinationEvent, RpcPurpose, Secondaries};
use super::discovery::Discovery;
use super::membership::{ClusterError, Membership, StoredView};
use super::regions::Regions;
use super::repair::{Repair, RepairContext};
use super::schema::Schema;
use super::shared_secret::SharedSecret;
use crate::node::message::{ClusterCommand, KeyspaceCommand, SecondaryMessage};
use crate::node::{ControlId, CoreMessage, NodeEnv, ReplyAddress};

/// How often the data cores replay their hints for reachable nodes.
const HINT_REPLAY_INTERVAL: Duration = Duration::from_secs(1);

impl<E: NodeEnv> ClusterState<E> {
    pub(super) fn new(
        env: E,
        mut config: ClusterConfig,
        partition_map: PartitionMap,
    ) -> Result<Self, ClusterError> {
        let mut stored = StoredView::new(&mut config, |line| env.log(line))?;
        let identity = stored.identity.take();
        let has_snapshot = stored.snapshot.is_some();
        let config = Rc::new(config);
        let membership =
            Membership::new(env.clone(), Rc::clone(&config), stored, partition_map.cores())?;
        let handshake = config.introduce_node(&env.release(), membership.members().epoch());
        // The horizon of a standalone node is meaningless in the cluster that it enters.
        let is_new_cluster = !has_snapshot && config.stored.view.is_some();
        let horizon = if is_new_cluster { Horizon::default() } else { config.stored.horizon };
        let mut state = ClusterState {
            env: env.clone(),
            coordination: Coordination::new(
                env.clone(),
                ControlId::PRIMARY,
                &config,
                partition_map,
                handshake,
            ),
            secondaries: Secondaries::new(config.to_control_layout(partition_map)),
            schema: Schema::new(env.clone(), Rc::clone(&config), partition_map),
            repair: Repair::new(env.clone(), &config, partition_map, membership.members(), horizon),
            commands: Commands::new(env.clone(), partition_map.partitions()),
            discovery: Discovery::default(),
            scripts: Default::default(),
            secret: SharedSecret::new(env.clone(), config.data_dir.clone(), partition_map.cores()),
            regions: Regions::new(env, Rc::clone(&config)),
            membership,
            next_hint_replay: Nanos(0),
            partition_map,
            config,
        };
        if let Some(identity) = identity {
            state.coordination.links_mut().guard_identity(identity);
            state.coordination.links_mut().set_client_address(&state.config.me.client_address);
            for member in state.membership.members().iter() {
                state.coordination.links_mut().follow_member(member);
            }
        }
        if has_snapshot {
            let version = state.membership.members().topology_version();
            state.coordination.admission().share_stored_topology().set(version);
        }
        state.membership.request_save();
        state.choose_time();
        // Data cores serve requests once they know the placement; by then they need the
        // definitions.
        state.schema.deploy_all_keyspaces(state.membership.members());
        if let Some(topology) = state.membership.members().topology() {
            state.coordination.links_mut().follow_topology(topology);
        }
        state.schema.publish_default_keyspace(&mut state.membership);
        state.publish_cycle();
        state.publish_link_plan();
        state.refresh_placement();
        Ok(state)
    }

    pub(super) fn tick(&mut self, is_healthy: bool) {
        let now = self.env.now();
        if self.membership.clock_mut().tick(self.coordination.links_mut()) {
            self.choose_time();
        }
        // A node that must not found a cluster stores none, so its next start listens again.
        let links = self.coordination.links();
        let is_member = !links.is_listening() && links.find_bar().is_none();
        if links.has_missed_run() && self.repair.mark_for_rebuild() {
            self.coordination.links_mut().on_marked_for_rebuild();
        }
        if self.membership.members().is_unfilled() && self.repair.mark_for_rebuild() {
            self.membership.on_marked_for_rebuild();
        }
        self.membership.publish_run(self.coordination.links_mut());
        // The view of a new cluster must not be stored beside the horizon of the previous one.
        if is_member && !self.repair.collection().is_saving() {
            self.membership.save_view(self.coordination.admission());
        }
        let cycle = self.repair.collection().cycle();
        self.schema.tick(&mut self.membership, &mut self.coordination, cycle);
        self.membership.publish_health(is_healthy, self.coordination.links_mut());
        self.membership.run_gossip_round(now, self.coordination.links_mut());
        if is_member {
            self.tick_topology();
        }
        self.membership.update_dial_targets(now, self.coordination.links_mut());
        // The link to a suspect may be cut: a new connection gets through sooner than the old one
        // recovers.
        let members = self.membership.members();
        for node in members.find_connected_suspects(self.coordination.links(), now) {
            self.coordination.links_mut().reset_link(node);
        }
        self.refresh_placement();
        self.membership.report_wait(self.coordination.links());
        self.membership.gossip_with_unknown_nodes(self.coordination.links_mut());
        if is_member {
            self.membership.report_all_reached();
        }
        self.publish_link_plan();
        self.coordination.tick(now);
        self.secret.tick();
        if now >= self.next_hint_replay {
            self.next_hint_replay = now.after(HINT_REPLAY_INTERVAL);
            let members = self.membership.members();
            self.repair.handoff_mut().replay_hints(now, members, &self.coordination);
            self.membership.retry_failed_save();
        }
        if is_member {
            self.with_repair(Repair::tick);
        }
    }

    fn tick_topology(&mut self) {
        let now = self.env.now();
        self.membership.tick_topology_log(now, self.coordination.links());
        if self.membership.adopt_heard_version() {
            self.on_topology_adopted();
        }
        if self.membership.tick_upgrade(self.coordination.links_mut()) {
            self.on_topology_adopted();
        }
        if self.membership.take_proposal_turn(now) {
            self.membership.finish_change(self.coordination.links());
            self.repair.report_filled_partitions(&mut self.membership);
            self.membership.reply_to_changes();
            self.membership.retry_pending_changes();
            self.repair.propose_stale_steps(&mut self.membership);
        }
        self.membership.reply_to_changes();
        self.repair.tick_cleanup(&mut self.membership);
        self.with_repair(Repair::tick_transfer);
    }

    pub(super) fn with_repair(
        &mut self,
        action: impl FnOnce(&mut Repair<E>, &mut RepairContext<'_, E>),
    ) {
        let ClusterState { repair, membership, coordination, secondaries, .. } = self;
        action(repair, &mut RepairContext { membership, coordination, secondaries });
    }

    pub(super) fn on_keyspace_command(
        &mut self,
        reply_to: ReplyAddress,
        command: &KeyspaceCommand,
    ) {
        let links = self.coordination.links();
        let refusal = match self.membership.members().topology() {
            Some(_) => links.find_bar(),
            None => self.membership.founding().find_wait(links),
        };
        if let Some(reason) = refusal {
            return reply_to.send_error(&self.env, ErrorCode::NotEnoughReplicas, reason);
        }
        let links = self.coordination.links_mut();
        let is_dropped =
            self.schema.on_keyspace_command(reply_to, command, &mut self.membership, links);
        if is_dropped {
            self.repair.on_keyspace_dropped();
        }
    }

    pub(super) fn on_cluster_command(&mut self, reply_to: ReplyAddress, command: &ClusterCommand) {
        if let Some(reason) = self.coordination.links().find_bar() {
            return reply_to.send_error(&self.env, ErrorCode::NotEnoughReplicas, reason);
        }
        let members = self.membership.members();
        match command {
            ClusterCommand::View => self.membership.send_view(reply_to),
            ClusterCommand::Create => {
                if self.membership.on_create_request(reply_to, self.coordination.links()) {
                    self.on_topology_adopted();
                }
            }
            ClusterCommand::Change(_) if self.coordination.links().is_rejected() => {
                let text =
                    "the cluster refuses this node as a copy or as removed: use another node";
                reply_to.send_error(&self.env, ErrorCode::NotEnoughReplicas, text);
            }
            ClusterCommand::Change(encoded) => self.membership.on_change_request(reply_to, encoded),
            ClusterCommand::RegionState { known_version } => {
                let cycles = self.repair.collection().cycles();
                self.regions.send_state(reply_to, *known_version, members, cycles);
            }
            ClusterCommand::Relay { node, message } => {
                let gateway = self.regions.gateway_mut();
                gateway.start_call(&mut self.coordination, reply_to, *node, message);
            }
            ClusterCommand::RelayReport(report) => {
                let links = self.coordination.links_mut();
                self.regions.spread_report(reply_to, report, members, links);
            }
        }
    }

    pub(super) fn on_coordination_event(&mut self, event: CoordinationEvent) {
        match event {
            CoordinationEvent::LinksChanged => {
                self.membership.clock_mut().on_links_changed(self.coordination.links());
                self.publish_link_plan();
                self.refresh_placement();
            }
            CoordinationEvent::RpcsFailed(node) => {
                self.repair.abort_sessions_with(node, &mut self.coordination);
                self.repair.abort_inventories_of(node);
                self.commands.fail_jobs_of(node);
                self.regions.gateway_mut().fail_calls_to(&self.env, node);
            }
            CoordinationEvent::Contact(node) => self.membership.record_contact(node),
            CoordinationEvent::Connected(node) => {
                self.membership.on_connected(node, self.coordination.links_mut());
                self.secret.on_connected(node, self.coordination.links_mut());
                self.repair.send_progress(node, self.coordination.links_mut());
                self.env.log(&format!("connected to node {node}"));
            }
            CoordinationEvent::DialedBy(node) => {
                self.membership.on_dialed_by(node, self.coordination.links_mut());
            }
            CoordinationEvent::Message { from, message } => self.on_peer_message(from, message),
            CoordinationEvent::Response { from, purpose, response } => match purpose {
                RpcPurpose::AntiEntropy(rpc) => {
                    self.repair.on_session_response(&rpc, from, response, &mut self.coordination);
                }
                RpcPurpose::Inventory(rpc) => {
                    self.repair.on_inventory(rpc, Some(response), self.membership.members());
                    self.with_repair(Repair::start_sessions);
                }
                RpcPurpose::Relay(id) => {
                    self.regions.gateway_mut().finish_call(&self.env, id, response)
                }
                RpcPurpose::Command(id) => self.commands.on_response(id, from, response),
                RpcPurpose::Advertisement(revision) => {
                    self.discovery.on_response(revision, from, response)
                }
                RpcPurpose::Scripts { end } => self.scripts.on_response(end, from, &response),
                RpcPurpose::KeyspaceCheck { keyspace, core } => {
                    self.schema.on_keyspace_check(from, keyspace, core, &response);
                }
                _ => {}
            },
            CoordinationEvent::ResponseLost(RpcPurpose::AntiEntropy(rpc)) => {
                self.repair.on_session_response_lost(&rpc, &mut self.coordination);
            }
            CoordinationEvent::ResponseLost(RpcPurpose::Relay(id)) => {
                self.regions.gateway_mut().fail_call(&self.env, id);
            }
            CoordinationEvent::ResponseLost(RpcPurpose::Inventory(rpc)) => {
                self.repair.on_inventory(rpc, None, self.membership.members());
            }
            CoordinationEvent::ResponseLost(RpcPurpose::Command(id)) => {
                self.commands.on_response_lost(id);
            }
            CoordinationEvent::ResponseLost(_) => {}
        }
    }

    fn on_peer_message(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            // Coordination handles RPCs itself.
            PeerMessage::Request { .. } | PeerMessage::Response { .. } => {}
            PeerMessage::Announcement(announcement) => {
                self.membership.on_announcement(from, announcement);
            }
            PeerMessage::Clock(message) => self.on_clock_message(from, message),
            PeerMessage::MaskSecret(secret) => {
                self.secret.on_heard(secret, self.coordination.links_mut());
            }
            PeerMessage::Gossip(gossip) => {
                let events = self.membership.on_gossip(&gossip, self.coordination.links_mut());
                self.handle_gossip_events(events);
            }
            PeerMessage::Progress(progress) => {
                self.with_repair(|repair, context| repair.on_progress(from, progress, context));
            }
            PeerMessage::RelayReport(report) => {
                self.regions.record_report(report, self.membership.members());
            }
            PeerMessage::TopologyLog(message) => {
                self.membership.on_topology_message(from, &message)
            }
        }
    }

    fn handle_gossip_events(&mut self, events: Vec<GossipEvent>) {
        for event in events {
            match &event {
                GossipEvent::TopologyAdopted(_) => self.on_topology_adopted(),
                GossipEvent::MemberChanged(_) => {
                    self.membership.request_save();
                }
                GossipEvent::KeyspaceChanged(id) => {
                    self.membership.request_save();
                    let is_dropped = self.schema.deploy_keyspace(*id, self.membership.members());
                    if is_dropped {
                        self.repair.on_keyspace_dropped();
                    }
                }
                GossipEvent::TopologyConflict(node) => {
                    self.membership.record_conflict(*node);
                    self.refresh_placement();
                    self.env.log(&event.to_string());
                }
                GossipEvent::ForeignCluster(_)
                | GossipEvent::DuplicateNodeId(_)
                | GossipEvent::InvalidUpdate(_) => self.env.log(&event.to_string()),
            }
        }
    }

    pub(super) fn on_topology_output(&mut self, output: Output) {
        if let Some(topology) = output.topology
            && self.membership.adopt_topology(topology)
        {
            self.on_topology_adopted();
            self.membership.announce_end_of_change(self.coordination.links_mut());
        }
        for (node, message) in output.send {
            self.coordination.links_mut().send(node, &PeerMessage::TopologyLog(message));
        }
    }

    fn on_topology_adopted(&mut self) {
        for id in self.membership.adopt_creations(self.coordination.links_mut()) {
            self.schema.deploy_keyspace(id, self.membership.members());
        }
        self.schema.publish_default_keyspace(&mut self.membership);
        self.membership.request_save();
        if let Some(topology) = self.membership.members().topology() {
            self.coordination.links_mut().follow_topology(topology);
        }
        self.refresh_placement();
        self.membership.report_placement();
    }

    fn on_clock_message(&mut self, from: NodeId, message: ClockMessage) {
        if self.membership.clock_mut().on_message(from, message, self.coordination.links_mut()) {
            self.choose_time();
            self.refresh_placement();
        }
    }

    fn choose_time(&mut self) {
        let nodes = self.membership.members().count_clocks();
        if let Some(step @ ..0) =
            self.membership.clock_mut().choose_time(nodes, self.coordination.links_mut())
        {
            self.repair.move_rounds_back(step.unsigned_abs());
        }
    }

    /// Updates what is known of placement and reachability, and sends it to all other cores.
    pub(super) fn refresh_placement(&mut self) {
        // The data cores hold all requests until their first view.
        if self.coordination.links().is_listening()
            && self.membership.members().topology().is_some()
        {
            return;
        }
        if let Some(view) = self.membership.refresh_view(&self.coordination, &self.secondaries) {
            self.coordination.set_placement(view.clone());
            // The data cores pass the view on to the secondary control cores.
            for core in (0..self.partition_map.cores()).map(CoreId) {
                self.env.send(core, CoreMessage::Placement(view.clone()));
            }
        }
    }

    /// Lets the other lanes of all control cores follow the primary lane.
    fn publish_link_plan(&mut self) {
        if let Some(plan) = self.coordination.lanes().find_new_plan() {
            let message = SecondaryMessage::Links(Box::new(plan.clone()));
            self.secondaries.send_to_all(&self.env, &message);
            self.coordination.set_link_plan(plan);
        }
    }

    pub(super) fn publish_cycle(&mut self) {
        let cycle = self.repair.collection().cycle();
        if cycle != self.coordination.admission().cycle() {
            self.coordination.set_cycle(cycle);
            self.secondaries.send_to_all(&self.env, &SecondaryMessage::Cycle(cycle));
        }
    }
}
