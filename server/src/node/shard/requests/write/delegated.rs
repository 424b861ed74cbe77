//! Coordinates a mutation for a node that is no replica of its key, as a member of a group.
//!
//! Invariant: a mutation that is refused was not applied, so its node may send it again.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_net::codec::MutateReply;
use coronet_net::{ErrorCode, Op, ReplyFlags, Status};
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::{Call, Coordinated, PutOptions, PutRequest, ReplicaError, Reply};
use coronet_ring::{CausalContext, key_hash};

use super::Writes;
use crate::node::shard::connections::ProxyReply;
use crate::node::shard::context::WritePath;
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::requests::parsed_write::ParsedWrite;
use crate::node::{NodeEnv, PendingReply, ShardRequest, to_micros};

/// The sender then coordinates the mutation itself.
const DECLINED: ReplicaError = ReplicaError::NotReplica;

impl<E: NodeEnv> Writes<E> {
    pub(in crate::node::shard::requests) fn execute_delegated(self: &Rc<Self>, call: ShardRequest) {
        let rpc_id = call.rpc_id;
        let proxy = match self.queue_delegated(call) {
            Ok(proxy) => proxy,
            Err(error) => return self.context.refuse_rpc(rpc_id, error),
        };
        let writes = Rc::clone(self);
        self.context.env().spawn(TaskClass::Foreground, async move {
            let got = writes.connections.wait_for_proxy(&proxy).await;
            writes.context.send_reply(rpc_id, to_reply(&got));
        });
    }

    /// Returns the proxy that gets the result.
    fn queue_delegated(self: &Rc<Self>, call: ShardRequest) -> Result<PendingReply, ReplicaError> {
        let leaf = call.subpartition();
        let (Call::Delegate(put), Some(deadline)) = (call.request, call.deadline) else {
            return Err(ReplicaError::Invalid);
        };
        let PutRequest { write, options, .. } = *put;
        let keyspace = self.store.keyspaces().get(call.keyspace).ok_or(DECLINED)?;
        let replicas = self.context.replicas(leaf, keyspace.replication());
        let path = self.context.choose_write_path(&options, &replicas);
        if path == WritePath::Remote
            || self.context.is_draining()
            || self.context.replica_sets().find_exclusion().is_some()
            || keyspace.is_linearizable(&self.context)
            || !keyspace.can_combine_writes()
        {
            return Err(DECLINED);
        }
        let hash = keyspace.id.bind_hash(key_hash(&call.key));
        let decode = |it| CausalContext::decode(it, hash, self.context.config().context_secret);
        let context = Some(&write.context[..]).filter(|bytes| !bytes.is_empty()).map(decode);
        let parsed = ParsedWrite {
            kind: write.kind,
            context: context.transpose().map_err(|_| DECLINED)?,
            token: write.token,
            repetition: None,
            first_attempt: write.first_attempt,
            attempt: self.store.dots().build_attempt(write.first_attempt),
            ttl: keyspace.settings.ttl,
            expiry: None,
            if_unchanged: false,
            replace: write.replace,
            options: PutOptions { deadline: to_micros(deadline), ..options },
            hash,
        };
        let proxy = self.connections.open_peer_proxy(Op::Mutate, leaf.partition, deadline);
        let content = (&write.context[..], write.value.as_deref());
        let Ok(member) = self.queue_write(&keyspace, &proxy, parsed, content) else {
            self.connections.close_proxy(&proxy);
            return Err(ReplicaError::Busy);
        };
        let mut key = Vec::new();
        write_engine_key(leaf.partition, &call.key, &mut key);
        self.join_group(member, &key, path);
        Ok(proxy)
    }
}

fn to_reply(got: &ProxyReply) -> Reply {
    let (header, body) = got.split();
    match header.status {
        Status::Ok => Reply::Coordinated(MutateReply::decode(body).ok().map(|reply| {
            let acks = AckSummary {
                acknowledgments: header.acks,
                racks: header.racks,
                sloppy: header.flags.contains(ReplyFlags::SLOPPY),
                ..AckSummary::default()
            };
            Coordinated { hlc: reply.hlc, result: reply.result, acks }
        })),
        Status::Error(ErrorCode::Busy) => ReplicaError::Busy.into(),
        Status::Error(code) if !code.possibly_applied() => DECLINED.into(),
        _ => Reply::Coordinated(None),
    }
}
