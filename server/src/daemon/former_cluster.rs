//! Keeps a directory that was made standalone out of the cluster that it has left.

use std::fs;

use coronet_ring::gossip::snapshot;

use crate::data_dir::FORMER_CLUSTER_PREFIX;
use crate::node::{ClusterConfig, IdentityError};

/// The node keeps its id, so that cluster would take its later deletions for those of a member.
pub(super) fn refuse_return(config: &ClusterConfig) -> Result<(), IdentityError> {
    let view = config.stored.view.as_deref().and_then(|view| snapshot::decode(view).ok());
    let marker = format!("{FORMER_CLUSTER_PREFIX}{:032x}", config.bootstrap.cluster_id);
    let has_left = view.is_some_and(|view| view.cluster.is_standalone())
        && fs::exists(config.data_dir.join(marker)).unwrap_or(true);
    if has_left { Err(IdentityError::FormerMember) } else { Ok(()) }
}
