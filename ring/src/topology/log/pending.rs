//! Commands that were proposed just before the voters lost their majority.
//!
//! Such a command may be in some log, so it cannot be refused. It is reported until a leader decides
//! again. If an operator cancels it, the leader appends the cancellation right behind it.

use super::output::apply_commands;
use super::report::PendingCommand;
use super::{Command, Topology, TopologyLog};
use crate::Micros;
use crate::ids::{Epoch, NodeId};

/// What a leader has not committed after deciding for 5 s is not in its log.
const DOUBT_TIMEOUT: Micros = 5_000_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Doubt {
    command: Option<Command>,
    pub withdrawn: Option<Epoch>,
    since: Micros,
}

fn describe_command(command: &Command, known: &Topology) -> PendingCommand {
    let description = match command {
        Command::Begin { target, .. } => {
            let old = known.table().nodes();
            let kept = old.iter().filter(|node| target.node(node.id).is_some()).count();
            let (added, removed) = (target.nodes().len() - kept, old.len() - kept);
            let description =
                format!("a change that adds {added} and removes {removed} of the nodes");
            return PendingCommand { epoch: Some(target.epoch()), description };
        }
        Command::Cancel { .. } => "the cancellation of the change",
        Command::Finish { .. } => "the end of the change",
        Command::Filled { .. } | Command::Stale { .. } => "a step of a node",
        Command::Region(_) => "a change of the regions",
    };
    PendingCommand { epoch: None, description: description.to_owned() }
}

impl TopologyLog {
    /// Reports a proposed command as pending, because its operator has got no result.
    pub fn record_doubt(&mut self, command: Command, now: Micros) {
        self.doubt.command = Some(command);
        self.doubt.since = now;
    }

    /// Cancels the pending change of this epoch, should it begin. Returns whether there is one.
    pub fn withdraw_change(&mut self, epoch: Epoch, now: Micros) -> bool {
        let is_pending = self.survey.pending.as_ref().is_some_and(|it| it.epoch == Some(epoch));
        if is_pending {
            self.doubt.withdrawn = Some(epoch);
            self.doubt.since = now;
        }
        is_pending
    }

    pub(super) fn expire_doubt(&mut self, known: &Topology, now: Micros) {
        self.doubt.command.take_if(|command| known.has_applied(command));
        self.doubt.withdrawn.take_if(|epoch| *epoch <= known.table().epoch());
        let waited = now.saturating_sub(self.survey.since.max(self.doubt.since));
        if self.survey.can_decide && waited >= DOUBT_TIMEOUT {
            self.doubt = Doubt::default();
        }
    }

    pub(super) fn find_pending(&self, known: &Topology) -> Option<PendingCommand> {
        let is_open = |command: &Command| {
            matches!(command, Command::Begin { target, .. }
                if target.epoch() > known.table().epoch() && known.change().is_none())
        };
        let uncommitted = self.commands.range(self.raft.commit_index().get() + 1..);
        let stuck = uncommitted.filter(|_| !self.survey.can_decide);
        let logged = stuck.filter_map(|(_, bytes)| Command::decode(bytes)).find(is_open);
        let in_doubt = self.doubt.command.as_ref().filter(|command| known.apply(command).is_ok());
        Some(describe_command(logged.as_ref().or(in_doubt)?, known))
    }

    pub(super) fn cancel_withdrawn_change(&mut self, is_reachable: &dyn Fn(NodeId) -> bool) {
        let is_due = self.is_leader() && self.survey.is_withdrawn;
        let Some(documents) = self.documents.as_ref().filter(|_| is_due) else { return };
        let mut projected = documents.current.clone();
        apply_commands(&mut projected, &self.commands, documents.applied, self.last_index().get());
        let Some(epoch) = projected.target().map(|target| target.epoch()) else { return };
        if self.collect_reports(is_reachable).values().any(|it| it.withdrawn == Some(epoch)) {
            let mut bytes = Vec::new();
            Command::Cancel { epoch }.encode(&mut bytes);
            self.append_entry(bytes);
        }
    }
}
