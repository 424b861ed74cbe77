//! Admin jobs on the control core: sends a task to all data cores and sums their results.

use std::collections::BTreeMap;

use crate::node::message::{
    AdminCommand, AdminTask, CoreDone, RepairCommand, ReplicaCommand, ReplyAddress,
};
use coronet_net::codec::{AdminRequest, StatsReply};
use coronet_net::{ErrorCode, Status};
use coronet_ring::rpc::Call;
use coronet_ring::{CoreId, Epoch, KeyspaceId, key_hash};

use crate::node::CoreMessage;

impl From<&AdminRequest<'_>> for AdminCommand {
    fn from(request: &AdminRequest<'_>) -> Self {
        AdminCommand::Cores(match request {
            AdminRequest::ScrubRate(rate) => AdminTask::SetScrubRate(*rate),
            AdminRequest::ScrubNow => AdminTask::StartScrub,
            AdminRequest::AcceptLoss => AdminTask::AcceptLoss,
            AdminRequest::Checkpoint { name } => AdminTask::Checkpoint { name: (*name).to_owned() },
            AdminRequest::ListCheckpoints => AdminTask::ListCheckpoints,
            AdminRequest::RemoveCheckpoint { name } => {
                AdminTask::RemoveCheckpoint { name: (*name).to_owned() }
            }
            AdminRequest::Set { name, value } => {
                return AdminCommand::Set { name: (*name).to_owned(), value: (*value).to_owned() };
            }
            AdminRequest::Repair { keyspace, is_full } => {
                let keyspace = (*keyspace).to_owned();
                let is_full = *is_full;
                return AdminCommand::Repair(RepairCommand { keyspace, is_full });
            }
            &AdminRequest::FindMasked { keyspace, hash, keys } => {
                let key_hashes = keys.iter().map(key_hash).collect();
                return AdminCommand::FindMasked {
                    keyspace: keyspace.to_owned(),
                    hash,
                    key_hashes,
                };
            }
            &AdminRequest::Compact { keyspace, is_for_all_nodes, starts } => {
                let (keyspace, call) =
                    (KeyspaceId::of(keyspace), Box::new(Call::Compact { starts }));
                return AdminCommand::Replicas(ReplicaCommand { keyspace, is_for_all_nodes, call });
            }
        })
    }
}

impl AdminTask {
    /// Whether this task would delete files of a checkpoint that `other` then seals as complete.
    fn can_damage(&self, other: &AdminTask) -> bool {
        match (self, other) {
            (
                AdminTask::RemoveCheckpoint { name: removed },
                AdminTask::Checkpoint { name } | AdminTask::SealCheckpoint { name },
            ) => removed == name,
            _ => false,
        }
    }

    /// The task of core 0 after all cores have finished this one.
    fn plan_follow_up(&self) -> Option<AdminTask> {
        match self {
            AdminTask::Checkpoint { name } => {
                Some(AdminTask::SealCheckpoint { name: name.clone() })
            }
            AdminTask::ApplySettings(_)
            | AdminTask::SetScrubRate(_)
            | AdminTask::StartScrub
            | AdminTask::AcceptLoss
            | AdminTask::ListCheckpoints
            | AdminTask::RemoveCheckpoint { .. }
            | AdminTask::SealCheckpoint { .. } => None,
        }
    }
}

struct AdminJob {
    reply_to: ReplyAddress,
    task: AdminTask,
    pending_cores: u16,
    sums: BTreeMap<String, u64>,
    /// The client receives only the first failure.
    error: Option<(ErrorCode, String)>,
}

#[derive(Default)]
pub(crate) struct AdminJobs {
    running: BTreeMap<u64, AdminJob>,
    last_id: u64,
}

impl AdminJobs {
    /// Starts a job and returns the messages that distribute it.
    pub fn start_job(
        &mut self,
        reply_to: ReplyAddress,
        task: AdminTask,
        cores: u16,
    ) -> Vec<(CoreId, CoreMessage)> {
        if self.running.values().any(|job| job.task.can_damage(&task) || task.can_damage(&job.task))
        {
            let text = "this checkpoint is being created or removed: retry when that has ended";
            return vec![(reply_to.core, reply_to.encode_error(ErrorCode::Busy, text))];
        }
        self.last_id += 1;
        let job = self.last_id;
        let message = |core| (CoreId(core), CoreMessage::Admin { job, task: task.clone() });
        let messages = (0..cores).map(message).collect();
        self.running.insert(
            job,
            AdminJob { reply_to, task, pending_cores: cores, sums: BTreeMap::new(), error: None },
        );
        messages
    }

    /// Records a core's result. After the last result, returns the next task or the reply.
    pub fn on_core_done(&mut self, done: CoreDone) -> Option<(CoreId, CoreMessage)> {
        let job = self.running.get_mut(&done.job)?;
        match done.result {
            Ok(counters) => {
                for (name, value) in counters {
                    *job.sums.entry(name).or_default() += value;
                }
            }
            Err((code, text)) => {
                job.error.get_or_insert((code, format!("{}: {text}", done.core)));
            }
        }
        job.pending_cores = job.pending_cores.saturating_sub(1);
        if job.pending_cores > 0 {
            return None;
        }
        if job.error.is_none()
            && let Some(task) = job.task.plan_follow_up()
        {
            job.task = task.clone();
            job.pending_cores = 1;
            return Some((CoreId(0), CoreMessage::Admin { job: done.job, task }));
        }
        self.running.remove(&done.job).map(AdminJob::into_reply)
    }
}

impl AdminJob {
    fn into_reply(self) -> (CoreId, CoreMessage) {
        let sums = self.sums.iter().map(|(name, value)| (name.as_str(), *value));
        let reply = match self.error {
            Some((code, text)) => self.reply_to.encode_error(code, &text),
            None => self
                .reply_to
                .encode_reply(Status::Ok, Epoch(0), |body| StatsReply::write(body, sums)),
        };
        (self.reply_to.core, reply)
    }
}

#[cfg(test)]
mod tests {
    use coronet_lsm::env::Nanos;
    use coronet_net::Op;
    use coronet_net::codec::StatsReply;

    use super::*;
    use crate::node::ConnId;
    use crate::node::message::AdminResult;

    fn start_job(jobs: &mut AdminJobs, task: AdminTask) -> u64 {
        let reply_to = ReplyAddress {
            core: CoreId(1),
            conn: ConnId(7),
            request_id: 9,
            op: Op::Admin.to_u8(),
            arrived: Nanos(0),
            cost: 0,
            waiter: Default::default(),
            route: Default::default(),
            tag: Default::default(),
        };
        let messages = jobs.start_job(reply_to, task, 2);
        assert_eq!(messages.iter().map(|(core, _)| core.0).collect::<Vec<_>>(), [0, 1]);
        match messages[0].1 {
            CoreMessage::Admin { job, .. } => job,
            ref other => panic!("{other:?}"),
        }
    }

    fn build_result(job: u64, core: u16, result: AdminResult) -> CoreDone {
        CoreDone { job, core: CoreId(core), result }
    }

    #[test]
    fn checkpoint_is_sealed_after_all_cores_are_done() {
        let mut jobs = AdminJobs::default();
        let job = start_job(&mut jobs, AdminTask::Checkpoint { name: "a".into() });
        assert!(jobs.on_core_done(build_result(job, 1, Ok(vec![("tables".into(), 2)]))).is_none());
        let (core, next) =
            jobs.on_core_done(build_result(job, 0, Ok(vec![("tables".into(), 3)]))).unwrap();
        assert_eq!(core, CoreId(0));
        assert!(matches!(next, CoreMessage::Admin { task: AdminTask::SealCheckpoint { .. }, .. }));
        let (core, reply) = jobs.on_core_done(build_result(job, 0, Ok(Vec::new()))).unwrap();
        assert_eq!(core, CoreId(1), "the core of the connection");
        let CoreMessage::Reply { to, frame } = reply else { panic!("{reply:?}") };
        assert_eq!(to.request_id, 9);
        let mut body = Vec::new();
        StatsReply::write(&mut body, BTreeMap::from([("tables", 5)]));
        assert!(frame.ends_with(&body), "summed over the cores");
        assert!(jobs.running.is_empty());
    }

    #[test]
    fn checkpoint_is_not_removed_while_it_is_created() {
        let mut jobs = AdminJobs::default();
        let job = start_job(&mut jobs, AdminTask::Checkpoint { name: "a".into() });
        let reply_to = jobs.running[&job].reply_to;
        let refused = jobs.start_job(reply_to, AdminTask::RemoveCheckpoint { name: "a".into() }, 2);
        assert!(matches!(refused[..], [(_, CoreMessage::Reply { .. })]));
        start_job(&mut jobs, AdminTask::RemoveCheckpoint { name: "b".into() });
    }

    #[test]
    fn checkpoint_is_not_sealed_after_a_failure() {
        let mut jobs = AdminJobs::default();
        let job = start_job(&mut jobs, AdminTask::Checkpoint { name: "a".into() });
        let failure = Err((ErrorCode::Internal, "no space".to_owned()));
        assert!(jobs.on_core_done(build_result(job, 0, failure)).is_none());
        let (_, reply) = jobs.on_core_done(build_result(job, 1, Ok(Vec::new()))).unwrap();
        let CoreMessage::Reply { frame, .. } = reply else { panic!("{reply:?}") };
        assert!(String::from_utf8_lossy(&frame).contains("no space"));
        assert!(
            jobs.on_core_done(build_result(job, 1, Ok(Vec::new()))).is_none(),
            "the job has ended"
        );
    }
}
