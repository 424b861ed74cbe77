//! Answers the requests about full sums and the repair log.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_ring::PartitionId;
use coronet_ring::anti_entropy::tally::SumPairs;
use coronet_ring::leaves::{LeafSet, sum_leaves};
use coronet_ring::rpc::sums::{LogPage, SumsRequest};
use coronet_ring::rpc::{ReplicaError, Reply};

use crate::node::NodeEnv;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{OpenKeyspace, Store};

type Response = Result<Reply, ReplicaError>;

pub(super) struct SumsHandler<E: NodeEnv> {
    pub store: Rc<Store<E>>,
    pub keyspace: Rc<OpenKeyspace<E>>,
    pub partition: PartitionId,
}

impl<E: NodeEnv> SumsHandler<E> {
    pub(super) fn start(self, rpc_id: u64, request: SumsRequest) {
        let env = self.store.context().env().clone();
        env.spawn(TaskClass::Background, async move {
            let reply = self.execute(request).await.unwrap_or_else(Reply::Refused);
            self.store.context().send_reply(rpc_id, reply);
        });
    }

    async fn execute(&self, request: SumsRequest) -> Response {
        let SumsHandler { ref store, ref keyspace, partition } = *self;
        let ledger = store.ledger();
        let log = ledger.log().filter(|log| log.has_begun(partition)).ok_or(ReplicaError::Busy)?;
        let cycle = store.garbage().horizon().cycle;
        match request {
            // A round would list and read what the rebuild is fetching anyway.
            SumsRequest::Compare { .. } if store.is_incomplete(partition, keyspace) => {
                Err(ReplicaError::Incomplete)
            }
            SumsRequest::Compare { known_total } => {
                let sums = keyspace.full_sums(partition);
                let is_known = known_total == Some(sum_leaves(&sums));
                Ok(Reply::LeafSums((!is_known).then_some(sums)))
            }
            SumsRequest::Snapshot { is_transfer: true, .. }
                if !keyspace.has_sound_sums()
                    || log.first_full_cycle(partition).is_none_or(|first| cycle < first) =>
            {
                Err(ReplicaError::Busy)
            }
            SumsRequest::Snapshot { leaves, .. } => self.take_snapshot(leaves).await,
            SumsRequest::Residue { leaves } => {
                let residue = ledger.take_residue(keyspace, partition, leaves);
                residue.map(Reply::Snapshot).ok_or(ReplicaError::Busy)
            }
            SumsRequest::ReadLog { leaves, before, chunks } => {
                let mut page = LogPage { next: Some(before), ..LogPage::default() };
                for _ in 0..chunks {
                    log.extend_page(&mut page, partition, keyspace.id, leaves).await;
                    store.context().env().coop().await;
                }
                Ok(Reply::LogPage(page))
            }
            // Two replicas may have found the same difference.
            SumsRequest::Align { stamp, .. } if stamp != ledger.stamp(partition) => {
                Err(ReplicaError::Busy)
            }
            SumsRequest::Align { deltas, .. } => {
                let deltas = SumPairs { full: deltas, ..SumPairs::default() };
                let adjusted = ledger.adjust_sums(keyspace, partition, &deltas);
                adjusted.map(|()| Reply::Stored).map_err(|it| to_replica_error(&it))
            }
        }
    }

    async fn take_snapshot(&self, leaves: LeafSet) -> Response {
        let SumsHandler { ref store, ref keyspace, partition } = *self;
        let is_ingested = store.commit_partition(keyspace.id, partition).await;
        // Updates that wait for the disk have passed the fence under an earlier topology.
        store.wait_for_updates(partition).await;
        let mut sums = keyspace.full_sums(partition);
        leaves.retain(&mut sums);
        let snapshot = store.ledger().build_snapshot(partition, sums);
        // A write that reads do not see would pass for residue.
        let is_visible = is_ingested && store.wait_for_commits().await;
        is_visible.then_some(Reply::Snapshot(snapshot)).ok_or(ReplicaError::Busy)
    }
}
