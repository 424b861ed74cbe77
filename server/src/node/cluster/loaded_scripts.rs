//! Passes the scripts of SCRIPT LOAD on, so that a client can call them through any node.
//!
//! Each run of another node first gets all that this one knows, and then those that this node's own
//! clients load. Nothing is stored: the scripts last as long as any node runs.

use std::collections::BTreeMap;

use coronet_front_end::script::ScriptCache;
use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;
use coronet_ring::rpc::{Call, Reply};

use super::coordination::{Coordination, RpcPurpose};
use super::discovery::{RETRY_INTERVAL, send_news};
use super::membership::Members;
use crate::node::NodeEnv;

/// Both ends are [numbers of scripts](ScriptCache::encode_loaded), and exclusive.
#[derive(Default)]
struct Delivery {
    /// Of the receiver, which forgets everything when it restarts.
    generation: u64,
    confirmed_end: u64,
    sent_end: u64,
    retry_at: Nanos,
}

#[derive(Default)]
pub(super) struct LoadedScripts(BTreeMap<NodeId, Delivery>);

impl LoadedScripts {
    pub(super) fn share(
        &mut self,
        cache: &ScriptCache,
        members: &Members,
        coordination: &mut Coordination<impl NodeEnv>,
    ) {
        let (end, now) = (cache.count_loads() + 1, coordination.env().now());
        self.0.retain(|node, it| {
            members.member(*node).is_some_and(|member| member.version.generation == it.generation)
        });
        for member in
            members.iter().filter(|it| it.id != members.me() && members.is_reachable(it.id))
        {
            let first = Delivery { generation: member.version.generation, ..Delivery::default() };
            let delivery = self.0.entry(member.id).or_insert(first);
            let is_in_flight =
                delivery.confirmed_end < delivery.sent_end && now < delivery.retry_at;
            if delivery.confirmed_end == end || is_in_flight {
                continue;
            }
            let texts = cache.encode_loaded(delivery.confirmed_end);
            (delivery.sent_end, delivery.retry_at) = (end, now.after(RETRY_INTERVAL));
            if texts.is_empty() {
                delivery.confirmed_end = end;
            } else {
                let purpose = RpcPurpose::Scripts { end };
                send_news(member.id, Call::LoadScripts(texts.into()), purpose, coordination);
            }
        }
    }

    pub(super) fn on_response(&mut self, end: u64, from: NodeId, response: &Reply) {
        if let Some(delivery) = self.0.get_mut(&from).filter(|_| *response == Reply::Stored) {
            delivery.confirmed_end = delivery.confirmed_end.max(end);
        }
    }
}
