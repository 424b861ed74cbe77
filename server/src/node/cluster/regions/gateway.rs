//! Passes the requests of a relay to the replicas of this region, and their responses back.

use std::collections::BTreeMap;

use coronet_net::ErrorCode;
use coronet_peer::PeerMessage;
use coronet_ring::rpc::{Call, ReplicaError, Reply};
use coronet_ring::{KeyspaceId, NodeId};

use crate::node::cluster::coordination::{
    BACKGROUND_RPC_TIMEOUT, Coordination, OutgoingRequest, RpcPurpose,
};
use crate::node::{NodeEnv, ReplyAddress};

/// Calls beyond 16,384 are refused as "busy"; one connection has at most 1,024 in flight.
const MAX_PENDING_CALLS: usize = 16_384;

#[derive(Default)]
pub struct Gateway {
    calls: BTreeMap<u64, PendingCall>,
    last_call: u64,
}

struct PendingCall {
    reply_to: ReplyAddress,
    node: NodeId,
}

impl Gateway {
    /// `message`: an encoded [`PeerMessage::Request`] for `node`, which may be this one.
    pub fn start_call<E: NodeEnv>(
        &mut self,
        coordination: &mut Coordination<E>,
        reply_to: ReplyAddress,
        node: NodeId,
        message: &[u8],
    ) {
        self.last_call += 1;
        let id = self.last_call;
        self.calls.insert(id, PendingCall { reply_to, node });
        let sent = match self.calls.len() > MAX_PENDING_CALLS || coordination.is_overloaded() {
            true => Err(ReplicaError::Busy),
            false => decode_request(coordination, message).and_then(|request| {
                coordination.send_request(node, request, RpcPurpose::Relay(id))
            }),
        };
        if let Err(error) = sent {
            self.finish_call(coordination.env(), id, Reply::Refused(error));
        }
    }

    pub fn finish_call(&mut self, env: &impl NodeEnv, id: u64, response: Reply) {
        if let Some(call) = self.calls.remove(&id) {
            let message = PeerMessage::Response { rpc_id: 0, response };
            call.reply_to.send_ok(env, |body| message.write(body));
        }
    }

    pub fn fail_call(&mut self, env: &impl NodeEnv, id: u64) {
        if let Some(call) = self.calls.remove(&id) {
            call.report_failure(env);
        }
    }

    pub fn fail_calls_to(&mut self, env: &impl NodeEnv, node: NodeId) {
        for (_, call) in self.calls.extract_if(.., |_, call| call.node == node) {
            call.report_failure(env);
        }
    }
}

impl PendingCall {
    fn report_failure(&self, env: &impl NodeEnv) {
        let text = format!("node {} has not responded: see `coronet status`", self.node);
        self.reply_to.send_error(env, ErrorCode::InDoubt, &text);
    }
}

fn decode_request<E: NodeEnv>(
    coordination: &Coordination<E>,
    message: &[u8],
) -> Result<OutgoingRequest, ReplicaError> {
    let Ok(PeerMessage::Request { topology, cycle, keyspace, partition, key, request, .. }) =
        PeerMessage::decode(message)
    else {
        return Err(ReplicaError::Invalid);
    };
    let known = coordination.replica_sets().topology().ok_or(ReplicaError::NotReplica)?;
    if !is_permitted(&request)
        || known.regions().partners.is_empty()
        || !coordination.admission().is_valid_target(partition, &key, request.kind())
    {
        return Err(ReplicaError::Invalid);
    }
    // The replica assumes that it was chosen by the placement of this node.
    if topology != known.placed_since() {
        return Err(ReplicaError::NotReplica);
    }
    if coordination.admission().cycle().is_outdated_in(cycle) {
        return Err(ReplicaError::Outdated);
    }
    let deadline = Some(coordination.env().now().after(BACKGROUND_RPC_TIMEOUT));
    Ok(OutgoingRequest { keyspace: KeyspaceId(keyspace), partition, key, deadline, cycle, request })
}

fn is_permitted(request: &Call) -> bool {
    matches!(
        request,
        Call::Relay(_) | Call::Read { .. } | Call::SumLeaves { .. } | Call::ListLeaves { .. }
    )
}
