//! Creates, alters, drops and lists the keyspaces of a cluster.
//!
//! The definitions are part of the view, which membership stores and gossips. [`Schema`] decides
//! what a command makes of them, and owns their rollout to the data cores and the waiting clients.
//!
//! Guarantees: a change is acknowledged only once it is durable on this node and all its data cores
//! serve it; it also waits up to 2 s for the other nodes, and the switch to a linearizable
//! keyspace needs all of them ([`agreement`]). A new name needs a majority of the nodes, and the
//! voters choose its definition ([`creations`]). The name of a dropped keyspace is used again only
//! on request, once all nodes have deleted it ([`reuse`]).

mod agreement;
mod creations;
mod databases;
mod reuse;

use std::rc::Rc;

use coronet_net::ErrorCode;
use coronet_net::codec::KeyspaceAction;
use coronet_probe::{Bug, seeded};
use coronet_ring::keyspace::{DEFAULT_NAME, KeyspaceDefinition, REUSE_NAME};
use coronet_ring::rpc::Reply;
use coronet_ring::{CoreId, Cycle, KeyspaceId, NodeId, PartitionMap, Topology};

use crate::node::NodeEnv;
use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::coordination::Coordination;
use crate::node::cluster::membership::{Members, Membership};
use crate::node::cluster::peers::PeerLinks;
use crate::node::keyspaces::{
    LINEARIZABLE, Rollout, add_fifo_since, alter_definition, create_definition, default_keyspace,
    has_same_settings, is_switch_requested, reply_keyspaces, resolve_definition, to_keyspace_info,
};
use crate::node::message::{DefinitionResult, KeyspaceCommand, ReplyAddress};
use agreement::{Agreements, Awaited, list_serving};
use creations::{Creation, Creations};
use databases::LinearizableDatabases;
use reuse::{DropChecks, list_cores};

/// Returns the request without [`REUSE_NAME`], and whether it is a CREATE that had that setting.
fn split_off_reuse(request: &KeyspaceCommand) -> (KeyspaceCommand, bool) {
    let mut rest = request.clone();
    if request.action == KeyspaceAction::Create {
        rest.settings.retain(|(name, value)| name != REUSE_NAME || value != "yes");
    }
    let can_reuse = rest.settings.len() < request.settings.len();
    (rest, can_reuse)
}

/// The new definition records the serving N, to which its R and W refer. During a change of N that
/// would replace the N of the old replicas.
fn alter_keyspace(
    request: &KeyspaceCommand,
    present: &KeyspaceDefinition,
    topology: Option<&Topology>,
) -> Result<KeyspaceDefinition, String> {
    let replication = present.replication();
    if topology.is_some_and(|known| known.serving_n(replication) != known.other_n(replication)) {
        let name = &present.name;
        return Err(format!(
            "n of {name} is changing: retry after that, see `coronet cluster status`"
        ));
    }
    alter_definition(request, &resolve_definition(present, topology))
}

/// A second definition would replace the first one, and its N, without moving the data. Any two
/// majorities share a node, and a node sends its definitions before it counts as reachable.
fn require_majority(members: &Members) -> Result<(), (ErrorCode, String)> {
    let nodes = members.placement_table().map_or(&[][..], |table| table.nodes());
    let is_reached = |node: NodeId| node == members.me() || members.is_reachable(node);
    let reached = nodes.iter().filter(|node| is_reached(node.id)).count();
    if reached > nodes.len() / 2 {
        return Ok(());
    }
    let text = format!(
        "a new keyspace needs a majority of the nodes, and {reached} of {} are reachable; the \
         others may have it with other settings: start or remove them, or use another node",
        nodes.len()
    );
    Err((ErrorCode::NotEnoughReplicas, text))
}

/// A node that is cut off would go on taking plain writes.
fn require_all_nodes(members: &Members) -> Result<(), (ErrorCode, String)> {
    let Some(missing) = list_serving(members).find(|member| !members.is_reachable(member.id))
    else {
        return Ok(());
    };
    let text = format!(
        "a keyspace becomes linearizable only while all nodes are reachable, and {} is not: start \
         or remove it",
        missing.client_address
    );
    Err((ErrorCode::NotEnoughReplicas, text))
}

enum Decision {
    /// The view has the result of the command.
    Defined(KeyspaceId),
    NeedsVote(KeyspaceDefinition),
}

pub(super) struct Schema<E: NodeEnv> {
    env: E,
    config: Rc<ClusterConfig>,
    rollout: Rollout<E>,
    agreements: Agreements<E>,
    creations: Creations,
    drop_checks: DropChecks,
    databases: Option<LinearizableDatabases>,
}

impl<E: NodeEnv> Schema<E> {
    pub(super) fn new(env: E, config: Rc<ClusterConfig>, partition_map: PartitionMap) -> Self {
        Schema {
            rollout: Rollout::new(env.clone(), partition_map.cores()),
            agreements: Agreements::new(env.clone(), partition_map.partitions()),
            creations: Creations::default(),
            drop_checks: DropChecks::default(),
            databases: None,
            env,
            config,
        }
    }

    /// Called about every 50 ms. `cycle`: this node's cycle of garbage collection.
    pub(super) fn tick(
        &mut self,
        membership: &mut Membership<E>,
        coordination: &mut Coordination<E>,
        cycle: Cycle,
    ) {
        for Creation { reply_to, request, .. } in self.creations.tick(&self.env, membership) {
            // A CREATE drops no keyspace.
            let _ =
                self.on_keyspace_command(reply_to, &request, membership, coordination.links_mut());
        }
        self.switch_databases(membership, coordination.links_mut());
        self.agreements.tick(&mut self.rollout, membership.members(), coordination, cycle);
        for keyspace in self.drop_checks.take_due_keyspaces(self.env.now()) {
            for (member, core) in list_cores(membership.members()) {
                self.agreements.check_keyspace(
                    (keyspace, Awaited::Keyspace),
                    member,
                    core,
                    cycle,
                    coordination,
                );
            }
        }
        self.rollout.tick(membership.saves(), membership.members().topology());
    }

    pub(super) fn deploy_all_keyspaces(&mut self, members: &Members) {
        for keyspace in members.gossip().definitions().values() {
            self.rollout.deploy_definition(keyspace.clone());
        }
    }

    /// Sends the current definition to the data cores. Returns whether the keyspace is dropped.
    pub(super) fn deploy_keyspace(&mut self, id: KeyspaceId, members: &Members) -> bool {
        let Some(keyspace) = members.gossip().definitions().get(&id) else { return false };
        self.rollout.deploy_definition(keyspace.clone());
        keyspace.dropped
    }

    pub(super) fn on_keyspace_defined(&mut self, result: DefinitionResult) {
        self.rollout.on_keyspace_defined(result);
    }

    pub(super) fn on_keyspace_check(
        &mut self,
        from: NodeId,
        keyspace: KeyspaceId,
        core: CoreId,
        response: &Reply,
    ) {
        self.agreements.on_keyspace_check(from, keyspace, core, response);
        self.drop_checks.record_response(keyspace, (from, core), response);
    }

    /// Returns whether the command has dropped a keyspace.
    #[must_use]
    pub(super) fn on_keyspace_command(
        &mut self,
        reply_to: ReplyAddress,
        request: &KeyspaceCommand,
        membership: &mut Membership<E>,
        links: &mut PeerLinks,
    ) -> bool {
        if request.action == KeyspaceAction::List {
            let is_undefined = membership.members().keyspace(KeyspaceId::DEFAULT).is_none();
            let default = is_undefined.then(|| self.default_keyspace());
            let all = default.iter().chain(membership.members().keyspaces());
            let keyspaces = all
                .filter(|keyspace| request.is_for_keyspace(&keyspace.name))
                .map(|keyspace| resolve_definition(keyspace, membership.members().topology()))
                .map(|keyspace| to_keyspace_info(&keyspace))
                .collect();
            reply_keyspaces(&self.env, reply_to, keyspaces);
            return false;
        }
        let has_voters = !self.config.is_standalone() && !seeded(Bug::CreationNotAgreed);
        match self.define_keyspace(request, has_voters, membership) {
            Ok(Decision::NeedsVote(definition)) => {
                let creation = Creation { reply_to, request: request.clone(), definition };
                self.creations.add(&self.env, creation);
            }
            // A CREATE of the default keyspace with its default settings defines nothing.
            Ok(Decision::Defined(id))
                if !membership.members().gossip().definitions().contains_key(&id) =>
            {
                let keyspaces = vec![to_keyspace_info(&self.default_keyspace())];
                reply_keyspaces(&self.env, reply_to, keyspaces);
            }
            Ok(Decision::Defined(id)) => {
                let is_dropped = self.deploy_keyspace(id, membership.members());
                let save = membership.request_save();
                membership.announce_keyspace(id, links);
                let members = membership.members();
                let awaited = members.keyspace(id).and_then(|it| match request.action {
                    KeyspaceAction::Create => Some(Awaited::Keyspace),
                    _ if !is_switch_requested(request, it) => Some(Awaited::Version(it.version)),
                    _ => (!seeded(Bug::SwitchNotAwaited)).then_some(Awaited::Order(it.version)),
                });
                match awaited {
                    Some(it) => {
                        self.agreements.reply_when_agreed(reply_to, (id, it), save, members)
                    }
                    None => self.rollout.reply_when_served(reply_to, id, save),
                }
                return is_dropped;
            }
            Err((code, text)) => reply_to.send_error(&self.env, code, &text),
        }
        false
    }

    fn default_keyspace(&self) -> KeyspaceDefinition {
        default_keyspace(self.config.replicas)
    }

    /// Defines the default keyspace once the cluster is bootstrapped. Otherwise its N would be each
    /// node's own `cluster.replicas`, and a node with another value would fetch and delete the
    /// wrong partitions.
    pub(super) fn publish_default_keyspace(&mut self, membership: &mut Membership<E>) {
        let gossip = membership.members().gossip();
        let is_placed =
            gossip.table().is_some_and(|table| table.node(self.config.node_id()).is_some());
        if !is_placed
            || gossip.keyspace(KeyspaceId::DEFAULT).is_some()
            || self.config.is_standalone()
        {
            return;
        }
        // The definition gets version 1, which loses against every definition by a client.
        let definition = self.default_keyspace();
        if let Ok(id) = membership.define_keyspace(definition) {
            self.deploy_keyspace(id, membership.members());
        }
    }

    /// A node that has missed the drop would bring the old data back (decision 0032).
    fn check_reuse(
        &mut self,
        dropped: &KeyspaceDefinition,
        membership: &Membership<E>,
    ) -> Result<(), (ErrorCode, String)> {
        self.drop_checks.require_deletion(dropped, membership.members(), self.env.now())
    }

    fn define_keyspace(
        &mut self,
        request: &KeyspaceCommand,
        has_voters: bool,
        membership: &mut Membership<E>,
    ) -> Result<Decision, (ErrorCode, String)> {
        let (mut request, can_reuse) = split_off_reuse(request);
        self.amend_request(&mut request);
        let invalid = |text: String| (ErrorCode::InvalidArgument, text);
        let Some(table) = membership.members().placement_table() else {
            let text =
                "the cluster is not bootstrapped yet: `coronet status` says what to do".to_owned();
            return Err((ErrorCode::NotEnoughReplicas, text));
        };
        // A keyspace may wait for nodes that join later.
        let nodes = u8::try_from(table.nodes().len()).unwrap_or(u8::MAX);
        let max_n = nodes.max(self.config.replicas).min(table.max_replicas());
        let n = self.config.replicas.min(max_n);
        let id = KeyspaceId::of(&request.name);
        let known = membership.members().gossip().definitions().get(&id);
        let known = known.filter(|keyspace| keyspace.name == request.name).cloned();
        let present = known.or((request.name == DEFAULT_NAME).then(|| self.default_keyspace()));
        add_fifo_since(&mut request, present.as_ref(), membership.clock().now_micros() / 1000);
        let request = &request;
        let definition = match (request.action, present) {
            (KeyspaceAction::Drop, _) if request.name == DEFAULT_NAME => {
                return Err(invalid(
                    "the default keyspace cannot be dropped: delete its keys".into(),
                ));
            }
            (KeyspaceAction::Drop, Some(present)) if present.dropped => {
                return Ok(Decision::Defined(id));
            }
            (KeyspaceAction::Drop, Some(present)) => KeyspaceDefinition {
                dropped: true,
                version: present.next_range_version(),
                ..present
            },
            (_, Some(present)) if present.dropped && can_reuse => {
                let definition = create_definition(request, n, max_n).map_err(invalid)?;
                self.check_reuse(&present, membership)?;
                KeyspaceDefinition { version: present.next_range_version(), ..definition }
            }
            (_, Some(KeyspaceDefinition { dropped: true, name, .. })) => {
                return Err(invalid(format!(
                    "keyspace {name} was dropped: use another name, restore it from a backup, or \
                     create it from a client library with the setting {REUSE_NAME}=yes"
                )));
            }
            (KeyspaceAction::Alter, Some(present)) => {
                let altered = alter_keyspace(request, &present, membership.members().topology())
                    .map_err(invalid)?;
                if is_switch_requested(request, &altered) {
                    require_all_nodes(membership.members())?;
                }
                altered
            }
            (KeyspaceAction::Alter | KeyspaceAction::Drop, None) => {
                let text = format!(
                    "this node has no keyspace {:?}: create it, or retry if it is new",
                    request.name
                );
                return Err((ErrorCode::UnknownKeyspace, text));
            }
            (_, present) => {
                let definition = create_definition(request, n, max_n).map_err(invalid)?;
                match present {
                    // A repeated request, perhaps because the reply was lost.
                    Some(present) if has_same_settings(&present, &definition) => {
                        return Ok(Decision::Defined(id));
                    }
                    Some(_) => {
                        let text = format!(
                            "keyspace {} already exists: alter it instead, as with `coronet \
                             keyspace set`",
                            request.name
                        );
                        return Err(invalid(text));
                    }
                    None => require_majority(membership.members()).map(|()| definition)?,
                }
            }
        };
        if request.settings.iter().any(|(name, _)| name == LINEARIZABLE) {
            self.check_database(&definition).map_err(invalid)?;
        }
        // The wall clock is the minimum version, see `Gossip::define_keyspace`.
        let version = definition.version.max(membership.clock().now_micros());
        let definition = KeyspaceDefinition { version, ..definition };
        if has_voters && request.action == KeyspaceAction::Create {
            let prepared = membership.members().gossip().prepare_keyspace(definition);
            return prepared.map(Decision::NeedsVote).map_err(|error| invalid(error.to_string()));
        }
        membership.define_keyspace(definition).map(Decision::Defined).map_err(invalid)
    }
}
