//! The course of a [direct round](super::direct) once it is decided: whom to ask, and when to reply.
//!
//! Replicas are named by their position in the set, whose first one has decided.

use coronet_probe::{Bug, seeded};

use super::direct::MAX_DIRECT_REPLICAS;
use crate::Micros;
use crate::coordinate::LATE_RESPONSE_TIMEOUT;
use crate::coordinate::budget::Budget;
use crate::quorum::{AckSummary, ReplicaSet};
use crate::rpc::step::StoreRole;

const OWN: usize = 0;
/// After this time without a result, the third replica gets the proposal, too, if the budget allows.
const HEDGE_DELAY: Micros = 20_000;
/// Likewise without a budget.
const FAILOVER_DELAY: Micros = 100_000;
/// So long a round waits for a silent replica if a proposer could do without that one.
const SILENCE_TIMEOUT: Micros = 200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Unasked,
    Asked,
    /// Another replica holds the proposal, or has confirmed the head.
    Agreed,
    /// It has stored nothing.
    Refused,
    /// It may hold the proposal, but does not count.
    Lost,
    Releasing,
    /// Its copy durably has the object.
    Merged,
    /// It needs a hint.
    Missed,
    Hinted,
}

/// What the caller must do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    /// Send the proposal, or the head to confirm.
    Ask(usize),
    /// Let the own replica commit.
    Choose,
    Reply(AckSummary),
    Release(usize),
    Hint(usize),
    /// Pass the write to a proposer. This is the last move.
    Abandon {
        is_in_doubt: bool,
    },
    Done,
}

#[derive(Debug)]
pub struct Relay {
    parts: [Part; MAX_DIRECT_REPLICAS],
    len: usize,
    is_read: bool,
    has_replied: bool,
    is_hedged: bool,
    is_ended: bool,
    due: Micros,
    failover_at: Micros,
    /// A proposer gets the other half of the time.
    last_due: Micros,
}

impl Relay {
    pub fn new(set: &ReplicaSet, is_read: bool, now: Micros, deadline: Micros) -> Self {
        Relay {
            parts: [Part::Unasked; MAX_DIRECT_REPLICAS],
            len: set.replicas.len().min(MAX_DIRECT_REPLICAS),
            is_read,
            has_replied: false,
            is_hedged: false,
            is_ended: false,
            due: now + HEDGE_DELAY.min(deadline.saturating_sub(now) / 4),
            failover_at: now + FAILOVER_DELAY.min(deadline.saturating_sub(now) / 4),
            last_due: now.midpoint(deadline),
        }
    }

    /// When [`Self::tick`] must be called.
    pub fn due(&self) -> Micros {
        self.due
    }

    pub fn list_pending(&self) -> impl Iterator<Item = usize> {
        (0..self.len).filter(|at| matches!(self.parts[*at], Part::Asked | Part::Releasing))
    }

    /// The role of the commit whose response the round awaits from this replica.
    pub fn find_pending_commit(&self, position: usize, is_release: bool) -> Option<StoreRole> {
        match (self.parts.get(position)?, is_release) {
            (Part::Releasing, true) => Some(StoreRole::Release),
            (Part::Asked, false) if position == OWN => Some(StoreRole::Choice),
            _ => None,
        }
    }

    /// `agrees` is `None` if the replica may or may not have taken the step.
    pub fn record(&mut self, position: usize, is_release: bool, agrees: Option<bool>) {
        let Some(part) = self.parts.get_mut(position) else { return };
        *part = match (*part, is_release, agrees) {
            (Part::Asked, false, Some(true)) if position == OWN => Part::Merged,
            (Part::Asked, false, Some(true)) => Part::Agreed,
            (Part::Asked, false, Some(false)) => Part::Refused,
            (Part::Asked, false, None) => Part::Lost,
            (Part::Releasing, true, Some(true)) => Part::Merged,
            (Part::Releasing, true, _) => Part::Missed,
            (other, ..) => other,
        };
    }

    /// Another round has been there, or one of the two is behind. The third replica may be slow, and
    /// asking it could leave the write in doubt.
    pub fn record_difference(&mut self, position: usize) {
        self.record(position, false, Some(false));
        self.is_ended |= !self.has_replied
            && self.parts.iter().all(|part| matches!(part, Part::Unasked | Part::Refused));
    }

    /// The replica may return without its disk, so a record that it holds no longer counts.
    pub fn record_lost_link(&mut self, position: usize) {
        match self.parts.get_mut(position) {
            Some(part @ (Part::Asked | Part::Agreed)) => *part = Part::Lost,
            Some(part @ Part::Releasing) => *part = Part::Missed,
            _ => {}
        }
    }

    /// `is_reachable`: a majority counts as alive, and so do all pending replicas.
    pub fn tick(&mut self, now: Micros, is_reachable: bool, hedges: &mut Budget) {
        if !(self.has_replied
            || self.is_hedged
            || now >= self.failover_at
            || hedges.try_withdraw(now))
        {
            return self.due = self.failover_at;
        }
        // Behind an overload all replicas are slow, and a proposer would only wait for them again.
        let is_hopeful =
            is_reachable && !self.parts.contains(&Part::Refused) && now < self.last_due;
        self.is_ended |= self.has_replied || (self.is_hedged && !is_hopeful);
        self.is_hedged = true;
        self.due = (now + SILENCE_TIMEOUT).min(self.last_due);
    }

    /// Waits for no further response.
    pub fn end(&mut self) {
        self.is_ended = true;
    }

    /// `None` while the round waits.
    pub fn next_move(&mut self, set: &ReplicaSet, now: Micros) -> Option<Move> {
        if self.has_replied {
            return self.spread(set);
        }
        let agreed = self.parts.iter().filter(|part| **part == Part::Agreed).count();
        let needed = if self.is_read || seeded(Bug::OneHoldChooses) { 1 } else { 2 };
        if self.parts[OWN] == Part::Merged || agreed >= needed {
            (self.has_replied, self.due) = (true, now + LATE_RESPONSE_TIMEOUT);
            return Some(Move::Reply(self.summarize(set)));
        }
        let has_pending = self.list_pending().next().is_some();
        if !self.is_ended {
            if agreed > 0 && self.parts[OWN] == Part::Unasked {
                self.parts[OWN] = Part::Asked;
                return Some(Move::Choose);
            }
            let is_next = |at: &usize| self.parts[*at] == Part::Unasked && set.replicas[*at].alive;
            if let Some(next) =
                (OWN + 1..self.len).find(is_next).filter(|_| self.is_hedged || !has_pending)
            {
                self.parts[next] = Part::Asked;
                return Some(Move::Ask(next));
            }
            if has_pending {
                return None;
            }
        }
        let can_hold = |part: &Part| !matches!(part, Part::Unasked | Part::Refused);
        Some(Move::Abandon { is_in_doubt: !self.is_read && self.parts.iter().any(can_hold) })
    }

    /// Brings the chosen object to all copies.
    fn spread(&mut self, set: &ReplicaSet) -> Option<Move> {
        if self.is_read {
            return Some(Move::Done);
        }
        for (at, part) in self.parts[..self.len].iter_mut().enumerate() {
            let can_wait = !self.is_ended && set.replicas[at].alive;
            match *part {
                Part::Merged | Part::Hinted => {}
                Part::Releasing if can_wait => {}
                Part::Asked if can_wait && at == OWN => {}
                Part::Unasked | Part::Asked | Part::Agreed | Part::Refused | Part::Lost
                    if can_wait =>
                {
                    *part = Part::Releasing;
                    return Some(Move::Release(at));
                }
                _ => {
                    *part = Part::Hinted;
                    return Some(Move::Hint(at));
                }
            }
        }
        self.list_pending().next().is_none().then_some(Move::Done)
    }

    /// The own replica has voted only after another one. A third vote would promise that a read of one
    /// replica sees the write, and such a read may pass a held record.
    fn summarize(&self, set: &ReplicaSet) -> AckSummary {
        let has_voted = |at: &usize| match self.parts[*at] {
            Part::Merged | Part::Agreed => true,
            Part::Unasked => self.is_read && *at == OWN,
            _ => false,
        };
        let voters = (0..self.len).filter(has_voted).take(2);
        let acks = AckSummary::count(voters.map(|at| (set.replicas[at], false)));
        AckSummary { acknowledgments: 2, hedged: self.is_hedged, ..acks }
    }
}
