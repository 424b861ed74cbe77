//! How a pull learns which values can be ghosts.
//!
//! Before it lists keys, a pull fetches the [`CollectedDots`] of its source and its witnesses, and
//! has its own replica store them. A replica that is asked collects nothing for six cycles.

use super::forgotten::decode_copy;
use crate::causality::garbage::forget_siblings;
use crate::collection::collected::CollectedDots;
use crate::rpc::{Call, Reply};
use crate::{Hlc, NodeId};

pub(super) struct GhostFilter {
    bound: CollectedDots,
    /// The nodes that have not responded yet; the last is asked first.
    remaining: Vec<NodeId>,
    is_pending: bool,
}

impl GhostFilter {
    /// For a session that fetches no bounds.
    pub(super) fn by_timestamps() -> Self {
        let bound = CollectedDots::up_to(Hlc(u64::MAX));
        GhostFilter { bound, remaining: Vec::new(), is_pending: false }
    }

    pub(super) fn by_dots(me: NodeId, others: impl IntoIterator<Item = NodeId>) -> Self {
        let remaining = [me].into_iter().chain(others).collect();
        GhostFilter { bound: CollectedDots::default(), remaining, is_pending: false }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(super) fn request_bound(&mut self) -> Option<(NodeId, Call)> {
        let (to, bound) = match self.remaining[..] {
            [me] if !self.is_pending => (me, self.bound.clone()),
            [.., other] if !self.is_pending => (other, CollectedDots::default()),
            _ => return None,
        };
        self.is_pending = true;
        Some((to, Call::ExchangeCollected(bound)))
    }

    /// Returns whether the reply has a bound.
    pub(super) fn on_reply(&mut self, reply: Reply) -> bool {
        self.is_pending = false;
        self.remaining.pop();
        let Reply::Collected(bound) = reply else { return false };
        self.bound.merge(&bound);
        true
    }

    /// The copy of an incomplete source without the values that may have been collected, and that
    /// `complete` has no trace of. Returns `None` if the copy stays as it is.
    pub(super) fn omit_possible_ghosts(
        &self,
        theirs: Option<&[u8]>,
        complete: Option<&[u8]>,
        stable_point: Hlc,
    ) -> Option<Option<Vec<u8>>> {
        let theirs = decode_copy(theirs).ok()?;
        let seen = decode_copy(complete).ok()?.context();
        let bound = self.bound.clone().limit_to(stable_point);
        let unseen = theirs.siblings().filter(|it| !it.tombstone && !seen.contains(it.dot));
        let ghosts: Vec<_> = unseen.filter(|it| bound.covers(it)).map(|it| it.dot).collect();
        if ghosts.is_empty() { None } else { forget_siblings(&theirs, &ghosts).ok() }
    }
}
