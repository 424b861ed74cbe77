//! Rebuilds and moves: the target fetches the registers of each old replica, and later its copies.

use super::config::{Config, Event};
use super::flaws::Flaw;
use super::replica::{Handover, Replica, Role};
use super::state::State;
use super::store::{Content, KEYS, Key, Register, Store};

pub fn lose_disk(state: &mut State, at: usize, config: &Config<'_>) {
    state.history.has_lost_disk = true;
    state.replicas_mut().iter_mut().for_each(|it| it.handover = Handover::Unlisted);
    let replica = &mut state.replicas_mut()[at];
    (replica.promised, replica.synced) = (0, Store::default());
    (replica.handover, replica.is_incomplete) = (Handover::Target, true);
    replica.crash(config);
    replica.answers.drop_parked();
    if !config.has(Flaw::LostVoteCounted) {
        for part in &mut replica.parts {
            (part.promise, part.is_counted) = (None, false);
        }
    }
}

fn find_target(state: &State) -> Option<usize> {
    state.replicas().iter().position(|it| it.handover == Handover::Target)
}

pub fn list_registers(state: &mut State, from: usize, config: &Config<'_>) -> Option<()> {
    let to = find_target(state)?;
    let [source, target] = state.replicas_mut().get_disjoint_mut([from, to]).ok()?;
    source.handover = Handover::Listed;
    source.knows_move = config.allows(Event::Move);
    if !config.has(Flaw::ChoiceOutlastsListing) {
        source.end_own_rounds();
    }
    for (own, other) in source.parts.iter_mut().zip(target.parts) {
        if other.is_decider() && !config.has(Flaw::ProposalOutlastsRebuild) {
            own.role = Role::Fenced;
        }
    }
    source.sync(config);
    adopt(target, source, config);
    target.sync(config);
    Some(())
}

fn adopt(target: &mut Replica, source: &Replica, config: &Config<'_>) {
    if !config.has(Flaw::PromisesNotAdopted) {
        target.promise(source.promised);
    }
    let (own, Store { register, notes, .. }) = (&mut target.latest, source.synced);
    if own.register.ballot < register.ballot && !config.has(Flaw::RegistersNotAdopted) {
        let content = match register.content {
            Content::Committed => Content::Inherited,
            other => other,
        };
        own.write_register(Register { content, ..register }, config);
    } else if register.is_held() && !config.has(Flaw::OlderRecordNotNoted) {
        own.write_note(register.key, register.ballot);
    }
    for (key, ballot) in (0..).zip(notes) {
        if ballot > 0 && !config.has(Flaw::NotesNotAdopted) {
            own.write_note(key, ballot);
        }
    }
}

pub fn fetch_copies(state: &mut State, from: usize, config: &Config<'_>) -> Option<()> {
    let to = find_target(state)?;
    let [source, target] = state.replicas_mut().get_disjoint_mut([from, to]).ok()?;
    source.handover = Handover::Idle;
    (0..KEYS as Key).for_each(|key| target.latest.merge(key, source.synced.copy(key)));
    target.sync(config);
    Some(())
}

/// The target begins to serve, and a replica that leaves stops.
pub fn finish(state: &mut State, config: &Config<'_>) -> Option<()> {
    let is_done = |it: &Replica| matches!(it.handover, Handover::Idle | Handover::Target);
    let to = find_target(state).filter(|_| state.replicas().iter().all(is_done))?;
    let target = &mut state.replicas_mut()[to];
    (target.handover, target.is_incomplete) = (Handover::Idle, false);
    state.history.has_moved = config.allows(Event::Move);
    Some(())
}
