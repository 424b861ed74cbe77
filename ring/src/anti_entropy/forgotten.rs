//! The dots that a replica has forgotten, as a returning node fetches and uses them.

use coronet_probe::{Bug, seeded};

use crate::collection::forgotten::ForgottenDots;
use crate::collection::garbage::{find_possible_ghosts, forget_siblings};
use crate::coordinate::message::{LeafKeysPage, ReplicaRequest};
use crate::{Dot, Hlc, ObjectError, ObjectRef};

enum Phase {
    /// The next page begins after this key.
    Due(Option<Vec<u8>>),
    Pending,
    Complete,
}

pub(super) struct ForgottenListing {
    dots: ForgottenDots,
    phase: Phase,
}

/// A missing copy counts as an empty object.
fn decode_copy(copy: Option<&[u8]>) -> Result<ObjectRef<'_>, ObjectError> {
    copy.map_or(Ok(ObjectRef::default()), ObjectRef::decode)
}

/// The copy of an incomplete source without the old values that `ours` has no trace of. Returns
/// `None` if the copy stays as it is.
pub(super) fn omit_possible_ghosts(
    theirs: Option<&[u8]>,
    ours: Option<&[u8]>,
    stable_point: Hlc,
) -> Option<Option<Vec<u8>>> {
    let theirs = decode_copy(theirs).ok()?;
    let ghosts = find_possible_ghosts(&theirs, &decode_copy(ours).ok()?, stable_point);
    if ghosts.is_empty() { None } else { forget_siblings(&theirs, &ghosts).ok() }
}

impl ForgottenListing {
    pub(super) fn new() -> Self {
        ForgottenListing { dots: ForgottenDots::default(), phase: Phase::Due(None) }
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self.phase, Phase::Complete)
    }

    pub(super) fn request_page(&mut self) -> Option<ReplicaRequest> {
        let Phase::Due(after) = &mut self.phase else { return None };
        let request = ReplicaRequest::ListForgotten { after: after.take() };
        self.phase = Phase::Pending;
        Some(request)
    }

    pub(super) fn on_page(&mut self, page: LeafKeysPage) {
        for entry in page.entries {
            self.dots.load_record(&entry.key, entry.digest);
        }
        self.phase = if page.next.is_some() { Phase::Due(page.next) } else { Phase::Complete };
    }

    /// A floor may cover values that an incomplete replica has lost instead of collected.
    pub(super) fn on_incomplete_source(&mut self) {
        self.dots.clear_floors();
    }

    /// The siblings of `ours` that the replica may have collected: its copy has no trace of them.
    pub(super) fn find_ghosts(
        &self,
        key: &[u8],
        ours: Option<&[u8]>,
        theirs: Option<&[u8]>,
    ) -> Vec<Dot> {
        let Ok(ours) = decode_copy(ours) else { return Vec::new() };
        let Ok(seen) = decode_copy(theirs).map(|theirs| theirs.context()) else {
            return Vec::new();
        };
        let unseen = ours.siblings().map(|sibling| sibling.dot).filter(|dot| !seen.contains(*dot));
        unseen
            .filter(|dot| self.dots.contains(key, *dot) || seeded(Bug::StaleWritesDropped))
            .collect()
    }
}
