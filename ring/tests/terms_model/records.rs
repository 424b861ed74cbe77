//! The way of a record: sent, held, chosen, released and settled.

use super::config::{Config, Fault, Flaw};
use super::state::{
    BALLOTS_PER_TERM, Ballot, Clock, Kind, Nodes, PLAIN_WRITE, Phase, Progress, Record, State,
    term_of,
};

fn ballots_of(term: u8) -> std::ops::Range<Ballot> {
    term * BALLOTS_PER_TERM..(term + 1) * BALLOTS_PER_TERM
}

/// Returns the leader if it is running and has promised no higher term.
fn find_leader(state: &State, term: u8) -> Option<usize> {
    let leader = usize::from(state.term(term).leader);
    let own = &state.replicas[leader];
    (state.term(term).phase == Phase::Leading && own.term == term && own.can_log())
        .then_some(leader)
}

fn is_majority(config: &Config, state: &State, ballot: Ballot, nodes: Nodes) -> bool {
    state.term(term_of(ballot)).stage.is_majority(config, nodes)
}

/// The leader decides a request on its own copy.
pub fn send(config: &Config, state: &mut State, term: u8, kind: Kind) -> Option<()> {
    let leader = find_leader(state, term)?;
    let is_locked = ballots_of(term).any(|it| match state.record(it).progress {
        Progress::Sent { .. } => true,
        Progress::Chosen { appliers } => appliers >> leader & 1 == 0,
        _ => false,
    });
    (!is_locked && state.history.requests < config.max_requests).then_some(())?;
    let ballot =
        ballots_of(term).skip(1).find(|it| state.record(*it).progress == Progress::Unsent)?;
    let own = &mut state.replicas[leader];
    let initial_value = (own.copy & !PLAIN_WRITE == 0).then_some(own.clock);
    match kind {
        Kind::Extend if initial_value != Some(Clock::Alive) => return None,
        Kind::Create if initial_value != Some(Clock::Expired) => return None,
        // This entry keeps the leader from calling the value expired. It is not a vote.
        Kind::Extend if !config.has(Flaw::LeaderConfirmsAbsence) => own.held |= 1 << ballot,
        _ => {}
    }
    let object = if kind == Kind::Barrier { own.copy } else { own.copy | 1 << ballot };
    let missing = state.history.known & !object;
    *state.record_mut(ballot) =
        Record { progress: Progress::Sent { holders: 0 }, kind, object, missing };
    state.history.requests += 1;
    Some(())
}

/// A follower compares, logs and syncs. The leader may act on its answer at any later time.
pub fn hold(config: &Config, state: &mut State, ballot: Ballot, at: usize) -> Option<()> {
    let (record, term) = (*state.record(ballot), term_of(ballot));
    let is_follower =
        at != state.sender_of(ballot) && state.term(term).stage.members(config) >> at & 1 == 1;
    let follower = &mut state.replicas[at];
    let is_current = follower.term <= term || config.has(Flaw::TermNotCompared);
    let is_new = ballot > follower.settled.max(follower.applied);
    (is_follower && is_current && is_new && follower.can_log()).then_some(())?;
    follower.agrees_with(config, &record).then_some(())?;
    follower.term = follower.term.max(term);
    if config.has(Flaw::NewerRecordReplacesOlder) {
        follower.held = 0;
    }
    follower.held |= 1 << ballot;
    if config.has(Flaw::FollowerAppliesAtOnce) {
        follower.apply(config, ballot, record.object);
    }
    if let Progress::Sent { holders } = &mut state.record_mut(ballot).progress {
        *holders |= 1 << at;
    }
    Some(())
}

/// The leader gives a record up after a refusal or a timeout, whoever holds it.
pub fn withdraw(state: &mut State, ballot: Ballot) -> Option<()> {
    find_leader(state, term_of(ballot))?;
    let record = state.record_mut(ballot);
    (matches!(record.progress, Progress::Sent { .. }) && record.kind != Kind::Again)
        .then(|| record.progress = Progress::Withdrawn)
}

/// The followers alone are a majority, so the reply need not wait for the leader's disk.
pub fn reply_early(config: &Config, state: &mut State, ballot: Ballot) -> Option<()> {
    let Progress::Sent { holders } = state.record(ballot).progress else { return None };
    is_majority(config, state, ballot, holders).then(|| choose(state, ballot))
}

fn choose(state: &mut State, ballot: Ballot) {
    state.history.known |= state.record(ballot).object;
    state.record_mut(ballot).progress = Progress::Chosen { appliers: 0 };
}

/// The leader logs its own record, which may be the last vote.
pub fn write(config: &Config, state: &mut State, ballot: Ballot) -> Option<()> {
    let (leader, term) = (state.sender_of(ballot), term_of(ballot));
    let own = &state.replicas[leader];
    (state.term(term).phase == Phase::Leading && own.can_log()).then_some(())?;
    let is_due = match state.record(ballot).progress {
        Progress::Sent { holders } => {
            (own.term == term || config.has(Flaw::DeposedLeaderWrites))
                && is_majority(config, state, ballot, holders | 1 << leader)
        }
        Progress::Chosen { appliers } => appliers >> leader & 1 == 0,
        _ => false,
    };
    is_due.then_some(())?;
    if config.has(Flaw::ReplyBeforeSync) {
        state.history.known |= state.record(ballot).object;
    }
    log_application(config, state, ballot, leader)
}

pub fn release(config: &Config, state: &mut State, ballot: Ballot, at: usize) -> Option<()> {
    let holder = &state.replicas[at];
    (state.record(ballot).is_chosen() && holder.held >> ballot & 1 == 1 && holder.can_log())
        .then_some(())?;
    if config.has(Flaw::SettledBeforeSync) {
        count_applier(config, state, ballot, at);
    }
    log_application(config, state, ballot, at)
}

fn log_application(config: &Config, state: &mut State, ballot: Ballot, at: usize) -> Option<()> {
    state.replicas[at].unsynced = ballot;
    if config.faults.contains(&Fault::Restart) { Some(()) } else { sync(config, state, at) }
}

pub fn sync(config: &Config, state: &mut State, at: usize) -> Option<()> {
    let ballot = std::mem::take(&mut state.replicas[at].unsynced);
    (ballot != 0).then_some(())?;
    let record = *state.record(ballot);
    state.replicas[at].apply(config, ballot, record.object);
    if config.has(Flaw::LeaderForgetsItsRecord) && at == state.sender_of(ballot) {
        state.replicas[at].applied = 0;
    }
    if !record.is_chosen() {
        choose(state, ballot);
    }
    count_applier(config, state, ballot, at);
    Some(())
}

fn count_applier(config: &Config, state: &mut State, ballot: Ballot, at: usize) {
    if let Progress::Chosen { appliers } = state.record(ballot).progress {
        let appliers = appliers | 1 << at;
        let is_spread = is_majority(config, state, ballot, appliers);
        state.record_mut(ballot).progress =
            if is_spread { Progress::Spread } else { Progress::Chosen { appliers } };
    }
}

/// The leader settles all ballots so far, which includes those of earlier terms.
pub fn settle(config: &Config, state: &mut State, term: u8) -> Option<()> {
    let leader = find_leader(state, term)?;
    // Nothing precedes the first term but a migration, so its start is not worth a state.
    let mut last = if term == 1 && !config.has_migration { 0 } else { ballots_of(term).start };
    for ballot in ballots_of(term) {
        match state.record(ballot).progress {
            Progress::Unsent => {}
            Progress::Withdrawn | Progress::Spread => last = ballot,
            Progress::Chosen { .. } if config.has(Flaw::SettledBeforeApplied) => last = ballot,
            Progress::Sent { .. } | Progress::Chosen { .. } => return None,
        }
    }
    state.replicas[leader].settle(config, last);
    Some(())
}

pub fn learn_settled(config: &Config, state: &mut State, from: usize, at: usize) -> Option<()> {
    let settled = state.replicas[from].settled;
    state.replicas[at].can_log().then(|| state.replicas[at].settle(config, settled))
}

/// Repair, or a leader that merges the copy in a refusal. Both pass held records.
pub fn merge_copy(config: &Config, state: &mut State, from: usize, at: usize) -> Option<()> {
    let is_deciding = find_leader(state, state.replicas[at].term) == Some(at)
        && state.history.requests < config.max_requests;
    ((config.has_repair || is_deciding) && state.replicas[at].can_log()).then_some(())?;
    state.replicas[at].copy |= state.view(config, from).copy;
    Some(())
}
