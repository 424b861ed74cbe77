//! Creates, alters, drops and lists the keyspaces of a cluster.

use coronet_net::ErrorCode;
use coronet_net::codec::KeyspaceAction;
use coronet_ring::gossip::keyspace::{DEFAULT_NAME, KeyspaceDefinition};
use coronet_ring::{KeyspaceId, Topology};

use super::ClusterState;
use crate::node::NodeEnv;
use crate::node::keyspaces::{
    alter_definition, check_cluster_version, create_definition, default_keyspace,
    has_same_settings, reply_keyspaces, resolve_definition, to_keyspace_info,
};
use crate::node::message::{KeyspaceCommand, ReplyAddress};

/// Exceeds every version taken from a wall clock, so that no concurrent change undoes a drop.
const DROPPED_VERSION: u64 = 1 << 62;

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

impl<E: NodeEnv> ClusterState<E> {
    /// Sends the current definition to the data cores.
    pub(super) fn deploy_keyspace(&mut self, id: KeyspaceId) {
        if let Some(keyspace) = self.members.gossip.definitions().get(&id) {
            self.rollout.deploy_definition(keyspace.clone());
            if keyspace.dropped {
                // Copies of a dropped keyspace would fail forever; the next tick plans the others
                // again.
                self.transfer.copies.cancel_all();
                self.rebuild.copies.cancel_all();
                self.collection.plan_again();
            }
        }
    }

    pub(super) fn on_keyspace_command(
        &mut self,
        reply_to: ReplyAddress,
        request: &KeyspaceCommand,
    ) {
        if request.action == KeyspaceAction::List {
            let is_undefined = self.members.keyspace(KeyspaceId::DEFAULT).is_none();
            let default = is_undefined.then(|| self.default_keyspace());
            let all = default.iter().chain(self.members.keyspaces());
            let keyspaces = all
                .filter(|keyspace| request.is_for_keyspace(&keyspace.name))
                .map(|keyspace| resolve_definition(keyspace, self.members.topology()))
                .map(|keyspace| to_keyspace_info(&keyspace))
                .collect();
            return reply_keyspaces(&self.env, reply_to, keyspaces);
        }
        match self.define_keyspace(request) {
            // A CREATE of the default keyspace with its default settings defines nothing.
            Ok(id) if !self.members.gossip.definitions().contains_key(&id) => {
                let keyspaces = vec![to_keyspace_info(&self.default_keyspace())];
                reply_keyspaces(&self.env, reply_to, keyspaces);
            }
            Ok(id) => {
                self.deploy_keyspace(id);
                let save = self.saves.request_save();
                self.announce_keyspace(id);
                match request.action {
                    KeyspaceAction::Create => self.reply_when_agreed(reply_to, id, save),
                    _ => self.rollout.reply_when_served(reply_to, id, save),
                }
            }
            Err((code, text)) => reply_to.send_error(&self.env, code, &text),
        }
    }

    fn default_keyspace(&self) -> KeyspaceDefinition {
        default_keyspace(self.config.replicas)
    }

    /// Defines the default keyspace once the cluster is bootstrapped. Otherwise its N would be each
    /// node's own `cluster.replicas`, and a node with another value would fetch and delete the
    /// wrong partitions.
    pub(super) fn publish_default_keyspace(&mut self) {
        let gossip = &self.members.gossip;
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
        if let Ok(id) = self.members.gossip.define_keyspace(definition) {
            self.deploy_keyspace(id);
        }
    }

    fn define_keyspace(
        &mut self,
        request: &KeyspaceCommand,
    ) -> Result<KeyspaceId, (ErrorCode, String)> {
        let invalid = |text: String| (ErrorCode::InvalidArgument, text);
        let Some(table) = self.members.placement_table() else {
            let text = "the cluster is not bootstrapped yet: not all initial nodes have joined; \
                        start the missing nodes"
                .to_owned();
            return Err((ErrorCode::NotEnoughReplicas, text));
        };
        // A keyspace may wait for nodes that join later.
        let nodes = u8::try_from(table.nodes().len()).unwrap_or(u8::MAX);
        let max_n = nodes.max(self.config.replicas).min(table.max_replicas());
        let id = KeyspaceId::of(&request.name);
        let known = self.members.gossip.definitions().get(&id);
        let known = known.filter(|keyspace| keyspace.name == request.name).cloned();
        let present = known.or((request.name == DEFAULT_NAME).then(|| self.default_keyspace()));
        let definition = match (request.action, present) {
            (KeyspaceAction::Drop, _) if request.name == DEFAULT_NAME => {
                return Err(invalid(
                    "the default keyspace cannot be dropped: delete its keys".into(),
                ));
            }
            (KeyspaceAction::Drop, Some(present)) if present.dropped => return Ok(id),
            (KeyspaceAction::Drop, Some(present)) => {
                KeyspaceDefinition { dropped: true, version: DROPPED_VERSION, ..present }
            }
            // A node that has missed the drop would bring the old data back (decision 0032).
            (_, Some(KeyspaceDefinition { dropped: true, name, .. })) => {
                return Err(invalid(format!("keyspace {name} was dropped: use another name")));
            }
            (KeyspaceAction::Alter, Some(present)) => {
                alter_keyspace(request, &present, self.members.topology()).map_err(invalid)?
            }
            (KeyspaceAction::Alter | KeyspaceAction::Drop, None) => {
                let text = format!(
                    "this node has no keyspace {:?}: create it, or retry if it is new",
                    request.name
                );
                return Err((ErrorCode::UnknownKeyspace, text));
            }
            (_, present) => {
                let n = self.config.replicas.min(max_n);
                let definition = create_definition(request, n, max_n).map_err(invalid)?;
                match present {
                    // A repeated request, perhaps because the reply was lost.
                    Some(present) if has_same_settings(&present, &definition) => return Ok(id),
                    Some(_) => {
                        let text =
                            format!("keyspace {} already exists: alter it instead", request.name);
                        return Err(invalid(text));
                    }
                    None => definition,
                }
            }
        };
        let cluster_version = self.upgrade.cluster_version();
        check_cluster_version(&definition, cluster_version).map_err(|text| {
            // A new cluster raises its version within seconds, for which clients wait.
            if self.upgrade.pledge() > cluster_version {
                (ErrorCode::Busy, text)
            } else {
                invalid(text)
            }
        })?;
        // The wall clock is the minimum version, see `Gossip::define_keyspace`.
        let version = definition.version.max(self.clock.now_micros());
        let definition = KeyspaceDefinition { version, ..definition };
        self.members.gossip.define_keyspace(definition).map_err(|error| invalid(error.to_string()))
    }

    /// Sends a definition to all linked nodes at once; the others receive it by gossip.
    fn announce_keyspace(&mut self, id: KeyspaceId) {
        let Some(message) = self.members.gossip.announce_keyspace(id) else { return };
        let connected: Vec<_> = self.coordination.links().connected_nodes().collect();
        connected.into_iter().for_each(|node| self.send_gossip(node, &message));
    }
}
