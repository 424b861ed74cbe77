//! Messages by which a transfer or rebuild hands the objects of a partition to its data core.

use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::listing::KeyObject;
use coronet_ring::{Cycle, KeyspaceId, PartitionId};

/// Objects from another replica, ascending by key.
#[derive(Debug)]
pub struct CopiedPage {
    /// Every session that sends a page also sends a last one, even if it is aborted.
    pub session: u64,
    pub keyspace: KeyspaceId,
    pub partition: PartitionId,
    /// The cycle in which the objects were requested.
    pub cycle: Cycle,
    pub objects: Vec<KeyObject>,
    /// The data core responds once the objects of all pages are durable.
    pub is_last: bool,
}

/// The response to a [`CopiedPage`].
#[derive(Debug)]
pub struct IngestionResult {
    pub session: u64,
    /// That of the page.
    pub cycle: Cycle,
    /// The objects that the session must merge. After an error, those of earlier pages may be lost.
    pub rest: Result<Vec<KeyObject>, ReplicaError>,
}
