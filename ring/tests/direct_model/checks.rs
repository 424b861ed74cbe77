//! What must hold in each state. The first three checks together are linearizability.

use super::config::{Config, Intent, Topology};
use super::reads::WRITES;
use super::replica::Replica;
use super::state::{Phase, State};
use super::store::ORDERED_WRITES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// Of two ordered writes of a key that are applied, one was decided on an object with the other.
    OneOrder,
    /// A round that replies, or whose write is applied, has found each write that was acknowledged
    /// at its start, ordered or plain.
    FreshRounds,
    /// A request that a majority answers without a round has found those writes, too.
    FreshReads,
    /// One more round would find each acknowledged write, with the promises of any majority.
    WritesLast,
    /// No register has the proposal of a round that has missed a write: a later round may complete it.
    FreshProposals,
    /// After the reply of a round, no write of a lower ballot that it has not found is applied.
    BuriedStaysBuried,
    /// Copies get only the objects that a majority has voted for.
    ChosenCopies,
    /// No extension is applied if a request can have called the value absent.
    AbsenceLasts,
}

impl Check {
    pub const ALL: &[Check] = &[
        Check::OneOrder,
        Check::FreshRounds,
        Check::FreshReads,
        Check::WritesLast,
        Check::FreshProposals,
        Check::BuriedStaysBuried,
        Check::ChosenCopies,
        Check::AbsenceLasts,
    ];

    pub fn is_violated(self, state: &State, config: &Config<'_>) -> bool {
        let (requests, rounds, history) = (config.requests, &state.rounds, state.history);
        let all = || 0..requests.len();
        let is_applied = |round: &usize| history.applied >> round & 1 == 1;
        let has_replied = |round: &usize| rounds[*round].phase == Phase::Replied;
        let lacks = |round: usize, other: usize| {
            requests[round].key == requests[other].key && rounds[round].object >> other & 1 == 0
        };
        let is_answered = |counts: &dyn Fn(&Replica) -> bool| {
            state.has_majority(Topology::Old, config, counts)
                || (history.has_moved && state.has_majority(Topology::New, config, counts))
        };
        match self {
            Check::OneOrder => all()
                .filter(is_applied)
                .any(|a| all().filter(is_applied).any(|b| lacks(a, b) && lacks(b, a))),
            Check::FreshRounds => {
                all().any(|it| rounds[it].missed != 0 && (is_applied(&it) || has_replied(&it)))
            }
            Check::FreshReads => {
                (0..WRITES).any(|write| is_answered(&|it| it.answers.missed >> write & 1 == 1))
            }
            Check::WritesLast => {
                history.acknowledged != 0
                    && (1..1 << state.replicas().len())
                        .any(|set| can_lose_write(state, set, config))
            }
            Check::FreshProposals => all().filter(|it| rounds[*it].missed != 0).any(|round| {
                state.replicas().iter().any(|it| it.synced.register.proposal() >> round & 1 == 1)
            }),
            Check::BuriedStaysBuried => all().filter(has_replied).any(|round| {
                let mut earlier = all().filter(|it| requests[*it].ballot < requests[round].ballot);
                earlier.any(|it| is_applied(&it) && lacks(round, it))
            }),
            Check::ChosenCopies => history.applied & ORDERED_WRITES & !history.chosen != 0,
            Check::AbsenceLasts => {
                all().filter(is_applied).any(|it| requests[it].intent == Intent::Extend)
                    && (is_answered(&|it| it.answers.has_shown_no_copy)
                        || is_answered(&|it| it.answers.has_shown_expired_copy)
                        || all().filter(has_replied).any(|it| rounds[it].is_absent))
            }
        }
    }
}

/// Whether the replicas in the bits of `set` can serve a round that misses an acknowledged write.
fn can_lose_write(state: &State, set: u32, config: &Config<'_>) -> bool {
    if (set.count_ones() as usize) < config.count_majority() {
        return false;
    }
    let members =
        || (0..).zip(state.replicas()).filter(|(at, _)| set >> at & 1 == 1).map(|(_, it)| it);
    let proposal = members().map(|it| it.synced.register).max().unwrap_or_default().proposal();
    let found = members().flat_map(|it| it.synced.copies).fold(proposal, |all, copy| all | copy);
    let is_majority = |topology| {
        let is_member = |replica: &Replica| members().any(|it| std::ptr::eq(it, replica));
        members().all(|it| it.can_vote(topology, config))
            && state.has_majority(topology, config, is_member)
    };
    state.history.acknowledged & !found != 0
        && (is_majority(Topology::Old)
            || is_majority(Topology::Moving)
            || (state.history.has_moved && is_majority(Topology::New)))
}
