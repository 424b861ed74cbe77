//! Reads and the plain write, which reach one replica at a time.

use super::config::{Config, Flaw};
use super::state::{
    BALLOTS, Clock, Kind, Nodes, PLAIN_WRITE, Phase, PlainWrite, Read, Replica, State, term_of,
};

fn find_serving(config: &Config, state: &State, at: usize) -> Option<Replica> {
    let is_member = state.stage.members(config) >> at & 1 == 1;
    (is_member && state.replicas[at].lost_in_term.is_none()).then(|| state.view(config, at))
}

/// A read begins with its first reply, because it has to see the most if it begins last.
pub fn read(config: &Config, state: &mut State, at: usize) -> Option<()> {
    (state.history.reads < config.max_reads).then_some(())?;
    let replica = find_serving(config, state, at)?;
    (replica.held == 0 || config.has(Flaw::ReadPassesHeldRecord)).then_some(())?;
    let mut read = state.read.take().unwrap_or(Read {
        replied: 0,
        merged: replica.copy,
        are_copies_equal: true,
        alive: 0,
        expired: 0,
        missing: state.history.known,
        follows_absent: state.history.has_shown_absent,
    });
    (read.replied >> at & 1 == 0).then_some(())?;
    read.replied |= 1 << at;
    read.are_copies_equal &= read.merged == replica.copy;
    read.merged |= replica.copy;
    read.missing &= !replica.copy;
    read.alive |= Nodes::from(replica.clock == Clock::Alive) << at;
    read.expired |= Nodes::from(replica.clock == Clock::Expired) << at;
    if state.stage.is_majority(config, read.replied) {
        answer_read(config, state, &read);
    } else {
        state.read = Some(read);
    }
    Some(())
}

/// Any majority answers a plain read. An ordered one also needs equal copies and equal clocks.
fn answer_read(config: &Config, state: &mut State, read: &Read) {
    state.history.reads += 1;
    state.history.has_missed_write |= read.missing != 0;
    if !read.are_copies_equal && !config.has(Flaw::UnequalCopiesAnswer) {
        return;
    }
    state.history.known |= read.merged;
    if read.merged != 0 {
        return;
    }
    let is_said = |nodes, flaw| nodes == read.replied || nodes != 0 && config.has(flaw);
    if is_said(read.alive, Flaw::OneClockSaysAlive) {
        state.history.has_shown_revived_value |= read.follows_absent;
    } else if is_said(read.expired, Flaw::OneClockSaysAbsent) {
        state.history.has_shown_absent |=
            !config.has(Flaw::LeaderConfirmsAbsence) || is_confirmed_by_leader(state, read);
    }
}

/// The rejected rule in its strictest form: the leader of the highest term anywhere has replied,
/// and has never sent an extension in that term.
fn is_confirmed_by_leader(state: &State, read: &Read) -> bool {
    let term = state.replicas.iter().fold(0, |highest, it| it.term.max(highest));
    let may_extend = |ballot| matches!(state.record(ballot).kind, Kind::Extend | Kind::Again);
    state.term(term).phase == Phase::Leading
        && read.replied >> state.term(term).leader & 1 == 1
        && !(1..BALLOTS).any(|it| term_of(it) == term && may_extend(it))
}

/// A replica stores the plain write and reports its copy, which the write is to supersede.
/// The write may pass a held record at any time; to wait is to take this step later.
pub fn write_plain(config: &Config, state: &mut State, at: usize) -> Option<()> {
    let replica = find_serving(config, state, at)?;
    state.replicas[at].can_log().then_some(())?;
    state.replicas[at].copy |= PLAIN_WRITE;
    let (stored, mut missing) = match state.plain_write {
        PlainWrite::Unsent => (1 << at, state.history.known),
        PlainWrite::Sent { stored, missing } => (stored | 1 << at, missing),
        PlainWrite::Acknowledged => return Some(()),
    };
    missing &= !replica.copy;
    if replica.held != 0 && !config.has(Flaw::PassingWriteNotSloppy) {
        missing = 0;
    }
    state.plain_write = if state.stage.is_majority(config, stored) {
        state.history.has_missed_write |= missing != 0;
        state.history.known |= PLAIN_WRITE;
        PlainWrite::Acknowledged
    } else {
        PlainWrite::Sent { stored, missing }
    };
    Some(())
}

/// Requests ask again after a lost disk or a new stage of a move. The coordinators see to that, not
/// this protocol. Leaders forget nothing.
pub fn forget_replies(state: &mut State) {
    state.read = None;
    if let PlainWrite::Sent { stored, .. } = &mut state.plain_write {
        *stored = 0;
    }
}
