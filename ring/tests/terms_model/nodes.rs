//! What happens to replicas: time passes, and they restart, lose their disks and move.

use super::clients::forget_replies;
use super::config::{Config, Fault, Flaw};
use super::state::{Clock, JOINING, LEAVING, Phase, Replica, Stage, State, term_of};

pub fn pass_expiry(state: &mut State, at: usize) -> Option<()> {
    state.replicas[at].clock = Clock::Expired;
    state.history.expired |= 1 << at;
    Some(())
}

pub fn inject(config: &Config, state: &mut State, fault: Fault, at: usize) -> Option<()> {
    let before = *state;
    let can_lose_disk = (state.history.lost.count_ones() as usize) < config.replicas / 2
        && state.history.lost >> at & 1 == 0;
    match fault {
        Fault::Restart => restart(config, state, at),
        Fault::LostDisk if can_lose_disk => lose_disk(config, state, at),
        Fault::ClockStepsBack if state.replicas[at].clock == Clock::Expired => {
            state.replicas[at].clock =
                if config.has(Flaw::ClockGoesBack) { Clock::Alive } else { Clock::Behind };
        }
        Fault::LostDisk | Fault::ClockStepsBack => {}
    }
    (*state != before).then(|| state.history.faults += 1)
}

fn restart(config: &Config, state: &mut State, at: usize) {
    for term in &mut state.terms {
        if usize::from(term.leader) == at && term.phase != Phase::Unused {
            term.phase = Phase::Ended;
        }
    }
    let replica = &mut state.replicas[at];
    replica.unsynced = 0;
    if config.has(Flaw::PromiseNotSynced) {
        replica.term = 0;
    }
    if config.has(Flaw::HoldNotSynced) {
        replica.held = 0;
    }
}

/// The replica asks the others for their terms later, but the lowest answers are the worst case.
fn lose_disk(config: &Config, state: &mut State, at: usize) {
    restart(config, state, at);
    state.replicas[at] = Replica::default();
    if !config.has(Flaw::EmptyReplicaVotes) {
        state.replicas[at].lost_in_term = state.replicas.iter().map(|it| it.term).max();
    }
    state.history.lost |= 1 << at;
    forget_replies(state);
}

/// The replica learns from `from` that a newer term is settled, and then merges all other copies.
/// One step is the worst case of many: copies only grow, and the replica does not vote in between.
pub fn rebuild(config: &Config, state: &mut State, from: usize, at: usize) -> Option<()> {
    let lost_in_term = state.replicas[at].lost_in_term?;
    let settled = state.replicas[from].settled;
    let mut new = Replica { clock: state.replicas[at].clock, ..Replica::default() };
    if term_of(settled) > lost_in_term {
        (new.term, new.settled) = (term_of(settled), settled);
    } else if config.has(Flaw::RebuildInOldTerm) {
        for source in &state.replicas {
            (new.term, new.settled) = (new.term.max(source.term), new.settled.max(source.settled));
            (new.applied, new.held) = (new.applied.max(source.applied), new.held | source.held);
        }
    } else {
        return None;
    }
    for source in (0..config.count_nodes()).filter(|it| state.stage.members(config) >> it & 1 == 1)
    {
        fetch_keys(config, &mut new, &state.replicas[source]);
    }
    state.replicas[at] = new;
    Some(())
}

fn fetch_keys(config: &Config, target: &mut Replica, source: &Replica) {
    target.copy |= source.copy;
    let is_behind = target.clock == Clock::Alive && source.clock != Clock::Alive;
    if is_behind && !config.has(Flaw::ClocksNotHandedOver) {
        target.clock = Clock::Behind;
    }
}

pub fn begin_move(state: &mut State) -> Option<()> {
    (state.stage == Stage::Old).then_some(())?;
    state.stage = Stage::Joint;
    forget_replies(state);
    Some(())
}

/// The joining replica learns from `from` that a term of both sets is settled, and then fetches the
/// keys of the leaving one. Leaders of earlier stages do not notice.
pub fn end_move(config: &Config, state: &mut State, from: usize) -> Option<()> {
    let (settled, source) = (state.replicas[from].settled, state.replicas[LEAVING]);
    let is_settled =
        state.term(term_of(settled)).stage == Stage::Joint || config.has(Flaw::MoveEndsInOldTerm);
    let target = &mut state.replicas[JOINING];
    (state.stage == Stage::Joint && is_settled && source.can_log() && target.can_log())
        .then_some(())?;
    target.settle(config, settled);
    fetch_keys(config, target, &source);
    state.stage = Stage::New;
    forget_replies(state);
    Some(())
}
