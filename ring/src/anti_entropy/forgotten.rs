//! The dots that a replica has forgotten, as a returning node fetches and uses them.

use crate::{Expiry, Hlc, SiblingRef};
use coronet_probe::{Bug, seeded};

use crate::collection::forgotten::ForgottenDots;
use crate::rpc::Call;
use crate::rpc::listing::LeafKeysPage;
use crate::{Dot, ObjectError, ObjectRef};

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
pub(super) fn decode_copy(copy: Option<&[u8]>) -> Result<ObjectRef<'_>, ObjectError> {
    copy.map_or(Ok(ObjectRef::default()), ObjectRef::decode)
}

impl ForgottenListing {
    pub(super) fn new() -> Self {
        ForgottenListing { dots: ForgottenDots::default(), phase: Phase::Due(None) }
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self.phase, Phase::Complete)
    }

    pub(super) fn request_page(&mut self) -> Option<Call> {
        let Phase::Due(after) = &mut self.phase else { return None };
        let call = Call::ListForgotten { after: after.take() };
        self.phase = Phase::Pending;
        Some(call)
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
    /// `stable_point` is the last one of the returning node.
    pub(super) fn find_ghosts(
        &self,
        key: &[u8],
        ours: Option<&[u8]>,
        theirs: Option<&[u8]>,
        stable_point: Hlc,
    ) -> Vec<Dot> {
        let Ok(ours) = decode_copy(ours) else { return Vec::new() };
        let Ok(seen) = decode_copy(theirs).map(|theirs| theirs.context()) else {
            return Vec::new();
        };
        let is_ghost = |it: &SiblingRef<'_>| {
            // All replicas have had a lasting value from before the stable point. Of a later one
            // below a floor, this may be the only copy.
            let was_shared = it.hlc <= stable_point && it.expiry == Expiry::NEVER;
            self.dots.contains(key, it.dot)
                || (was_shared && self.dots.is_below_floor(key, it.dot))
                || seeded(Bug::StaleWritesDropped)
        };
        ours.siblings()
            .filter(|it| !seen.contains(it.dot) && is_ghost(it))
            .map(|it| it.dot)
            .collect()
    }
}
