//! Decides when the name of a dropped keyspace may be used again: no node has its objects.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_ring::gossip::member::Member;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{CoreId, KeyspaceId, NodeId, Topology};

use crate::node::cluster::membership::Members;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A core must lack the keyspace for 2 s, in which requests with old objects are refused.
const MIN_CONFIRMATIONS: u32 = 8;
/// The checks end this long after the last request of a client.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct DropCheck {
    /// Of the dropped definition.
    version: u64,
    ends_at: Nanos,
    /// How many successive responses of each data core have lacked the keyspace.
    confirmations: BTreeMap<(NodeId, CoreId), u32>,
}

#[derive(Default)]
pub(super) struct DropChecks {
    running: BTreeMap<KeyspaceId, DropCheck>,
    next_round: Nanos,
}

impl DropChecks {
    /// Fails with "busy" until every core has confirmed the drop; the client repeats its request.
    pub(super) fn require_deletion(
        &mut self,
        dropped: &KeyspaceDefinition,
        members: &Members,
        now: Nanos,
    ) -> Result<(), (ErrorCode, String)> {
        let name = &dropped.name;
        let is_down = |node: &NodeId| *node != members.me() && !members.is_reachable(*node);
        if let Some(node) = list_nodes(members).into_iter().find(is_down) {
            let text = format!(
                "node {node} is down and may still have the dropped {name}: start or remove it"
            );
            return Err((ErrorCode::NotEnoughReplicas, text));
        }
        let check = self.running.entry(dropped.id()).or_default();
        if check.version != dropped.version {
            *check = DropCheck { version: dropped.version, ..DropCheck::default() };
        }
        check.ends_at = now.after(IDLE_TIMEOUT);
        let mut cores = list_cores(members).map(|(member, core)| (member.id, core));
        match cores.find(|core| check.confirmations.get(core) < Some(&MIN_CONFIRMATIONS)) {
            Some((node, _)) => Err((
                ErrorCode::Busy,
                format!("node {node} has not confirmed the drop of {name} yet: retry"),
            )),
            None => Ok(()),
        }
    }

    /// The keyspaces to check on all [cores](list_cores) now.
    pub(super) fn take_due_keyspaces(&mut self, now: Nanos) -> Vec<KeyspaceId> {
        if now < self.next_round {
            return Vec::new();
        }
        self.next_round = now.after(CHECK_INTERVAL);
        self.running.retain(|_, check| now < check.ends_at);
        self.running.keys().copied().collect()
    }

    pub(super) fn record_response(
        &mut self,
        keyspace: KeyspaceId,
        from: (NodeId, CoreId),
        response: &Reply,
    ) {
        let Some(check) = self.running.get_mut(&keyspace) else { return };
        let count = check.confirmations.entry(from).or_default();
        *count = match response {
            Reply::Refused(ReplicaError::UnknownKeyspace) => count.saturating_add(1),
            _ => 0,
        };
    }
}

fn list_nodes(members: &Members) -> Vec<NodeId> {
    members.topology().map(Topology::nodes).into_iter().flatten().collect()
}

pub(super) fn list_cores(members: &Members) -> impl Iterator<Item = (&Member, CoreId)> {
    let known = list_nodes(members).into_iter().filter_map(|node| members.member(node));
    known.flat_map(|member| (0..member.cores).map(move |core| (member, CoreId(core))))
}
