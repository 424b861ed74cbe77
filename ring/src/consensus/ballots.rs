//! What the proposers of a core share: their ballots, and what they know of the replicas' pace.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::script::ScriptRunner;
use super::task::Task;
use crate::causality::token_clock::ClockId;
use crate::rpc::operation::Verdict;
use crate::rpc::register::Ballot;
use crate::{Actor, Micros, NodeId};

/// A larger object could be sent twice only because it takes long to arrive.
pub(super) const MAX_NARROW_BYTES: usize = 64 << 10;
/// A core counts as advancing for this long after a replica has granted one of its steps.
const ADVANCING_TIME: Micros = 1_000_000;
/// After the promise of a value above 64 KiB, other messages may wait behind the steps of its round:
/// for 1 s per MB, and at most this.
pub(super) const MAX_CONGESTION_TIME: Micros = 3_000_000;
/// Forwarded operations from this size on fill a link for as long. Smaller ones are admitted by their number.
const MIN_LARGE_FORWARD_BYTES: usize = 32 << 10;

/// A smaller copy costs less than a step that spares its transfer. Most values in simulations are short.
const MIN_LARGE_COPY_BYTES: usize = if cfg!(debug_assertions) { 1 << 10 } else { 16 << 10 };
const MIN_LARGE_VERDICT_BYTES: usize = 16 << 10;
/// After a large copy in a promise or verdict, a core expects more of them for this long.
const LARGE_COPY_TIME: Micros = 10_000_000;

/// Encodes an object as its difference from the one that it replaces, if that is much shorter.
pub type FindDifference = fn(&[u8], &[u8]) -> Option<Vec<u8>>;

/// Shared by the proposers of a core. The dots of a round have this actor, and count from its ballot.
/// The actor of a replica would not do: its next plain write would cover a pending proposal.
#[derive(Debug)]
pub struct Ballots {
    pub(super) actor: Actor,
    last: Ballot,
    /// Names [`World::now`], from the first promise on.
    pub(super) clock: Option<ClockId>,
    advances_until: Micros,
    large_copies_until: Micros,
    large_verdicts_until: Micros,
    congested_until: Micros,
    /// Likewise for forwarded operations, which show no progress of any replica.
    forwarding_until: Micros,
    /// Until then, operations count as waiting for the rounds of large values.
    backlog_until: Micros,
    /// Moving average over about 16 promises of other nodes.
    pub(super) promise_time: Micros,
    /// Until when the disks of these nodes count as full.
    pub(super) full_until: BTreeMap<NodeId, Micros>,
    pub(super) runner: Option<Rc<dyn ScriptRunner>>,
    pub(super) find_difference: FindDifference,
}

impl Ballots {
    /// The actor must be new.
    pub fn new(actor: Actor) -> Self {
        Ballots {
            actor,
            last: 0,
            clock: None,
            advances_until: 0,
            large_copies_until: 0,
            large_verdicts_until: 0,
            congested_until: 0,
            forwarding_until: 0,
            backlog_until: 0,
            promise_time: 0,
            full_until: BTreeMap::new(),
            runner: None,
            find_difference: |_, _| None,
        }
    }

    pub fn with_runner(self, runner: Rc<dyn ScriptRunner>) -> Self {
        Ballots { runner: Some(runner), ..self }
    }

    pub fn with_differences(self, find_difference: FindDifference) -> Self {
        Ballots { find_difference, ..self }
    }

    /// Whether the rounds of this core make progress, so that a slow one is only behind others.
    pub fn is_advancing(&self, now: Micros) -> bool {
        now < self.advances_until.max(self.congested_until)
    }

    /// Operations wait because the running rounds move as many bytes as they may.
    pub fn record_backlog(&mut self, now: Micros) {
        self.backlog_until = now.saturating_add(MAX_CONGESTION_TIME);
    }

    pub(super) fn has_backlog(&self, now: Micros) -> bool {
        now < self.backlog_until
    }

    pub(super) fn can_delay_forwards(&self, now: Micros) -> bool {
        now < self.congested_until.max(self.forwarding_until)
    }

    /// Not while verdicts are large: only the transfer of the copies then holds the rounds to the pace
    /// of the links, on which those verdicts would pile up.
    pub(super) fn wants_to_spare_copies(&self, now: Micros) -> bool {
        (self.large_verdicts_until..self.large_copies_until).contains(&now)
    }

    pub(super) fn record_verdict(&mut self, verdict: &Verdict, now: Micros) {
        let reply = verdict.written.as_ref().map_or(0, |it| it.script_reply.len());
        if reply + verdict.found.as_ref().map_or(0, Vec::len) >= MIN_LARGE_VERDICT_BYTES {
            self.large_verdicts_until = now.saturating_add(LARGE_COPY_TIME);
        }
    }

    pub(super) fn record_copy(&mut self, bytes: usize, now: Micros) {
        if bytes >= MIN_LARGE_COPY_BYTES {
            self.large_copies_until = now.saturating_add(LARGE_COPY_TIME);
        }
        if bytes > MAX_NARROW_BYTES {
            self.congested_until = extend_congestion(self.congested_until, bytes, now);
        }
    }

    pub(super) fn record_forward(&mut self, bytes: usize, now: Micros) {
        if bytes >= MIN_LARGE_FORWARD_BYTES {
            self.forwarding_until = extend_congestion(self.forwarding_until, bytes, now);
        }
    }

    pub(super) fn record_progress(&mut self, now: Micros) {
        self.advances_until = now.saturating_add(ADVANCING_TIME);
    }

    /// Also takes a counter for each further dot of the round.
    pub(super) fn take_next(&mut self, task: &Task) -> Ballot {
        let ballot = self.last.saturating_add(1);
        self.last = self.last.saturating_add(task.count_dots());
        ballot
    }

    pub fn observe(&mut self, ballot: Ballot) {
        self.last = self.last.max(ballot);
    }
}

fn extend_congestion(until: Micros, bytes: usize, now: Micros) -> Micros {
    (until.max(now) + bytes as Micros).min(now + MAX_CONGESTION_TIME)
}
