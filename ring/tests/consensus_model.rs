//! A model of the protocol of `consensus`, searched by stateright. It checks the design only, and
//! runs no code of the product: the simulator checks the real proposer and acceptor.
//!
//! Three replicas share one register. Each proposer runs one round: it creates a key if absent, or
//! reads it. Messages arrive in any order or never, and one replica may lose its disk and be rebuilt.
//! A round may have a rider: a second operation, which arrives at any time before the first promise.
//! Another replica may confirm the copy in the proposer's own promise instead of showing its own.
//! `direct_model` has direct rounds and moves. Collection and repeated writes are left to the simulator.

use stateright::{Checker, Model, Property};

const REPLICAS: usize = 3;
const ALL: u8 = 0b111;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    ReadBuriesNothing,
    PromiseForgotten,
    RegisterNotRebuilt,
    AcceptSkipped,
    KeyChangedEarly,
    LostVoteCounted,
    RiderSeesOldObject,
    RiderJoinsLate,
    AnyCopyConfirmed,
}

/// A set of values: bit n is that of the proposer with ballot n, and bit 0 that of the rider.
type Object = u8;

const RIDER_VALUE: Object = 1;

/// In the order in which a survey prefers them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
enum Content {
    Inherited,
    Proposed(Object),
    #[default]
    Committed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
struct Register {
    ballot: u8,
    content: Content,
    key: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Replica {
    promised: u8,
    register: Register,
    copies: [Object; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Prepare([Option<(Register, Object)>; REPLICAS]),
    /// The object, and the set of replicas that have taken the step.
    Accept(Object, u8),
    Commit(Object, u8),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    replicas: [Replica; REPLICAS],
    /// Indexed by ballot - 1. Proposer n runs on replica n, which promises first.
    proposers: Vec<Phase>,
    has_lost_disk: bool,
    /// The proposer that has ended with its disk. What it has sent may still arrive.
    dead: Option<usize>,
    /// The values that were acknowledged when the rider arrived.
    before_rider: Option<Object>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Deliver { proposer: usize, replica: usize },
    Advance(usize),
    LoseDisk(usize),
    Join(usize),
}

#[derive(Clone, Copy)]
struct Task {
    key: u8,
    is_write: bool,
    /// Whether its rider is a write. At most one task has one.
    rider: Option<bool>,
}

struct Protocol {
    tasks: Vec<Task>,
    flaw: Option<Flaw>,
}

fn is_majority(set: u8) -> bool {
    set.count_ones() >= 2
}

impl Protocol {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn deliver(&self, state: &mut State, proposer: usize, at: usize) -> Option<()> {
        let ballot = proposer as u8 + 1;
        let key = self.tasks[proposer].key;
        let replica = &mut state.replicas[at];
        let may_store = ballot >= replica.promised || self.has(Flaw::PromiseForgotten);
        match &mut state.proposers[proposer] {
            Phase::Prepare(promises) if ballot > replica.promised => {
                (at == proposer || promises[proposer].is_some()).then_some(())?;
                let copy = replica.copies[usize::from(key)];
                let known = promises[proposer].map(|(_, own)| own);
                let confirmed =
                    known.filter(|own| *own == copy || self.has(Flaw::AnyCopyConfirmed));
                promises[at] = Some((replica.register, confirmed.unwrap_or(copy)));
            }
            Phase::Accept(object, done) if may_store && *done >> at & 1 == 0 => {
                replica.register = Register { ballot, content: Content::Proposed(*object), key };
                *done |= 1 << at;
            }
            Phase::Commit(object, done) if may_store && *done >> at & 1 == 0 => {
                replica.copies[usize::from(key)] |= *object;
                replica.register = Register { ballot, content: Content::Committed, key };
                *done |= 1 << at;
            }
            _ => return None,
        }
        replica.promised = replica.promised.max(ballot);
        Some(())
    }

    fn advance(&self, state: &State, proposer: usize) -> Option<Phase> {
        let promises: Vec<_> = match state.proposers[proposer] {
            Phase::Prepare(promises) => promises.into_iter().flatten().collect(),
            Phase::Accept(object, done) if is_majority(done) => {
                return Some(Phase::Commit(object, 0));
            }
            _ => return None,
        };
        let Task { key, is_write, rider } = self.tasks[proposer];
        (rider.is_none() || state.before_rider.is_some()).then_some(())?;
        let latest = promises.iter().map(|(it, _)| *it).max().filter(|_| promises.len() >= 2)?;
        let committed = Register { content: Content::Committed, ..latest };
        let is_settled = promises.iter().filter(|(it, _)| *it == committed).count() >= 2;
        // The round for the other key is a read of another proposer.
        (is_settled || latest.key == key || self.has(Flaw::KeyChangedEarly)).then_some(())?;
        let mut current = promises.iter().fold(0, |all, (_, copy)| all | copy);
        if let (Content::Proposed(object), true) = (latest.content, latest.key == key) {
            current |= object;
        }
        let mut next = if is_write && current == 0 { 2 << proposer } else { current };
        let found_by_rider = if self.has(Flaw::RiderSeesOldObject) { current } else { next };
        if rider == Some(true) && found_by_rider == 0 {
            next |= RIDER_VALUE;
        }
        let is_complete = promises.len() == REPLICAS || self.has(Flaw::ReadBuriesNothing);
        let is_spread = promises.iter().filter(|(_, copy)| *copy == current).count() >= 2;
        Some(if is_settled && next == current {
            Phase::Commit(next, if is_complete && is_spread { ALL } else { 0 })
        } else if next == 0 || self.has(Flaw::AcceptSkipped) {
            Phase::Commit(next, 0)
        } else {
            Phase::Accept(next, 0)
        })
    }

    fn join(&self, state: &mut State, proposer: usize) -> Option<()> {
        let is_in_time = match state.proposers[proposer] {
            Phase::Prepare(promises) => {
                promises == [None; REPLICAS] || self.has(Flaw::RiderJoinsLate)
            }
            _ => false,
        };
        self.tasks[proposer].rider.filter(|_| is_in_time && state.before_rider.is_none())?;
        let acknowledged = state.proposers.iter().map(|phase| match phase {
            Phase::Commit(object, done) if is_majority(*done) => *object,
            _ => 0,
        });
        state.before_rider = acknowledged.reduce(|a, b| a | b);
        Some(())
    }

    fn rebuild(&self, state: &mut State, lost: usize) {
        let mut new = Replica::default();
        for source in (0..REPLICAS).filter(|at| *at != lost).map(|at| state.replicas[at]) {
            new.copies = [0, 1].map(|key| new.copies[key] | source.copies[key]);
            if self.has(Flaw::RegisterNotRebuilt) {
                continue;
            }
            new.promised = new.promised.max(source.promised);
            if source.register.ballot > new.register.ballot {
                new.register = source.register;
                if new.register.content == Content::Committed {
                    new.register.content = Content::Inherited;
                }
            }
        }
        state.replicas[lost] = new;
        state.has_lost_disk = true;
        for (at, phase) in state.proposers.iter_mut().enumerate() {
            match phase {
                Phase::Commit(_, done) if is_majority(*done) => {}
                Phase::Prepare(promises) if at == lost => *promises = [None; REPLICAS],
                _ if at == lost => state.dead = Some(lost),
                _ if self.has(Flaw::LostVoteCounted) => {}
                Phase::Prepare(promises) => promises[lost] = None,
                Phase::Accept(_, done) | Phase::Commit(_, done) => {
                    *done &= !(1 << lost);
                }
            }
        }
    }
}

/// No two values of a key are ever committed, and none of a lower ballot after "no value" was read.
/// A rider sees all that was acknowledged before its arrival.
fn is_safe(model: &Protocol, state: &State) -> bool {
    let committed =
        |key: u8| state.replicas.iter().fold(0, |all, it| all | it.copies[key as usize]);
    model.tasks.iter().zip(&state.proposers).enumerate().all(|(at, (task, phase))| {
        let has_read_nothing =
            state.dead != Some(at) && matches!(phase, Phase::Commit(0, done) if is_majority(*done));
        let has_earlier_rider = model.tasks[..at].iter().any(|it| it.rider.is_some());
        let earlier = committed(task.key) & ((2 << at) - 2 + u8::from(has_earlier_rider));
        let missed = earlier | task.rider.and(state.before_rider).unwrap_or(0);
        committed(task.key).count_ones() <= 1 && !(has_read_nothing && missed != 0)
    })
}

impl Model for Protocol {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let proposers = vec![Phase::Prepare([None; REPLICAS]); self.tasks.len()];
        vec![State {
            replicas: Default::default(),
            proposers,
            has_lost_disk: false,
            dead: None,
            before_rider: None,
        }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        for proposer in 0..self.tasks.len() {
            events.extend((0..REPLICAS).map(|replica| Event::Deliver { proposer, replica }));
            events.extend([Event::Advance(proposer), Event::Join(proposer)]);
        }
        events.extend((0..REPLICAS).filter(|_| !state.has_lost_disk).map(Event::LoseDisk));
    }

    fn next_state(&self, last: &State, event: Event) -> Option<State> {
        let mut state = last.clone();
        match event {
            Event::Deliver { proposer, replica } => self.deliver(&mut state, proposer, replica)?,
            Event::Advance(at) if last.dead == Some(at) => return None,
            Event::Advance(at) => state.proposers[at] = self.advance(last, at)?,
            Event::Join(at) => self.join(&mut state, at)?,
            Event::LoseDisk(lost) => self.rebuild(&mut state, lost),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("safe", is_safe)]
    }
}

fn find_counterexample(flaw: Option<Flaw>) -> Option<Vec<Event>> {
    let write = Task { key: 0, is_write: true, rider: None };
    let read = Task { is_write: false, ..write };
    let neighbor = Task { key: 1, ..write };
    let shared = [(write, true), (read, true), (read, false)]
        .map(|(task, is_write)| Task { rider: Some(is_write), ..task });
    let with_rider = shared.into_iter().flat_map(|task| [vec![task, write], vec![write, task]]);
    let without = [read, neighbor, write].map(|second| vec![write, second, write]);
    with_rider.chain(without).find_map(|tasks| {
        let checker = Protocol { tasks, flaw }.checker().spawn_bfs().join();
        println!("{flaw:?}: {} states", checker.unique_state_count());
        checker.discovery("safe").map(stateright::Path::into_actions)
    })
}

#[test]
fn protocol_is_safe() {
    assert_eq!(find_counterexample(None), None);
}

#[test]
fn each_rule_is_needed() {
    use Flaw::*;
    for flaw in [
        ReadBuriesNothing,
        PromiseForgotten,
        RegisterNotRebuilt,
        AcceptSkipped,
        KeyChangedEarly,
        LostVoteCounted,
        RiderSeesOldObject,
        RiderJoinsLate,
        AnyCopyConfirmed,
    ] {
        assert!(find_counterexample(Some(flaw)).is_some(), "{flaw:?}");
    }
}
