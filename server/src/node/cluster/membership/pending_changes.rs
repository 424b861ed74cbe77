//! Changes of the topology that operators have requested, until they begin.
//!
//! A change is proposed only while a leader decides. One that was never proposed is refused, and
//! has no effect; any other without a result is in doubt, and reported as pending.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_probe::{Bug, seeded};
use coronet_ring::Topology;
use coronet_ring::topology::Command;
use coronet_ring::topology::log::RefoundRequest;

use super::members::Members;
use super::topology_log::TopologyDriver;
use super::voters::explain_standstill;
use crate::node::message::ReplyAddress;
use crate::node::{NodeEnv, to_micros};

/// How long an operator waits for the voters.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

const MAX_PENDING_CHANGES: usize = 16;

pub(super) enum ChangeRequest {
    Command(Command),
    Refound(RefoundRequest),
}

impl ChangeRequest {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let refound = RefoundRequest::decode(bytes).map(Self::Refound);
        refound.or_else(|| Command::decode(bytes).map(Self::Command))
    }

    fn is_done(&self, known: &Topology) -> bool {
        match self {
            Self::Command(command) => known.has_applied(command),
            Self::Refound(request) => request.is_done(known),
        }
    }
}

/// A request that an operator has sent to this node.
struct PendingChange {
    reply_to: ReplyAddress,
    request: ChangeRequest,
    deadline: Nanos,
    is_proposed: bool,
    /// That of the log for which the request was made.
    founding: Option<u64>,
}

type Failure = (ErrorCode, String);

impl PendingChange {
    /// Proposes the change, also again, because a proposal may be lost.
    fn advance(
        &mut self,
        driver: &mut TopologyDriver,
        members: &Members,
        now: Nanos,
    ) -> Result<(), Failure> {
        let refuse =
            |why: &str| (ErrorCode::NotEnoughReplicas, format!("nothing was changed: {why}"));
        let (Some(known), Some(log)) = (members.topology(), driver.log_mut()) else {
            return Err(refuse(
                "the cluster is not bootstrapped yet: `coronet status` says what to do",
            ));
        };
        let is_late = now >= self.deadline;
        let command = match &self.request {
            ChangeRequest::Command(command) => command,
            ChangeRequest::Refound(request) if request.is_done(known) => return Ok(()),
            ChangeRequest::Refound(_) if is_late && self.is_proposed => {
                let text = "the new log begins once this node can store it: check its disk";
                return Err((ErrorCode::InDoubt, text.to_owned()));
            }
            ChangeRequest::Refound(_) => {
                let result = log.refound(known, to_micros(now), &|node| members.is_reachable(node));
                self.is_proposed |= result.is_ok();
                return result
                    .or_else(|why| if is_late { Err(refuse(&why.to_string())) } else { Ok(()) });
            }
        };
        if *self.founding.get_or_insert(known.founding()) != known.founding() {
            return Err(refuse(
                "a new topology log has dropped the command: repeat it if you still want it",
            ));
        }
        if let Command::Cancel { epoch } = command
            && log.withdraw_change(*epoch, to_micros(now))
        {
            let text = "the pending change is withdrawn, unless voters out of reach have begun \
                        it; keep this node running until they are back";
            return Err((ErrorCode::InDoubt, text.to_owned()));
        }
        let invalid = |why: &dyn ToString| (ErrorCode::InvalidArgument, why.to_string());
        known.apply(command).map_err(|why| invalid(&why))?;
        if is_late && self.is_proposed {
            log.record_doubt(command.clone(), to_micros(now));
            let text = "the change is pending: the voters have not confirmed it in 8 s; see \
                        `coronet cluster status`, and withdraw it with `coronet cluster cancel`";
            return Err((ErrorCode::InDoubt, text.to_owned()));
        }
        let survey = log.survey();
        if is_late {
            return Err(refuse(&explain_standstill(survey, members)));
        }
        // A withdrawal names an epoch, so it would also cancel a new change.
        let can_propose = survey.can_decide && !survey.is_withdrawn;
        if can_propose || seeded(Bug::RefusedChangeProposed) {
            driver.propose_command(command, members).map_err(|why| invalid(&why))?;
            self.is_proposed |= can_propose;
        }
        Ok(())
    }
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
        request: ChangeRequest,
        log: &mut TopologyDriver,
        members: &Members,
    ) {
        if self.changes.len() >= MAX_PENDING_CHANGES {
            let text = format!("{MAX_PENDING_CHANGES} changes are already pending: retry later");
            return reply_to.send_error(&self.env, ErrorCode::Busy, &text);
        }
        let deadline = self.env.now().after(CHANGE_TIMEOUT);
        self.advance_change(
            PendingChange { reply_to, request, deadline, is_proposed: false, founding: None },
            log,
            members,
        );
    }

    fn advance_change(
        &mut self,
        mut change: PendingChange,
        log: &mut TopologyDriver,
        members: &Members,
    ) {
        match change.advance(log, members, self.env.now()) {
            Ok(()) => self.changes.push(change),
            Err((code, text)) => change.reply_to.send_error(&self.env, code, &text),
        }
    }

    /// Replies to operators whose change has begun.
    pub(super) fn reply_to_changes(&mut self, members: &Members) {
        let Some(topology) = members.topology() else { return };
        for change in self.changes.extract_if(.., |change| change.request.is_done(topology)) {
            change.reply_to.send_ok(&self.env, |_| {});
        }
    }

    pub(super) fn retry_pending_changes(&mut self, log: &mut TopologyDriver, members: &Members) {
        for change in std::mem::take(&mut self.changes) {
            self.advance_change(change, log, members);
        }
    }
}
