//! The steps of a direct round. Each returns `None` if it cannot be taken, or is refused.

use super::config::{Config, Intent};
use super::flaws::Flaw;
use super::replica::Role;
use super::state::{Phase, Plan, Round, State};
use super::store::{Content, FIRST_VALUE};

/// A condition that fails is an ordered read.
pub fn decide(state: &mut State, round: usize, at: usize, config: &Config<'_>) -> Option<()> {
    let request = config.requests[round];
    let acknowledged = state.history.acknowledged & config.list_writes(request.key);
    let replica = &mut state.replicas_mut()[at];
    let (register, copy) = (replica.latest.register, replica.latest.copy(request.key));
    let can_decide = request.ballot > replica.promised
        && (register.content == Content::Committed || config.has(Flaw::OpenRegisterDecides))
        && (replica.latest == replica.synced || config.has(Flaw::UnsyncedRegisterDecides))
        && replica.latest.find_doubt(request.key) == 0
        && request.is_met_by(copy, replica.has_expired);
    can_decide.then_some(())?;
    if !config.has(Flaw::DeciderPromisesNothing) {
        replica.promise(request.ballot);
    }
    if request.intent == Intent::Extend && !config.has(Flaw::DirectExtensionNotNoted) {
        replica.latest.write_note(request.key, request.ballot);
        if !config.has(Flaw::NoteNotSynced) {
            replica.sync(config);
        }
    }
    replica.parts[round].role = Role::Decider;
    let plan = Plan::Direct {
        previous: register.ballot,
        has_expired: replica.has_expired,
        has_sent_choice: config.has(Flaw::ChoiceWithoutHold),
    };
    state.rounds[round] = Round {
        phase: Phase::Voting,
        plan,
        object: copy | 1 << round,
        missed: acknowledged & !copy,
        is_absent: false,
    };
    Some(())
}

pub fn hold(state: &mut State, round: usize, at: usize, config: &Config<'_>) -> Option<()> {
    let (request, Round { phase, plan, object, .. }) =
        (config.requests[round], state.rounds[round]);
    let Plan::Direct { previous, has_expired, .. } = plan else { return None };
    let replica = &mut state.replicas_mut()[at];
    let copy = replica.latest.copy(request.key);
    let fits = replica.parts[round].role == Role::Voter
        && request.ballot + u8::from(config.has(Flaw::EqualBallotHeld)) > replica.promised
        && (replica.latest.register.is_committed_in(previous)
            || config.has(Flaw::RegisterNotCompared))
        && (copy == object & !(1 << round) || config.has(Flaw::CopyNotCompared))
        && (copy != FIRST_VALUE
            || replica.has_expired == has_expired
            || config.has(Flaw::ClockNotCompared));
    fits.then_some(())?;
    if !config.has(Flaw::HolderPromisesNothing) {
        replica.promise(request.ballot);
    }
    replica.latest.write_register(request.build_register(Content::Held(object)), config);
    if config.has(Flaw::HolderMergesAtOnce) {
        replica.latest.merge(request.key, object);
    }
    if phase == Phase::Voting {
        replica.respond(round, config);
    }
    Some(())
}

pub fn choose(state: &mut State, round: usize, at: usize, config: &Config<'_>) -> Option<()> {
    let (request, Round { phase, plan, object, .. }) =
        (config.requests[round], state.rounds[round]);
    let replica = &mut state.replicas_mut()[at];
    let can_choose = matches!(plan, Plan::Direct { has_sent_choice: true, .. })
        && replica.parts[round].role == Role::Decider
        && (request.ballot >= replica.promised || config.has(Flaw::ChoiceIgnoresPromise));
    can_choose.then_some(())?;
    replica.parts[round].role = Role::FormerDecider;
    replica.write_chosen(request.build_register(Content::Committed), object, config);
    replica.has_unsynced_choice = true;
    if phase == Phase::Voting {
        replica.respond(round, config);
    }
    Some(())
}

/// What the coordinator does with the votes that it counts.
pub fn count_votes(state: &mut State, round: usize, config: &Config<'_>) {
    let counted = || state.replicas().iter().map(|it| it.parts[round]).filter(|it| it.is_counted);
    let (votes, has_choice) = (counted().count(), counted().any(|it| it.is_decider()));
    let needed = config.count_majority();
    if let Plan::Direct { has_sent_choice, .. } = &mut state.rounds[round].plan {
        *has_sent_choice |= votes + 1 >= needed;
    }
    if has_choice || votes + usize::from(config.has(Flaw::OneHoldChooses)) >= needed {
        state.reply(round);
    }
}
