//! The steps of a proposer's round. Each returns `None` if it cannot be taken, or is refused.

use super::config::{Config, Intent};
use super::flaws::Flaw;
use super::replica::Promise;
use super::state::{Phase, Plan, Round, State, is_absent};
use super::store::{Content, FIRST_VALUE};

/// An extension begins with the prepare that asks for notes.
pub fn prepare(state: &mut State, round: usize, at: usize, config: &Config<'_>) -> Option<()> {
    let request = config.requests[round];
    let replica = &mut state.replicas_mut()[at];
    (request.ballot > replica.promised).then_some(())?;
    replica.promise(request.ballot);
    if request.intent == Intent::Extend && !config.has(Flaw::ExtensionNotNoted) {
        replica.latest.write_note(request.key, request.ballot);
    }
    if !config.has(Flaw::PromiseShowsUnsynced) {
        replica.sync(config);
    }
    replica.parts[round].promise = Some(Promise {
        register: replica.latest.register,
        copy: replica.latest.copy(request.key),
        has_doubt: replica.latest.find_doubt(request.key) > 0,
        has_expired: replica.has_expired,
    });
    if state.rounds[round].phase == Phase::Idle {
        let missed = state.history.acknowledged & config.list_writes(request.key);
        state.rounds[round] = Round { phase: Phase::Preparing, missed, ..Round::default() };
    }
    Some(())
}

/// Decides on the promises so far. The round that settles another key is another request.
pub fn survey(state: &mut State, round: usize, config: &Config<'_>) -> Option<()> {
    let request = config.requests[round];
    let promises = || state.replicas().iter().filter_map(|it| it.parts[round].promise);
    let has_majority = |counts: &dyn Fn(Promise) -> bool| {
        state.has_majority(request.topology, config, |it| {
            it.parts[round].promise.is_some_and(counts)
        })
    };
    has_majority(&|_| true).then_some(())?;
    let latest = promises().map(|it| it.register).max()?;
    let is_settled = has_majority(&|it| it.register.is_committed_in(latest.ballot));
    (is_settled || latest.key == request.key || config.has(Flaw::KeyChangedEarly)).then_some(())?;
    let is_ignored =
        latest.key != request.key || (latest.is_held() && config.has(Flaw::HeldRecordIgnored));
    let proposal = if is_ignored { 0 } else { latest.proposal() };
    let current = promises().fold(proposal, |all, it| all | it.copy);
    let has_expired = match config.has(Flaw::OneClockSaysAbsent) {
        true => promises().any(|it| it.has_expired),
        false => promises().all(|it| it.has_expired),
    };
    let is_write = request.is_met_by(current, has_expired);
    if is_write && request.intent == Intent::Extend && !config.has(Flaw::NotedAfterExpiry) {
        has_majority(&|it| !it.has_expired).then_some(())?;
    }
    let is_spread = is_settled && has_majority(&|it| it.copy == current);
    let voters = state.replicas().iter().filter(|it| it.is_in(request.topology));
    let is_complete = promises().count() == voters.count() || config.has(Flaw::ReadBuriesNothing);
    let has_doubt = promises().any(|it| it.has_doubt);
    let plan = if is_write || (!is_settled && current != 0) {
        Plan::Accept
    } else if is_spread && is_complete && !has_doubt {
        Plan::None
    } else {
        // A sweep sends its release even if the replica with the doubt has not promised.
        let has_release = has_doubt || request.intent == Intent::Read;
        Plan::Commit { has_object: !is_spread, has_release }
    };
    state.rounds[round] = Round {
        phase: Phase::Voting,
        plan,
        object: current | u8::from(is_write) << round,
        missed: state.rounds[round].missed & !current,
        is_absent: is_absent(current, has_expired),
    };
    match plan {
        Plan::None => state.reply(round),
        _ => state.enter(round, Phase::Voting),
    }
    Some(())
}

/// An accept, or the commit of a round that changes nothing.
pub fn vote(state: &mut State, round: usize, at: usize, config: &Config<'_>) -> Option<()> {
    let (request, Round { phase, plan, object, .. }) =
        (config.requests[round], state.rounds[round]);
    let (content, merged) = match plan {
        Plan::Accept => (Content::Proposed(object), 0),
        Plan::Commit { has_object, .. } => {
            (Content::Committed, if has_object { object } else { 0 })
        }
        Plan::None | Plan::Direct { .. } => return None,
    };
    let replica = &mut state.replicas_mut()[at];
    let is_repeated = replica.latest.register.is_committed_in(request.ballot);
    (request.ballot >= replica.promised && !is_repeated).then_some(())?;
    replica.promise(request.ballot);
    replica.latest.merge(request.key, merged);
    replica.latest.write_register(request.build_register(content), config);
    if phase == Phase::Voting {
        replica.respond(round, config);
    }
    Some(())
}

/// Also the release of a direct round.
pub fn release(state: &mut State, round: usize, at: usize, config: &Config<'_>) -> Option<()> {
    let (request, Round { phase, plan, object, .. }) =
        (config.requests[round], state.rounds[round]);
    let object = match plan {
        Plan::Direct { .. } | Plan::Accept => (phase >= Phase::Releasing).then_some(object)?,
        Plan::Commit { has_release: true, .. } => {
            (phase == Phase::Replied || config.has(Flaw::ReleaseBeforeCommit)).then_some(())?;
            if config.has(Flaw::ReleaseWithoutObject) { 0 } else { object }
        }
        Plan::Commit { .. } | Plan::None => return None,
    };
    let replica = &mut state.replicas_mut()[at];
    replica.write_chosen(request.build_register(Content::Committed), object, config);
    if phase == Phase::Releasing {
        replica.respond(round, config);
    }
    Some(())
}

/// What the proposer does with the responses that it counts.
pub fn count_votes(state: &mut State, round: usize, config: &Config<'_>) {
    let Round { phase, plan, object, .. } = state.rounds[round];
    let topology = config.requests[round].topology;
    if !state.has_majority(topology, config, |it| it.parts[round].is_counted) {
        return;
    }
    if (phase, plan) != (Phase::Voting, Plan::Accept) {
        return state.reply(round);
    }
    state.enter(round, Phase::Releasing);
    if config.has(Flaw::ReplyBeforeMerge) {
        state.history.acknowledged |= object & !FIRST_VALUE;
    }
}
