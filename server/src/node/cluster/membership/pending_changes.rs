//! Changes of the topology that operators have requested, until they begin.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_ring::topology::{Command, CommandError};

use super::members::Members;
use super::topology_log::TopologyDriver;
use crate::node::NodeEnv;
use crate::node::message::ReplyAddress;

/// After 8 s without a decision of the voters, the operator gets "in doubt".
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

const MAX_PENDING_CHANGES: usize = 16;

/// A command that an operator has sent to this node.
struct PendingChange {
    reply_to: ReplyAddress,
    command: Command,
    deadline: Nanos,
}

pub(super) struct PendingChanges<E: NodeEnv> {
    env: E,
    changes: Vec<PendingChange>,
}

impl<E: NodeEnv> PendingChanges<E> {
    pub(super) fn new(env: E) -> Self {
        PendingChanges { env, changes: Vec::new() }
    }

    pub(super) fn start_change(
        &mut self,
        reply_to: ReplyAddress,
        command: Command,
        log: &mut TopologyDriver,
        members: &Members,
    ) {
        if self.changes.len() >= MAX_PENDING_CHANGES {
            let text = format!("{MAX_PENDING_CHANGES} changes are already pending: retry later");
            return reply_to.send_error(&self.env, ErrorCode::Busy, &text);
        }
        match log.propose_command(&command, members) {
            Ok(()) => {
                let deadline = self.env.now().after(CHANGE_TIMEOUT);
                self.changes.push(PendingChange { reply_to, command, deadline });
            }
            Err(error) => self.refuse_change(reply_to, &error),
        }
    }

    fn refuse_change(&self, reply_to: ReplyAddress, error: &CommandError) {
        reply_to.send_error(&self.env, ErrorCode::InvalidArgument, &error.to_string());
    }

    /// Replies to operators whose change has begun.
    pub(super) fn reply_to_changes(&mut self, members: &Members) {
        let Some(topology) = members.topology() else { return };
        let env = &self.env;
        self.changes.retain(|change| {
            let has_begun = topology.has_applied(&change.command);
            if has_begun {
                change.reply_to.send_ok(env, |_| {});
            }
            !has_begun
        });
    }

    /// Proposes the pending changes again, because a proposal may be lost.
    pub(super) fn retry_pending_changes(&mut self, log: &mut TopologyDriver, members: &Members) {
        for change in std::mem::take(&mut self.changes) {
            if let Err(error) = log.propose_command(&change.command, members) {
                self.refuse_change(change.reply_to, &error);
            } else if self.env.now() >= change.deadline {
                let text = "the change may still begin: a majority of the nodes that vote on \
                            changes has not responded in 8 s; see `coronet cluster status`";
                change.reply_to.send_error(&self.env, ErrorCode::InDoubt, text);
            } else {
                self.changes.push(change);
            }
        }
    }
}
