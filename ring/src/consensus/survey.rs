//! What the promises of a majority say about a register.

use coronet_probe::{Bug, seeded};

use super::absence::ABSENCE_MARGIN;
use super::votes::{Vote, Votes};
use crate::causality::merge::is_replaced_by;
use crate::causality::replacement::Base;
use crate::leaves::Contribution;
use crate::rpc::register::{Content, Register};
use crate::rpc::step::{Extent, Promise};
use crate::{Cycle, Expiry, Hlc, ObjectError, ObjectRef, key_hash, merge_all};

pub(super) struct Survey<'a> {
    votes: &'a Votes,
    /// The promise with the highest ballot in its register.
    latest: &'a Promise,
}

impl<'a> Survey<'a> {
    /// `None` without a majority.
    pub(super) fn new(votes: &'a Votes) -> Option<Self> {
        let rank = |promise: &&Promise| match promise.register.content {
            Content::Inherited | Content::Noted => (promise.register.ballot, 0),
            Content::Proposed { .. } | Content::Held { .. } => (promise.register.ballot, 1),
            Content::Committed => (promise.register.ballot, 2),
        };
        let latest = votes.iter().filter_map(Vote::promise).max_by_key(rank)?;
        votes.has_majority(Vote::is_granted).then_some(Survey { votes, latest })
    }

    fn promises(&self) -> impl Iterator<Item = &'a Promise> + use<'a> {
        self.votes.iter().filter_map(Vote::promise)
    }

    pub(super) fn latest(&self) -> &'a Register {
        &self.latest.register
    }

    /// Whether a majority has committed the latest round.
    pub(super) fn is_settled(&self) -> bool {
        self.votes.has_majority(|vote| {
            vote.promise().is_some_and(|Promise { register, .. }| {
                register.ballot == self.latest().ballot && register.content == Content::Committed
            })
        })
    }

    /// Whether all replicas have responded.
    pub(super) fn is_complete(&self) -> bool {
        self.votes.iter().all(Vote::is_granted) || seeded(Bug::ReadIgnoresProposal)
    }

    pub(super) fn has_head(&self) -> bool {
        self.promises().any(|promise| matches!(promise.extent, Extent::Head { .. }))
    }

    /// Spares the replicas that have `current` a merge with the round's new object.
    pub(super) fn find_base(&self, key: &[u8], current: &[u8], new: &[u8]) -> Option<Base> {
        let mut holders = self.promises().filter(|it| it.copy.as_deref() == Some(current));
        find_base(key_hash(key), holders.find_map(Promise::find_hash)?, current, new)
    }

    pub(super) fn is_on_majority(&self, object: Option<&[u8]>) -> bool {
        self.votes
            .has_majority(|vote| vote.promise().is_some_and(|it| it.copy.as_deref() == object))
    }

    /// The copy that a majority has without a doubt. It answers a read, even that of an absent key.
    pub(super) fn find_agreed_copy(&self) -> Option<Option<&'a [u8]>> {
        let earliest = self.wall_micros();
        self.promises().map(|promise| promise.copy.as_deref()).find(|copy| {
            self.votes.has_majority(|vote| {
                vote.promise().is_some_and(|it| {
                    let is_late =
                        copy.is_none() && it.wall_micros > earliest.saturating_add(ABSENCE_MARGIN);
                    it.copy.as_deref() == *copy
                        && !is_late
                        && (!it.has_doubt || seeded(Bug::LookPassesDoubt))
                })
            })
        })
    }

    pub(super) fn has_doubt(&self) -> bool {
        self.promises().any(|promise| promise.has_doubt)
    }

    /// Whether no majority can have called a value with this expiry absent before it has promised.
    pub(super) fn precedes(&self, expiry: Expiry) -> bool {
        self.votes.has_majority(|vote| {
            vote.promise().is_some_and(|it| !expiry.has_passed(it.wall_micros / 1000))
        })
    }

    /// Whether the latest proposal may have become a ghost. It is then dropped, which takes the
    /// copies of all replicas: one of them may have committed it.
    pub(super) fn has_outdated_proposal(&self, now: Cycle) -> bool {
        self.latest().find_proposal().is_some_and(|(_, cycle)| cycle.is_outdated_in(now))
            && !seeded(Bug::OldProposalCompleted)
    }

    /// Merges the copies with the proposal that may have been chosen. Also returns the cycle in
    /// which the oldest part was read.
    pub(super) fn find_current(&self, now: Cycle) -> Result<(Option<Vec<u8>>, Cycle), ObjectError> {
        let proposal = self.latest().find_proposal().filter(|_| !self.has_outdated_proposal(now));
        let copies = self.promises().filter_map(|promise| promise.copy.as_deref());
        let merged = merge_all(copies.chain(proposal.map(|(object, _)| object)))?;
        Ok((merged, proposal.map_or(now, |(_, cycle)| cycle.min(now))))
    }

    /// The earliest clock, so that no single replica ends a lease early.
    pub(super) fn wall_micros(&self) -> u64 {
        self.promises().map(|promise| promise.wall_micros).fold(self.latest.wall_micros, u64::min)
    }

    pub(super) fn is_time_unsteady(&self) -> bool {
        self.promises().any(|promise| promise.is_time_unsteady)
    }

    pub(super) fn stable_point(&self) -> Hlc {
        self.promises().map(|promise| promise.stable_point).max().unwrap_or_default()
    }
}

/// The base with which a replica whose copy is `current` stores `new` unchanged. `head`: the hash of `current`.
pub(super) fn find_base(key_hash: u64, head: u64, current: &[u8], new: &[u8]) -> Option<Base> {
    let (old, new) = (ObjectRef::skim(current).ok()?, ObjectRef::skim(new).ok()?);
    let issuer = new.find_only_sibling().filter(|_| is_replaced_by(&old, &new))?.dot.actor;
    // Only its copy can show a replica that it has lost a write which a client has seen.
    let has_only_known_dots = new.dot_entries().next().is_none()
        && new.vector_entries().all(|it| it.actor == issuer || it.counter <= old.highest(it.actor));
    let has_sum = has_only_known_dots && old.find_lasting_dot().is_some();
    let sum = has_sum.then(|| Contribution::of(key_hash, &old, || 0).lasting);
    Some(Base { head, sum })
}
