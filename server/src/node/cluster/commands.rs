//! Passes an operator's command to the data cores of this node or of all, and sums their counters.

use std::collections::BTreeMap;

use crate::node::message::ReplicaCommand;
use coronet_net::codec::StatsReply;
use coronet_net::{ErrorCode, Status};
use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{CoreId, Epoch, NodeId, PartitionId, PartitionMap};

use super::coordination::{Coordination, OutgoingRequest, RpcPurpose};
use super::membership::Members;
use crate::node::{NodeEnv, ReplyAddress};

struct Job {
    reply_to: ReplyAddress,
    /// One entry for each data core that has not replied.
    pending: Vec<NodeId>,
    sums: BTreeMap<String, u64>,
}

/// The first failure ends a job, and so does the timeout of a call.
pub(super) struct Commands<E> {
    env: E,
    partitions: u32,
    jobs: BTreeMap<u64, Job>,
    last_id: u64,
}

impl<E: NodeEnv> Commands<E> {
    pub(super) fn new(env: E, partitions: u32) -> Self {
        Commands { env, partitions, jobs: BTreeMap::new(), last_id: 0 }
    }

    pub(super) fn start_job(
        &mut self,
        reply_to: ReplyAddress,
        command: &ReplicaCommand,
        members: &Members,
        coordination: &mut Coordination<E>,
    ) {
        let cores = match self.list_cores(command, members) {
            Ok(cores) => cores,
            Err((code, text)) => return self.send_error(reply_to, code, &text),
        };
        let pending = cores.iter().map(|(node, _)| *node).collect();
        self.last_id += 1;
        let id = self.last_id;
        self.jobs.insert(id, Job { reply_to, pending, sums: BTreeMap::new() });
        for (node, partition) in cores {
            let request = OutgoingRequest {
                keyspace: command.keyspace,
                partition,
                key: Vec::new(),
                deadline: None,
                cycle: coordination.admission().cycle(),
                request: Call::clone(&command.call),
            };
            if let Err(error) = coordination.send_request(node, request, RpcPurpose::Command(id)) {
                return self.on_response(id, node, Reply::Refused(error));
            }
        }
    }

    /// Each data core that takes part, by its node and its first partition.
    fn list_cores(
        &self,
        command: &ReplicaCommand,
        members: &Members,
    ) -> Result<Vec<(NodeId, PartitionId)>, (ErrorCode, String)> {
        let mut nodes = vec![members.me()];
        if let Some(topology) = members.topology().filter(|_| command.is_for_all_nodes) {
            nodes.extend(topology.nodes().into_iter().filter(|node| *node != members.me()));
        }
        let mut cores = Vec::new();
        for node in nodes {
            let member =
                members.member(node).filter(|_| node == members.me() || members.is_reachable(node));
            let map = member.and_then(|it| PartitionMap::new(self.partitions, it.cores).ok());
            let map = map.ok_or_else(|| describe_silence(node))?;
            let locate = |core| (node, PartitionId(map.range_of(CoreId(core)).start));
            cores.extend((0..map.cores()).map(locate));
        }
        Ok(cores)
    }

    pub(super) fn on_response(&mut self, id: u64, from: NodeId, response: Reply) {
        let Some(mut job) = self.jobs.remove(&id) else { return };
        let counters = match response {
            Reply::Counters(counters) => counters,
            Reply::Refused(error) => {
                return self.send_error(
                    job.reply_to,
                    to_code(error),
                    &format!("node {from}: {error}"),
                );
            }
            _ => {
                let text = format!("node {from} has sent a malformed reply: report this as a bug");
                return self.send_error(job.reply_to, ErrorCode::Internal, &text);
            }
        };
        for (name, value) in counters {
            let sum = job.sums.entry(name).or_default();
            *sum = sum.saturating_add(value);
        }
        if let Some(at) = job.pending.iter().position(|node| *node == from) {
            job.pending.swap_remove(at);
        }
        if !job.pending.is_empty() {
            self.jobs.insert(id, job);
            return;
        }
        let sums = job.sums.iter().map(|(name, value)| (name.as_str(), *value));
        let reply =
            job.reply_to.encode_reply(Status::Ok, Epoch(0), |body| StatsReply::write(body, sums));
        self.env.send(job.reply_to.core, reply);
    }

    pub(super) fn on_response_lost(&mut self, id: u64) {
        if let Some(node) = self.jobs.get(&id).and_then(|job| job.pending.first().copied()) {
            self.fail_jobs(node, |other, _| other == id);
        }
    }

    pub(super) fn fail_jobs_of(&mut self, node: NodeId) {
        self.fail_jobs(node, |_, job| job.pending.contains(&node));
    }

    fn fail_jobs(&mut self, silent: NodeId, is_failed: impl Fn(u64, &Job) -> bool) {
        let (code, text) = describe_silence(silent);
        let failed: Vec<_> = self.jobs.extract_if(.., |id, job| is_failed(*id, job)).collect();
        failed.into_iter().for_each(|(_, job)| self.send_error(job.reply_to, code, &text));
    }

    fn send_error(&self, to: ReplyAddress, code: ErrorCode, text: &str) {
        self.env.send(to.core, to.encode_error(code, text));
    }
}

fn describe_silence(node: NodeId) -> (ErrorCode, String) {
    let text = format!("node {node} does not respond: run the command again once it is back");
    (ErrorCode::NotEnoughReplicas, text)
}

fn to_code(error: ReplicaError) -> ErrorCode {
    match error {
        ReplicaError::UnknownKeyspace => ErrorCode::UnknownKeyspace,
        ReplicaError::DiskFull => ErrorCode::DiskFull,
        ReplicaError::Invalid => ErrorCode::Unsupported,
        ReplicaError::Corrupt | ReplicaError::Io => ErrorCode::Internal,
        _ => ErrorCode::Busy,
    }
}
