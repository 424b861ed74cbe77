//! Returns copies, excerpts, sums and candidates to coordinators.

use std::rc::Rc;

use crate::node::overload::transit;
use coronet_lsm::CachedRead;
use coronet_lsm::env::TaskClass;
use coronet_peer::record::Answer;
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::causality::object::hash_head;
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::consensus::ABSENT_HEAD;
use coronet_ring::coordinate::get::MAX_INLINE_BYTES;
use coronet_ring::rpc::Reply;
use coronet_ring::rpc::listing::hash_object;
use coronet_ring::{Cycle, PartitionId, key_hash};

use super::Replica;
use super::header::CallHeader;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::to_user_key;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::OpenKeyspace;
use crate::node::{ControlId, NodeEnv};

/// A coordinator's request for the copy of a key.
#[derive(Clone, Copy)]
pub(super) struct CopyRead {
    pub rpc_id: u64,
    pub max_inline_bytes: u32,
    /// Hash of the head of the coordinator's own copy.
    pub head: Option<u64>,
    /// When the coordinator of an ordered read has found no copy.
    pub absent_at: Option<u64>,
}

impl CopyRead {
    #[inline]
    fn choose_answer(self, stored: Option<&[u8]>) -> Answer<'_> {
        match (stored, self.head) {
            (Some(_), Some(head))
                if hash_head(stored) == head || seeded(Bug::HeadAlwaysMatches) =>
            {
                Answer::Digest(head)
            }
            (Some(object), _) if object.len() > self.max_inline_bytes as usize => {
                Answer::Digest(hash_object(object))
            }
            _ => Answer::Copy(stored),
        }
    }
}

impl<E: NodeEnv> Replica<E> {
    pub(super) fn sum_leaves(
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        known_total: Option<u64>,
    ) -> Reply {
        let is_known = known_total == Some(keyspace.tree.total(partition.0));
        Reply::LeafSums((!is_known).then(|| keyspace.leaf_sums(partition)))
    }

    /// Responds to a request with a page of the candidates of a cycle.
    pub(super) fn send_candidates(
        self: &Rc<Self>,
        request: &CallHeader,
        cycle: Cycle,
        after: Option<Vec<u8>>,
    ) {
        let CallHeader { rpc_id, keyspace, partition, .. } = *request;
        let replica = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            match replica.store.garbage().list_candidates(keyspace, partition, cycle, after).await {
                Ok(page) => replica.context.send_reply(rpc_id, Reply::Page(page)),
                Err(error) => replica.context.refuse_rpc(rpc_id, to_replica_error(&error)),
            }
        });
    }

    /// Suspends the collection, so that the bound in the response holds for the sender's session.
    pub(super) fn exchange_collected_dots(
        self: &Rc<Self>,
        rpc_id: u64,
        partition: PartitionId,
        bound: CollectedDots,
    ) {
        self.store.garbage().record_disturbance();
        let replica = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            match replica.store.collected().merge(partition, &bound).await {
                Ok(merged) => replica.context.send_reply(rpc_id, Reply::Collected(merged)),
                Err(error) => replica.context.refuse_rpc(rpc_id, to_replica_error(&error)),
            }
        });
    }

    /// Answers a [`ReadPart`](coronet_ring::rpc::Call::ReadPart).
    pub(super) fn read_part(
        self: &Rc<Self>,
        rpc_id: u64,
        selection: Vec<u8>,
        keyspace: &OpenKeyspace<E>,
        key: Vec<u8>,
    ) {
        let hash = keyspace.id.bind_hash(key_hash(to_user_key(&key)));
        let control = self.context.config().control_layout().address_of(ControlId::of_rpc(rpc_id));
        let build_reply = move |context: &Context<E>, stored: Option<&[u8]>| {
            let is_long = stored.is_some_and(|it| it.len() > MAX_INLINE_BYTES as usize);
            match context.cut_excerpt(hash, stored, &selection) {
                Some(excerpt) => Reply::Excerpt { head: hash_head(stored), excerpt },
                None if is_long && selection.is_empty() => Reply::Digest(hash_head(stored)),
                None => Reply::Copy(stored.map(<[u8]>::to_vec)),
            }
        };
        let cached = keyspace.tree.get_cached(&key, |stored| {
            let has_room = transit::has_room(self.context.env(), stored, || control);
            has_room.then(|| build_reply(&self.context, stored))
        });
        match cached {
            Ok(CachedRead::Done(Some(reply))) => self.context.send_reply(rpc_id, reply),
            Ok(CachedRead::Done(None) | CachedRead::NeedsIo(_)) => {
                let (replica, tree) = (Rc::clone(self), keyspace.tree.clone());
                self.context.env().spawn(TaskClass::Foreground, async move {
                    let reply = match replica.store.read_for_core(&tree, &key, control).await {
                        Ok(stored) => build_reply(&replica.context, stored.as_deref()),
                        Err(error) => to_replica_error(&error).into(),
                    };
                    replica.context.send_reply(rpc_id, reply);
                });
            }
            Err(error) => self.context.refuse_rpc(rpc_id, to_replica_error(&error)),
        }
    }

    pub(super) fn read_copy(
        self: &Rc<Self>,
        read: CopyRead,
        keyspace: &OpenKeyspace<E>,
        key: &[u8],
    ) {
        let rpc_id = read.rpc_id;
        if read.absent_at.is_some_and(|since| self.store.confirm_absence(keyspace, key, since)) {
            return self.context.send_answer(rpc_id, Answer::Digest(ABSENT_HEAD));
        }
        let find_control =
            || self.context.config().control_layout().address_of(ControlId::of_rpc(rpc_id));
        let cached = keyspace.tree.get_cached(key, |stored| {
            let has_room = transit::has_room(self.context.env(), stored, find_control);
            has_room.then(|| self.context.send_answer(rpc_id, read.choose_answer(stored)))
        });
        match cached {
            Ok(CachedRead::Done(Some(()))) => {}
            Ok(CachedRead::Done(None) | CachedRead::NeedsIo(_)) => {
                if let Some(head) = read.head.filter(|head| keyspace.confirm_head(key, *head)) {
                    mark(Mark::ColdCopyMatches);
                    return self.context.send_answer(rpc_id, Answer::Digest(head));
                }
                let control = find_control();
                let key = key.to_vec();
                let replica = Rc::clone(self);
                let tree = keyspace.tree.clone();
                self.context.env().spawn(TaskClass::Foreground, async move {
                    match replica.store.read_for_core(&tree, &key, control).await {
                        Ok(stored) => replica
                            .context
                            .send_answer(rpc_id, read.choose_answer(stored.as_deref())),
                        Err(error) => replica.context.refuse_rpc(rpc_id, to_replica_error(&error)),
                    }
                });
            }
            Err(error) => self.context.refuse_rpc(rpc_id, to_replica_error(&error)),
        }
    }
}
