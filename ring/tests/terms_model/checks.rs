//! What must hold in every state, and the states that a search must reach to mean anything.

use stateright::{Expectation, Property};

use super::config::Config;
use super::migration::ABANDONED;
use super::state::{
    BALLOTS, Ballot, Clock, Kind, Nodes, Object, PLAIN_WRITE, Phase, PlainWrite, Progress, Stage,
    State, Survey, TERMS, list_ballots, term_of,
};
use super::steps::Protocol;
use super::takeover::{Verdict, find_nodes, judge};

pub type Check = Property<Protocol>;

const fn always(name: &'static str, condition: fn(&Protocol, &State) -> bool) -> Check {
    Property { expectation: Expectation::Always, name, condition }
}

const fn sometimes(name: &'static str, condition: fn(&Protocol, &State) -> bool) -> Check {
    Property { expectation: Expectation::Sometimes, name, condition }
}

/// The writes that a client has seen, or that a request without a majority could see.
fn find_visible(state: &State) -> Object {
    state.replicas.iter().fold(state.history.known, |all, it| all | it.copy)
}

fn is_visible(state: &State, kind: Kind) -> bool {
    list_ballots(find_visible(state)).any(|it| state.record(it).kind == kind)
}

fn find_replicas(config: &Config, condition: impl Fn(usize) -> bool) -> Nodes {
    (0..config.count_nodes()).filter(|at| condition(*at)).fold(0, |all, at| all | 1 << at)
}

pub const ONE_ORDER: Check = always("ordered writes are never siblings", |_, state| {
    let writes = || list_ballots(find_visible(state));
    let has_seen = |a: Ballot, b: Ballot| state.record(a).object >> b & 1 == 1;
    writes().all(|a| writes().all(|b| has_seen(a, b) || has_seen(b, a)))
});

pub const FRESH_WRITES: Check = always("an ordered write misses no known write", |_, state| {
    let excused = if state.history.has_guessed { PLAIN_WRITE } else { 0 };
    list_ballots(find_visible(state)).all(|it| state.record(it).missing & !excused == 0)
});

pub const FRESH_READS: Check =
    always("a read or strict write misses no known write", |_, it| !it.history.has_missed_write);

/// This is [`FRESH_READS`] for replies at one instant, which costs no states.
pub const DURABLE: Check = always("each majority has or holds a known write", |model, state| {
    let known = state.history.known;
    list_ballots(known).chain((known & PLAIN_WRITE != 0).then_some(0)).all(|write| {
        let lacking = find_replicas(&model.config, |at| {
            let replica = &state.replicas[at];
            replica.copy >> write & 1 == 0 && replica.held == 0 && replica.lost_in_term.is_none()
        });
        !state.stage.is_majority(&model.config, lacking)
    })
});

pub const NO_REVIVAL: Check = always("the old value never follows \"absent\"", |_, state| {
    let history = &state.history;
    let is_extended = is_visible(state, Kind::Extend) && !history.has_guessed;
    !(history.has_shown_revived_value || history.has_shown_absent && is_extended)
});

pub const NO_EARLY_END: Check = always("only a majority of clocks ends a value", |model, state| {
    let has_ended = state.history.has_shown_absent
        || is_visible(state, Kind::Create) && !state.history.has_guessed;
    !has_ended || state.history.expired.count_ones() as usize > model.config.replicas / 2
});

/// Among three replicas, any majority decides. Otherwise all replicas do, even if one has lost its
/// disk. Only a second loss, or one during a move, leaves the takeover to guess.
pub const DECIDABLE: Check = always("enough promises decide a takeover", |model, state| {
    let (config, lost) = (&model.config, state.history.lost);
    list_undecided(config, state).all(|(stage, survey, _)| {
        let silent = stage.members(config) & !survey.promised;
        match stage {
            Stage::Old if config.replicas == 3 => false,
            Stage::Old => silent & !lost != 0 || lost.count_ones() > 1,
            Stage::Joint | Stage::New => silent != 0,
        }
    })
});

/// A leader that lags must not be enough to block a key while a minority is down. After a move, the
/// replica that has left may be the missing witness.
pub const RARELY_UNDECIDED: Check =
    always("only a plain write or an expiry keeps a majority undecided", |model, state| {
        let is_excused = state.plain_write != PlainWrite::Unsent || model.config.has_expiry();
        is_excused
            || list_undecided(&model.config, state).all(|(stage, survey, ballot)| {
                let asked = find_nodes(&survey.asked, ballot);
                stage == Stage::New || !stage.is_majority(&model.config, asked)
            })
    });

pub const ALL: [Check; 8] = [
    ONE_ORDER,
    FRESH_WRITES,
    FRESH_READS,
    DURABLE,
    NO_REVIVAL,
    NO_EARLY_END,
    DECIDABLE,
    RARELY_UNDECIDED,
];

fn list_undecided(config: &Config, state: &State) -> impl Iterator<Item = (Stage, Survey, Ballot)> {
    (1..TERMS as u8).filter_map(move |term| {
        let Phase::Asking(survey) = state.term(term).phase else { return None };
        let Verdict::Undecided(ballot) = judge(config, state, term)? else { return None };
        Some((state.term(term).stage, survey, ballot))
    })
}

fn is_any_chosen(state: &State, condition: impl Fn(Ballot) -> bool) -> bool {
    (1..BALLOTS).any(|it| state.record(it).is_chosen() && condition(it))
}

pub const WITHDRAWN_WRITE_CHOSEN: Check = sometimes("a withdrawn write is chosen", |_, state| {
    list_ballots(state.history.known).any(|it| state.record(it).progress == Progress::Withdrawn)
});

pub const TWO_TERMS_WRITE: Check = sometimes("writes of two terms are known", |_, state| {
    let mut terms = list_ballots(state.history.known).map(term_of);
    terms.next().is_some_and(|first| terms.any(|it| it != first))
});

pub const REPLY_OUTLIVES_LEADER: Check =
    sometimes("a leader restarts without an acknowledged write", |_, state| {
        is_any_chosen(state, |it| {
            state.term(term_of(it)).phase == Phase::Ended
                && state.record(it).object & !state.replicas[state.sender_of(it)].copy != 0
        })
    });

pub const READ_SPANS_WRITE: Check =
    sometimes("a write is settled between two replies", |_, state| {
        let is_settled = |it| state.replicas.iter().any(|replica| replica.settled >= it);
        state.read.is_some_and(|read| list_ballots(read.missing).any(is_settled))
    });

pub const PLAIN_SIBLING: Check = sometimes("a plain write is beside an ordered one", |_, state| {
    state.history.known & PLAIN_WRITE != 0
        && is_any_chosen(state, |it| state.record(it).object & PLAIN_WRITE == 0)
});

pub const BARRIER_FREES_KEY: Check =
    sometimes("a barrier ends a withdrawn extension", |_, state| {
        state.replicas.iter().all(|it| it.held == 0)
            && is_any_chosen(state, |it| {
                let (record, previous) = (state.record(it), state.record(it - 1));
                record.kind == Kind::Barrier && previous.kind == Kind::Extend && record.object == 0
            })
    });

pub const ABSENT_AFTER_EXTENSION: Check =
    sometimes("a read says \"absent\" after an extension was sent", |_, state| {
        state.history.has_shown_absent && state.records.iter().any(|it| it.kind == Kind::Extend)
    });

pub const LATE_EXTENSION: Check =
    sometimes("a takeover extends an expired value", |model, state| {
        state.replicas[..model.config.replicas].iter().all(|it| it.clock == Clock::Expired)
            && is_any_chosen(state, |it| state.record(it).kind == Kind::Again)
            && is_visible(state, Kind::Extend)
    });

pub const VALUE_REPLACED: Check =
    sometimes("an expired value is replaced", |_, state| is_visible(state, Kind::Create));

pub const REBUILT_REPLICA_VOTES: Check =
    sometimes("a rebuilt replica holds a record", |_, state| {
        let mut replicas = state.replicas.iter().enumerate();
        replicas.any(|(at, it)| state.history.lost >> at & 1 == 1 && it.held != 0)
    });

pub const REBUILT_CLOCK_BEHIND: Check =
    sometimes("a rebuilt replica waits for its clock", |_, state| {
        state.history.has_shown_absent && state.replicas.iter().any(|it| it.clock == Clock::Behind)
    });

pub const WRITE_AFTER_MOVE: Check = sometimes("the new replicas choose a record", |_, state| {
    is_any_chosen(state, |it| state.term(term_of(it)).stage == Stage::New)
});

pub const UNDECIDED: Check = sometimes("a majority cannot decide a takeover", |model, state| {
    list_undecided(&model.config, state).next().is_some()
});

pub const GUESSED: Check = sometimes("a takeover has to guess", |_, it| it.history.has_guessed);

pub const MIGRATED_WRITE_CHOSEN: Check =
    sometimes("a write follows a stored proposal", |_, state| {
        let known = state.history.known;
        known >> ABANDONED & 1 == 1 && known.count_ones() > 1
    });

pub const WRITE_MOVED: Check = sometimes("a move ends with a known write", |_, state| {
    state.stage == Stage::New && state.history.known != 0
});
