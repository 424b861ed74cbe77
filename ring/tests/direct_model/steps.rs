//! All steps, and what follows from each without a choice.

use super::config::{Config, Event, Topology};
use super::flaws::Flaw;
use super::replica::Handover;
use super::state::{Phase, Plan, State};
use super::store::{FIRST_VALUE, PLAIN_WRITE};
use super::{direct, handover, proposer, reads};

/// `round` is a position in the requests. `at` and `from` are replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Decide { round: usize, at: usize },
    Hold { round: usize, at: usize },
    Choose { round: usize, at: usize },
    Prepare { round: usize, at: usize },
    Survey { round: usize },
    Vote { round: usize, at: usize },
    Release { round: usize, at: usize },
    Sync { at: usize },
    Crash { at: usize },
    LoseDisk { at: usize },
    ListRegisters { from: usize },
    FetchCopies { from: usize },
    FinishHandover,
    IssuePlain { at: usize },
    MergePlain { at: usize },
    Repair { from: usize, at: usize },
    PassExpiry { at: usize },
    DropExpired { at: usize },
}

/// Appends the steps that have been sent or can happen. A replica may still refuse them.
pub fn list(state: &State, config: &Config<'_>, steps: &mut Vec<Step>) {
    for (round, request) in config.requests.iter().enumerate() {
        let phase = state.rounds[round].phase;
        if !config.can_run(*request)
            || (request.topology == Topology::New && !state.history.has_moved)
        {
            continue;
        }
        steps.extend((phase == Phase::Preparing).then_some(Step::Survey { round }));
        for (at, replica) in state.replicas().iter().enumerate() {
            if !replica.can_vote(request.topology, config) {
                continue;
            }
            steps.push(match (request.is_direct, phase) {
                (true, Phase::Idle) => Step::Decide { round, at },
                (true, _) if replica.parts[round].is_decider() => Step::Choose { round, at },
                (true, _) => Step::Hold { round, at },
                (false, Phase::Idle | Phase::Preparing) => Step::Prepare { round, at },
                (false, _) => Step::Vote { round, at },
            });
            steps.extend((phase >= Phase::Voting).then_some(Step::Release { round, at }));
        }
    }
    list_events(state, config, steps);
}

fn list_events(state: &State, config: &Config<'_>, steps: &mut Vec<Step>) {
    let history = state.history;
    for (at, replica) in state.replicas().iter().enumerate() {
        if replica.can_crash {
            steps.extend([Step::Sync { at }, Step::Crash { at }]);
        }
        if config.allows(Event::LostDisk) && !history.has_lost_disk {
            steps.push(Step::LoseDisk { at });
        }
        steps.extend(match replica.handover {
            Handover::Idle => None,
            Handover::Target => Some(Step::FinishHandover),
            Handover::Unlisted => Some(Step::ListRegisters { from: at }),
            Handover::Listed => Some(Step::FetchCopies { from: at }),
        });
        if config.allows(Event::PlainWrite) {
            let is_issued = history.plain != 0;
            steps.push(if is_issued { Step::MergePlain { at } } else { Step::IssuePlain { at } });
        }
        if config.allows(Event::Repair) {
            let others = (0..state.replicas().len()).filter(|from| *from != at);
            steps.extend(others.map(|from| Step::Repair { from, at }));
        }
        if config.allows(Event::Expiry) {
            let is_due = replica.has_expired;
            steps.push(if is_due { Step::DropExpired { at } } else { Step::PassExpiry { at } });
        }
    }
}

/// `None` if the step changes nothing.
pub fn take(before: &State, step: Step, config: &Config<'_>) -> Option<State> {
    let mut next = *before;
    let state = &mut next;
    match step {
        Step::Decide { round, at } => direct::decide(state, round, at, config)?,
        Step::Hold { round, at } => direct::hold(state, round, at, config)?,
        Step::Choose { round, at } => direct::choose(state, round, at, config)?,
        Step::Prepare { round, at } => proposer::prepare(state, round, at, config)?,
        Step::Survey { round } => proposer::survey(state, round, config)?,
        Step::Vote { round, at } => proposer::vote(state, round, at, config)?,
        Step::Release { round, at } => proposer::release(state, round, at, config)?,
        Step::Sync { at } => state.replicas_mut()[at].sync(config),
        Step::Crash { at } => state.replicas_mut()[at].crash(config),
        Step::LoseDisk { at } => handover::lose_disk(state, at, config),
        Step::ListRegisters { from } => handover::list_registers(state, from, config)?,
        Step::FetchCopies { from } => handover::fetch_copies(state, from, config)?,
        Step::FinishHandover => handover::finish(state, config)?,
        Step::IssuePlain { at } => issue_plain(state, at, config)?,
        Step::MergePlain { at } => state.replicas_mut()[at].latest.merge(0, before.history.plain),
        Step::Repair { from, at } => {
            let copy = before.replicas()[from].visible(config).copy(0);
            state.replicas_mut()[at].latest.merge(0, copy);
        }
        Step::PassExpiry { at } => pass_expiry(state, at, config),
        Step::DropExpired { at } => drop_expired(state, at, config)?,
    }
    for replica in state.replicas_mut().iter_mut().filter(|it| !it.can_crash) {
        replica.sync(config);
    }
    (state != before).then_some(())?;
    (0..config.requests.len()).for_each(|round| count_votes(state, round, config));
    reads::observe(state, config);
    Some(next)
}

/// The issuer sends its whole copy before the sync.
fn issue_plain(state: &mut State, at: usize, config: &Config<'_>) -> Option<()> {
    let issuer = &mut state.replicas_mut()[at];
    (!issuer.has_unsynced_choice || config.has(Flaw::ChoiceLocksNothing)).then_some(())?;
    issuer.latest.merge(0, PLAIN_WRITE);
    state.history.plain = issuer.latest.copy(0);
    Some(())
}

fn has_expired_everywhere(state: &State) -> bool {
    state.replicas().iter().all(|it| it.has_expired)
}

/// A read that has an answer from before the last clock's expiry ends before any copy is dropped.
fn pass_expiry(state: &mut State, at: usize, config: &Config<'_>) {
    state.replicas_mut()[at].has_expired = true;
    if has_expired_everywhere(state) && !config.has(Flaw::ExpiredCopyDroppedAtOnce) {
        state.replicas_mut().iter_mut().for_each(|it| it.answers.has_shown_no_copy = false);
    }
}

fn drop_expired(state: &mut State, at: usize, config: &Config<'_>) -> Option<()> {
    (has_expired_everywhere(state) || config.has(Flaw::ExpiredCopyDroppedAtOnce)).then_some(())?;
    let replica = &mut state.replicas_mut()[at];
    for store in [&mut replica.latest, &mut replica.synced] {
        if store.copy(0) == FIRST_VALUE {
            store.copies[0] = 0;
        }
    }
    Some(())
}

/// A coordinator acts at once. A slower one would only send later, and promise its client less.
fn count_votes(state: &mut State, round: usize, config: &Config<'_>) {
    let (request, own) = (config.requests[round], state.rounds[round]);
    if !matches!(own.phase, Phase::Voting | Phase::Releasing) {
        return;
    }
    if own.phase == Phase::Voting
        && matches!(own.plan, Plan::Direct { .. } | Plan::Accept)
        && state.has_majority(request.topology, config, |it| it.parts[round].has_synced)
    {
        state.history.chosen |= own.object;
    }
    match request.is_direct {
        true => direct::count_votes(state, round, config),
        false => proposer::count_votes(state, round, config),
    }
}
