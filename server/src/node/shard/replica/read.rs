//! Returns copies, sums and candidates to coordinators.

use std::rc::Rc;

use crate::node::overload::transit;
use coronet_lsm::CachedRead;
use coronet_lsm::env::TaskClass;
use coronet_peer::record::Answer;
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::causality::object::hash_head;
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::consensus::ABSENT_HEAD;
use coronet_ring::rpc::Reply;
use coronet_ring::rpc::listing::hash_object;
use coronet_ring::{Cycle, PartitionId};

use super::Replica;
use super::header::CallHeader;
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
