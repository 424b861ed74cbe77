//! The further replicas that a rebuild asks for a key that both replicas of its session have lost.

use std::collections::BTreeSet;

use super::ghosts::GhostFilter;
use crate::causality::merge::merge_all;
use crate::leaves::LeafSet;
use crate::{Hlc, NodeId, ObjectError};

/// A witness that has not lost a key stands in for a complete source of that key.
#[derive(Debug, Clone, Default)]
pub struct Witnesses {
    replicas: Vec<(NodeId, LeafSet)>,
    stable_point: Hlc,
}

impl Witnesses {
    /// `replicas`: the serving ones outside the session, with their leaves.
    pub fn new(replicas: Vec<(NodeId, LeafSet)>, stable_point: Hlc) -> Self {
        Witnesses { replicas, stable_point }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|(witness, _)| *witness == node)
    }

    pub(super) fn all_nodes(&self) -> BTreeSet<NodeId> {
        self.replicas.iter().map(|(node, _)| *node).collect()
    }

    pub(super) fn list_nodes(&self, key: &[u8]) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().filter(|(_, leaves)| leaves.contains_key(key)).map(|(node, _)| *node)
    }

    /// The copy of a witness, with those values of the source's copy that cannot be ghosts.
    pub(super) fn merge_copies(
        &self,
        filter: &GhostFilter,
        witnessed: Option<&[u8]>,
        theirs: Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        let trusted = filter.omit_possible_ghosts(theirs, witnessed, self.stable_point);
        merge_all(witnessed.into_iter().chain(trusted.as_ref().map_or(theirs, Option::as_deref)))
    }
}
