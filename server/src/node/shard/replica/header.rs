//! What a call concerns, and who has sent it.

use coronet_lsm::env::Nanos;
use coronet_ring::rpc::Call;
use coronet_ring::{Cycle, KeyspaceId, PartitionId, Subpartition};

use super::acceptor::StepHeader;
use crate::node::ShardRequest;

/// The fields of a [`ShardRequest`] beside its call.
pub(super) struct CallHeader {
    pub rpc_id: u64,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    pub key: Vec<u8>,
    pub deadline: Option<Nanos>,
    pub topology: u64,
    pub cycle: Cycle,
}

impl CallHeader {
    pub(super) fn split(request: ShardRequest) -> (Self, Call) {
        let ShardRequest { rpc_id, keyspace, partition, key, deadline, topology, cycle, request } =
            request;
        let header = CallHeader { rpc_id, keyspace, partition, key, deadline, topology, cycle };
        (header, request)
    }

    pub(super) fn to_step_header(&self) -> StepHeader {
        let CallHeader { rpc_id, keyspace, topology, cycle, .. } = *self;
        StepHeader { rpc_id, keyspace, leaf: self.subpartition(), topology, cycle }
    }

    /// The leaf of the key, or the whole partition if the call has none.
    pub(super) fn subpartition(&self) -> Subpartition {
        match self.key.is_empty() {
            true => Subpartition::whole(self.partition),
            false => Subpartition::of_key(self.partition, &self.key),
        }
    }
}
