//! Delays the reply to CREATE until the other nodes serve the keyspace, so that the client can use
//! it on any of them. The reply to ALTER waits until they have stored the definition, too. One that
//! makes a keyspace linearizable needs all of them, so that the order holds for all later requests.
//!
//! The definition travels by gossip. To find out whether it has arrived, this node requests sums of
//! the new keyspace on every data core of every reachable node; a core without the definition
//! refuses the request.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_ring::gossip::member::Member;
use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{CoreId, Cycle, KeyspaceId, NodeId, PartitionId, PartitionMap};

use crate::node::NodeEnv;
use crate::node::cluster::coordination::{Coordination, OutgoingRequest, RpcPurpose};
use crate::node::cluster::membership::Members;
use crate::node::keyspaces::{LINEARIZABLE, Rollout, STORED_VERSION};
use crate::node::message::ReplyAddress;

/// After 2 s the client gets its reply without agreement; the remaining nodes receive the
/// definition later.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// After 6 s the switch to a linearizable keyspace is in doubt.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(6);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What the data cores of the other nodes must serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    Keyspace,
    /// At least this version of its definition, which they have stored.
    Version(u64),
    /// Likewise, as a linearizable keyspace.
    Order(u64),
}

impl Awaited {
    fn is_shown_by(self, response: &Reply) -> bool {
        let find = |name| match response {
            Reply::Counters(facts) => facts.iter().find(|it| it.0 == name).map(|it| it.1),
            _ => Some(0),
        };
        let has_stored = |version| find(STORED_VERSION) >= Some(version);
        match self {
            // A replica checks for an incomplete partition only in a keyspace that it has.
            Awaited::Keyspace => {
                matches!(response, Reply::LeafSums(_) | Reply::Refused(ReplicaError::Incomplete))
            }
            Awaited::Version(version) => has_stored(version),
            Awaited::Order(version) => has_stored(version) && find(LINEARIZABLE) > Some(0),
        }
    }
}

/// All other members: one without data coordinates requests, too.
pub(super) fn list_serving(members: &Members) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| member.id != members.me())
}

/// A definition that waits for the other nodes.
struct SchemaAgreement {
    reply_to: ReplyAddress,
    keyspace: KeyspaceId,
    awaited: Awaited,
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

    /// Replies to the client once this node and the others serve the definition.
    pub(super) fn reply_when_agreed(
        &mut self,
        reply_to: ReplyAddress,
        (keyspace, awaited): (KeyspaceId, Awaited),
        save: u64,
        members: &Members,
    ) {
        let now = self.env.now();
        let first_check = now.after(CHECK_INTERVAL / 2);
        let timeout =
            if matches!(awaited, Awaited::Order(_)) { SWITCH_TIMEOUT } else { AGREEMENT_TIMEOUT };
        let cores = list_serving(members).flat_map(|member| {
            (0..member.cores).map(|core| ((member.id, CoreId(core)), first_check))
        });
        self.waiting.push(SchemaAgreement {
            reply_to,
            keyspace,
            awaited,
            save,
            pending: cores.collect(),
            deadline: now.after(timeout),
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
            let needs_all = matches!(agreement.awaited, Awaited::Order(_));
            agreement.pending.retain(|(node, _), _| needs_all || members.is_reachable(*node));
            if needs_all && !agreement.pending.is_empty() && now >= agreement.deadline {
                let text = "the keyspace is not linearizable on all nodes yet: repeat the command \
                            while `coronet status` shows all nodes, and none with a full disk";
                agreement.reply_to.send_error(&self.env, ErrorCode::InDoubt, text);
                continue;
            }
            if agreement.pending.is_empty() || now >= agreement.deadline {
                let SchemaAgreement { reply_to, keyspace, save, .. } = agreement;
                rollout.reply_when_served(reply_to, keyspace, save);
                continue;
            }
            for ((node, core), next_check) in &mut agreement.pending {
                if now >= *next_check {
                    *next_check = now.after(CHECK_INTERVAL);
                    if let Some(member) = members.member(*node) {
                        let subject = (agreement.keyspace, agreement.awaited);
                        self.check_keyspace(subject, member, *core, cycle, coordination);
                    }
                }
            }
            self.waiting.push(agreement);
        }
    }

    pub(super) fn check_keyspace(
        &self,
        (keyspace, awaited): (KeyspaceId, Awaited),
        member: &Member,
        core: CoreId,
        cycle: Cycle,
        coordination: &mut Coordination<E>,
    ) {
        let Ok(map) = PartitionMap::new(self.partitions, member.cores) else { return };
        let call = match awaited {
            Awaited::Keyspace => Call::SumLeaves { known_total: Some(0) },
            Awaited::Version(_) | Awaited::Order(_) => Call::DescribeKeyspace,
        };
        let request = OutgoingRequest {
            cycle,
            keyspace,
            partition: PartitionId(map.range_of(core).start),
            key: Vec::new(),
            deadline: Some(self.env.now().after(AGREEMENT_TIMEOUT)),
            request: call,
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
        response: &Reply,
    ) {
        for agreement in &mut self.waiting {
            if agreement.keyspace == keyspace && agreement.awaited.is_shown_by(response) {
                agreement.pending.remove(&(from, core));
            }
        }
    }
}
