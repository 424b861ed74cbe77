//! Fences coordinators whose topology is outdated.
//!
//! The data core decides, because requests reach it from several control cores: only here is it
//! certain whether a write comes before or after the listing of a transfer.

use coronet_ring::rpc::{CallKind, ReplicaError};
use coronet_ring::{NodeId, Replication};

use super::header::CallHeader;
use crate::node::replica_sets::ReplicaSets;

/// Adds a hint to a write whose coordinator leaves out the new replicas. Only a write has a
/// `hint_for`.
///
/// # Errors
/// When the coordinator mistakes this node for a replica, or uses an outdated N: it would miss what
/// the current replicas have. Also when such a write, or a monotonic read, comes too late for the
/// transfer.
pub(super) fn fence_request(
    sets: &ReplicaSets,
    request: &CallHeader,
    kind: CallKind,
    hint_for: Option<&mut Option<NodeId>>,
    replication: Replication,
) -> Result<(), ReplicaError> {
    let Some(topology) = sets.topology() else { return Ok(()) };
    if kind.is_transfer_listing() {
        sets.listed_in.set(topology.placed_since());
    }
    if request.topology >= topology.version() {
        return Ok(());
    }
    let subpartition = request.subpartition();
    let is_monotonic = kind == CallKind::MonotonicRead;
    if request.topology < topology.sized_since() {
        return Err(ReplicaError::NotReplica);
    }
    // Any node can be a fallback replica.
    if matches!(hint_for, Some(Some(_))) {
        return Ok(());
    }
    // A request without a key does not say for which subpartitions this node was chosen.
    let is_target = |each| sets.is_write_target(sets.me(), each, replication);
    if request.topology < topology.compatible_since()
        && !subpartition.split_to(topology.splits()).all(is_target)
    {
        return Err(ReplicaError::NotReplica);
    }
    if (hint_for.is_some() || is_monotonic) && Some(request.topology) < topology.changing_since() {
        let successor = topology.find_successor(sets.me(), subpartition, replication);
        let is_listed = topology.is_settling() || sets.listed_in.get() == topology.placed_since();
        // After the transfer, a hint may reach the successor later than the first read. An added
        // replica is not the successor of any node, and would get no hint at all.
        if is_listed && (successor.is_some() || topology.is_resizing()) {
            return Err(ReplicaError::NotReplica);
        }
        if let Some(hint_for) = hint_for {
            *hint_for = successor;
        }
    }
    Ok(())
}
