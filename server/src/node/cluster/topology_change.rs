//! CLUSTER requests: the view for a node that joins, and changes of the topology by an operator.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_ring::topology::{Command, CommandError};
use coronet_ring::upgrade::ClusterVersion;

use super::{ClusterState, region_state};
use crate::node::NodeEnv;
use crate::node::message::{ClusterCommand, ReplyAddress};

/// After 8 s without a decision of the voters, the operator gets "in doubt".
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

const MAX_PENDING_CHANGES: usize = 16;

/// A command that an operator has sent to this node.
pub(super) struct PendingChange {
    reply_to: ReplyAddress,
    command: Command,
    deadline: Nanos,
}

impl<E: NodeEnv> ClusterState<E> {
    pub(super) fn on_cluster_command(&mut self, reply_to: ReplyAddress, command: &ClusterCommand) {
        match command {
            ClusterCommand::View => {
                let mut view = Vec::new();
                self.members.gossip.encode_snapshot(&mut view);
                reply_to.send_ok(&self.env, |body| body.extend_from_slice(&view));
            }
            ClusterCommand::RegionState { known_version } => {
                region_state::send_state(self, reply_to, *known_version);
            }
            ClusterCommand::Relay { node, message } => {
                self.gateway.start_call(&mut self.coordination, reply_to, *node, message);
            }
            ClusterCommand::RelayReport(report) => {
                region_state::spread_report(self, reply_to, report)
            }
            ClusterCommand::Change(encoded)
                if let Some(version) = ClusterVersion::decode_request(encoded) =>
            {
                self.upgrade.on_request(&self.env, &self.members, reply_to, version);
            }
            ClusterCommand::Change(encoded) => match Command::decode(encoded) {
                Some(command) => self.start_change(reply_to, command),
                None => reply_to.send_error(
                    &self.env,
                    ErrorCode::InvalidArgument,
                    "the change is damaged, or from a later release: use a client of this release",
                ),
            },
        }
    }

    fn start_change(&mut self, reply_to: ReplyAddress, command: Command) {
        if self.config.is_standalone() {
            let text = "this node is standalone and no other can join it: to begin a cluster, set \
                        cluster.initial_nodes to its peer address";
            return reply_to.send_error(&self.env, ErrorCode::InvalidArgument, text);
        }
        if self.pending_changes.len() >= MAX_PENDING_CHANGES {
            let text = format!("{MAX_PENDING_CHANGES} changes are already pending: retry later");
            return reply_to.send_error(&self.env, ErrorCode::Busy, &text);
        }
        match self.propose_command(&command) {
            Ok(()) => {
                let deadline = self.env.now().after(CHANGE_TIMEOUT);
                self.pending_changes.push(PendingChange { reply_to, command, deadline });
            }
            Err(error) => self.refuse_change(reply_to, &error),
        }
    }

    fn refuse_change(&self, reply_to: ReplyAddress, error: &CommandError) {
        reply_to.send_error(&self.env, ErrorCode::InvalidArgument, &error.to_string());
    }

    /// Replies to operators whose change has begun.
    pub(super) fn reply_to_changes(&mut self) {
        let Some(topology) = self.members.topology() else { return };
        let env = &self.env;
        self.pending_changes.retain(|change| {
            let has_begun = topology.has_applied(&change.command);
            if has_begun {
                change.reply_to.send_ok(env, |_| {});
            }
            !has_begun
        });
    }

    /// Proposes the pending changes again, because a proposal may be lost.
    pub(super) fn retry_pending_changes(&mut self) {
        for change in std::mem::take(&mut self.pending_changes) {
            if let Err(error) = self.propose_command(&change.command) {
                self.refuse_change(change.reply_to, &error);
            } else if self.env.now() >= change.deadline {
                let text = "the change may still begin: a majority of the nodes that vote on \
                            changes has not responded in 8 s; see `coronet cluster status`";
                change.reply_to.send_error(&self.env, ErrorCode::InDoubt, text);
            } else {
                self.pending_changes.push(change);
            }
        }
    }
}
