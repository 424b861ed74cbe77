//! Delays the reply to CREATE until the other nodes serve the keyspace, so that the client can use
//! it on any of them.
//!
//! The definition travels by gossip. To find out whether it has arrived, this node requests sums of
//! the new keyspace on every data core of every reachable node; a core without the definition
//! refuses the request.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::coordinate::message::{ReplicaError, ReplicaRequest, ReplicaResponse};
use coronet_ring::gossip::member::Member;
use coronet_ring::{CoreId, Cycle, KeyspaceId, NodeId, PartitionId, PartitionMap};

use crate::node::NodeEnv;
use crate::node::cluster::coordination::{Coordination, OutgoingRequest, RpcPurpose};
use crate::node::cluster::membership::Members;
use crate::node::keyspaces::Rollout;
use crate::node::message::ReplyAddress;

/// After 2 s the client gets its reply without agreement; the remaining nodes receive the
/// definition later.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A new keyspace that waits for the other nodes.
struct SchemaAgreement {
    reply_to: ReplyAddress,
    keyspace: KeyspaceId,
    /// The save that makes the definition durable on this node.
    save: u64,
    deadline: Nanos,
    /// Data cores that do not serve the keyspace yet, and the time of their next check.
    pending: BTreeMap<(NodeId, CoreId), Nanos>,
}

pub(super) struct Agreements<E: NodeEnv> {
    env: E,
    partitions: u32,
    waiting: Vec<SchemaAgreement>,
}

impl<E: NodeEnv> Agreements<E> {
    pub(super) fn new(env: E, partitions: u32) -> Self {
        Agreements { env, partitions, waiting: Vec::new() }
    }

    /// Replies to the client once this node and all reachable nodes serve the keyspace.
    pub(super) fn reply_when_agreed(
        &mut self,
        reply_to: ReplyAddress,
        keyspace: KeyspaceId,
        save: u64,
        members: &Members,
    ) {
        let now = self.env.now();
        let first_check = now.after(CHECK_INTERVAL / 2);
        let others = members
            .iter()
            .filter(|member| member.id != members.me() && members.is_reachable(member.id));
        let cores = others.flat_map(|member| {
            (0..member.cores).map(|core| ((member.id, CoreId(core)), first_check))
        });
        self.waiting.push(SchemaAgreement {
            reply_to,
            keyspace,
            save,
            pending: cores.collect(),
            deadline: now.after(AGREEMENT_TIMEOUT),
        });
    }

    /// Sends due checks and finishes agreements that are complete or late.
    pub(super) fn tick(
        &mut self,
        rollout: &mut Rollout<E>,
        members: &Members,
        coordination: &mut Coordination<E>,
        cycle: Cycle,
    ) {
        let now = self.env.now();
        for mut agreement in std::mem::take(&mut self.waiting) {
            agreement.pending.retain(|(node, _), _| members.is_reachable(*node));
            if agreement.pending.is_empty() || now >= agreement.deadline {
                let SchemaAgreement { reply_to, keyspace, save, .. } = agreement;
                rollout.reply_when_served(reply_to, keyspace, save);
                continue;
            }
            for ((node, core), next_check) in &mut agreement.pending {
                if now >= *next_check {
                    *next_check = now.after(CHECK_INTERVAL);
                    if let Some(member) = members.member(*node) {
                        self.check_keyspace(agreement.keyspace, member, *core, cycle, coordination);
                    }
                }
            }
            self.waiting.push(agreement);
        }
    }

    pub(super) fn check_keyspace(
        &self,
        keyspace: KeyspaceId,
        member: &Member,
        core: CoreId,
        cycle: Cycle,
        coordination: &mut Coordination<E>,
    ) {
        let Ok(map) = PartitionMap::new(self.partitions, member.cores) else { return };
        let request = OutgoingRequest {
            cycle,
            keyspace,
            partition: PartitionId(map.range_of(core).start),
            key: Vec::new(),
            deadline: Some(self.env.now().after(AGREEMENT_TIMEOUT)),
            request: ReplicaRequest::SumLeaves { known_total: Some(0) },
        };
        // After a failure the next check follows in 100 ms.
        let _ = coordination.send_request(
            member.id,
            request,
            RpcPurpose::KeyspaceCheck { keyspace, core },
        );
    }

    pub(super) fn on_keyspace_check(
        &mut self,
        from: NodeId,
        keyspace: KeyspaceId,
        core: CoreId,
        response: &ReplicaResponse,
    ) {
        // A replica checks for an incomplete partition only in a keyspace that it has.
        if matches!(
            response,
            ReplicaResponse::LeafSums(_) | ReplicaResponse::Refused(ReplicaError::Incomplete)
        ) {
            for agreement in &mut self.waiting {
                if agreement.keyspace == keyspace {
                    agreement.pending.remove(&(from, core));
                }
            }
        }
    }
}
