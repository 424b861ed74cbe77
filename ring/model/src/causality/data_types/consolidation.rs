//! Moves the entries of many actors under one dot, so that collection can drop these actors.
//!
//! Mutations take the steps. Each step waits until the previous one is *settled*: every copy has
//! it, and this copy has all that was concurrent with it. So all replicas combine the same entries.
//! With partner regions that takes two collections, and rounds wait for more than 256 actors
//! (decision 0072).

use std::collections::BTreeSet;

use coronet_probe::{Bug, seeded};

use super::state::{Content, Entry, EntryKey, TypedState, sum_amounts};
use crate::causality::context::MAX_VECTOR_ENTRIES;
use crate::causality::retired::{MAX_UNWORN_ACTORS, to_settled_mark};
use crate::{Actor, Dot, ObjectRef, VersionVector};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Proposed = 1,
    /// Concurrent states are combined before they merge.
    Combined = 2,
    Finished = 3,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Consolidation {
    pub round: u64,
    pub phase: Phase,
    /// The write that has proposed the round, and the dot of the combined entries. A context with
    /// this dot has seen all of them.
    pub anchor: Dot,
    /// The write that has entered the phase.
    pub step: Dot,
    /// The writes whose entries are combined; empty once the round is finished.
    pub sealed: VersionVector,
    /// The anchor of the latest round that has combined entries.
    pub combined_at: Option<Dot>,
}

impl Consolidation {
    /// The greater one wins a merge. Actors only break ties, because a restore renames them.
    fn rank(&self) -> impl Ord + use<> {
        (self.round, self.phase, self.step.counter, self.step.actor)
    }

    /// The step, and the dot that stands for it in a second collection.
    pub fn list_waits(&self) -> [Dot; 2] {
        [self.step, Dot { actor: Actor(!self.step.actor.0), ..self.step }]
    }
}

impl TypedState<'_> {
    pub fn find_unsettled_step(&self, seen: &VersionVector) -> Option<Dot> {
        let open = self.consolidation.as_ref().filter(|it| it.phase != Phase::Finished)?;
        let count = if self.count_actors() > MAX_VECTOR_ENTRIES { 2 } else { 1 };
        open.list_waits()
            .into_iter()
            .take(count)
            .find(|wait| !seen.contains(to_settled_mark(*wait)))
    }

    /// Takes the step that is due with the write `dot`. `stored`: the replica's copy.
    pub fn advance_consolidation(&mut self, stored: &ObjectRef<'_>, dot: Dot, has_partners: bool) {
        if seeded(Bug::ActorsCombinedEarly) {
            return self.consolidate_at_once(dot);
        }
        let Some(open) = self.consolidation.as_ref().filter(|it| it.phase != Phase::Finished)
        else {
            let max_actors = if has_partners { MAX_VECTOR_ENTRIES } else { MAX_UNWORN_ACTORS };
            if self.seen.len() > max_actors && self.count_actors() > max_actors {
                self.propose_round(dot);
            }
            return;
        };
        let stored = &stored.vector();
        let previous = Dot { counter: stored.get(dot.actor), ..dot };
        if previous.counter > 0 && open.sealed.contains(previous) {
            self.shares.borders.insert(previous);
        }
        let mut waits = open.list_waits().into_iter().take(if has_partners { 2 } else { 1 });
        if waits.all(|wait| stored.contains(to_settled_mark(wait))) {
            self.enter_next_phase(dot);
        }
    }

    /// Safe only if no other copy exists.
    pub fn consolidate_at_once(&mut self, dot: Dot) {
        self.propose_round(dot);
        self.enter_next_phase(dot);
        self.enter_next_phase(dot);
    }

    fn count_actors(&self) -> usize {
        let keys = self.entries.keys().copied().chain(self.list_omitted().map(|(key, _)| key));
        let mut actors = BTreeSet::new();
        actors.extend(keys.map(|key| key.dot.actor));
        actors.len()
    }

    fn propose_round(&mut self, dot: Dot) {
        let last = self.consolidation.as_ref();
        self.consolidation = Some(Consolidation {
            round: last.map_or(0, |last| last.round).saturating_add(1),
            phase: Phase::Proposed,
            anchor: dot,
            step: dot,
            sealed: self.seen.clone(),
            combined_at: last.and_then(|last| last.combined_at),
        });
    }

    fn enter_next_phase(&mut self, step: Dot) {
        let Some(open) = self.consolidation.take() else { return };
        self.consolidation = Some(if open.phase == Phase::Proposed {
            self.combine_entries(&open);
            Consolidation { phase: Phase::Combined, step, combined_at: Some(open.anchor), ..open }
        } else {
            Consolidation { phase: Phase::Finished, step, sealed: VersionVector::new(), ..open }
        });
    }

    /// Catches up with the consolidation of a state that is about to be merged.
    pub fn adopt_consolidation(&mut self, other: &Self) {
        let Some(theirs) = &other.consolidation else { return };
        let own = self.consolidation.as_ref();
        if own.is_some_and(|own| own.rank() >= theirs.rank()) {
            return;
        }
        let is_combined = own.is_some_and(|own| own.combined_at == theirs.combined_at);
        if theirs.phase == Phase::Combined && !is_combined && self.seen.contains(theirs.anchor) {
            self.combine_entries(theirs);
        }
        self.consolidation = Some(theirs.clone());
    }

    fn combine_entries(&mut self, round: &Consolidation) {
        let Consolidation { anchor, ref sealed, .. } = *round;
        self.decode_omitted();
        self.shares.borders.insert(anchor);
        // An actor that wrote before it had the proposal has set no border: its share may grow.
        let is_closed = |dot: Dot| {
            let last = Dot { counter: sealed.get(dot.actor), ..dot };
            self.seen.get(dot.actor) == last.counter || self.shares.borders.contains(&last)
        };
        let moved = self.list_entries(&[]).filter(|(key, content)| {
            sealed.contains(key.dot) && (!content.is_counter() || is_closed(key.dot))
        });
        for run in moved.collect::<Vec<_>>().chunk_by(|(a, _), (b, _)| a.path == b.path) {
            for (key, _) in run {
                self.entries.remove(key);
            }
            let key = EntryKey { dot: anchor, ..run[0].0 };
            self.entries.extend(combine_contents(run, anchor).map(|content| (key, content)));
        }
    }
}

/// `run`: entries with the same path.
fn combine_contents<'a>(run: &[Entry<'a>], anchor: Dot) -> Option<Content<'a>> {
    let contents = run.iter().map(|(_, content)| *content);
    let greatest = contents.filter(|content| *content != Content::Canceled).max()?;
    if !greatest.is_counter() {
        return Some(greatest);
    }
    // If a removal has taken some shares from one copy, the sum of that copy wins.
    let actors = run.chunk_by(|(a, _), (b, _)| a.dot.actor == b.dot.actor).count();
    let canceled = u32::MAX - actors as u32; // a vector has fewer than 2^16 actors
    Some(Content::Share { since: anchor.counter, canceled, sum: sum_amounts(run.iter().copied()) })
}
