//! A replica begins a term, and finds out which record may have been chosen.

use super::config::{Config, Flaw};
use super::state::{
    BALLOTS_PER_TERM, Ballot, Ballots, Kind, Nodes, PLAIN_WRITE, Phase, Progress, Record, State,
    Survey, ballots_above, list_ballots, term_of,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    NothingChosen,
    ProposeAgain(Ballot),
    /// A record may have been chosen, and may as well lack an acknowledged write.
    Undecided(Ballot),
}

/// The candidate promises first. Terms of a later stage of a move are higher than all earlier ones.
pub fn campaign(config: &Config, state: &mut State, term: u8) -> Option<()> {
    let is_in_order = state.terms[usize::from(term)..]
        .iter()
        .all(|it| it.phase == Phase::Unused || it.stage == state.stage);
    is_in_order.then_some(())?;
    state.term_mut(term).stage = state.stage;
    state.term_mut(term).phase = Phase::Asking(Survey::default());
    promise(config, state, term, state.term(term).leader.into())
}

pub fn promise(config: &Config, state: &mut State, term: u8, at: usize) -> Option<()> {
    let Phase::Asking(mut survey) = state.term(term).phase else { return None };
    let replica = state.replicas[at];
    let can_log = replica.can_log() || config.has(Flaw::PromiseOvertakesRecord);
    let is_member = state.term(term).stage.members(config) >> at & 1 == 1;
    (can_log && is_member && replica.term < term).then_some(())?;
    state.replicas[at].term = term;
    survey.promised |= 1 << at;
    if !config.has(Flaw::SettledIgnored) {
        survey.settled = survey.settled.max(replica.settled);
    }
    survey.applied = survey.applied.max(replica.applied);
    for ballot in list_ballots(replica.held) {
        if term_of(ballot) == 0 || state.sender_of(ballot) != at {
            survey.held[at] |= 1 << ballot;
        }
    }
    if config.has(Flaw::PromiseWitnessesLaterRecord) && replica.copy == 0 {
        survey.agreed[at] = Ballots::MAX;
    }
    state.term_mut(term).phase = Phase::Asking(survey);
    Some(())
}

/// The candidate shows the undecided record to a replica that has promised.
pub fn ask_witness(config: &Config, state: &mut State, term: u8, at: usize) -> Option<()> {
    let Phase::Asking(mut survey) = state.term(term).phase else { return None };
    let replica = state.view(config, at);
    (survey.promised >> at & 1 == 1 && replica.lost_in_term.is_none()).then_some(())?;
    let Verdict::Undecided(ballot) = judge(config, state, term)? else { return None };
    let record = state.record(ballot);
    survey.asked[at] |= 1 << ballot;
    // Unless this replica holds the extension, it could call the value expired right afterwards.
    let needs_holder = record.kind == Kind::Extend && !config.has(Flaw::ExtensionWitnessedLate);
    if !needs_holder && replica.agrees_with(config, record) {
        survey.agreed[at] |= 1 << ballot;
    }
    let concurrent = if config.has(Flaw::PlainWriteRefutes) { 0 } else { PLAIN_WRITE };
    if replica.copy & !(record.object | concurrent) != 0 && !config.has(Flaw::RefutationIgnored) {
        survey.refuted |= 1 << ballot;
    }
    state.term_mut(term).phase = Phase::Asking(survey);
    Some(())
}

fn list_records(survey: &Survey) -> Ballots {
    survey.held.iter().fold(1 << survey.applied, |all, it| all | it) & ballots_above(survey.settled)
}

pub fn find_nodes(sets: &[Ballots], ballot: Ballot) -> Nodes {
    sets.iter().rev().fold(0, |nodes, set| nodes << 1 | Nodes::from(set >> ballot & 1 == 1))
}

/// Returns `None` unless the term is asking and has the promises of a majority.
pub fn judge(config: &Config, state: &State, term: u8) -> Option<Verdict> {
    let Phase::Asking(survey) = &state.term(term).phase else { return None };
    state.term(term).stage.is_majority(config, survey.promised).then_some(())?;
    for ballot in list_ballots(list_records(survey) & !survey.refuted).rev() {
        let judging_term =
            if config.has(Flaw::RecordJudgedByLaterSets) { term } else { term_of(ballot) };
        let is_majority = |nodes| state.term(judging_term).stage.is_majority(config, nodes);
        let holders = find_nodes(&survey.held, ballot);
        let sender = Nodes::from(!config.has(Flaw::SenderIsNoWitness)) << state.sender_of(ballot);
        if ballot == survey.applied
            || state.record(ballot).kind == Kind::Again
            || is_majority(sender | holders | find_nodes(&survey.agreed, ballot))
            || config.has(Flaw::UnwitnessedRecordProposed)
        {
            return Some(Verdict::ProposeAgain(ballot));
        }
        if is_majority(holders | !survey.promised) && !config.has(Flaw::UndecidedRecordDropped) {
            return Some(Verdict::Undecided(ballot));
        }
    }
    Some(Verdict::NothingChosen)
}

/// Whether each replica has been asked about the record, or has lost its disk.
fn is_beyond_proof(config: &Config, state: &State, term: u8, ballot: Ballot) -> bool {
    let Phase::Asking(survey) = &state.term(term).phase else { return false };
    let unasked = state.term(term).stage.members(config) & !find_nodes(&survey.asked, ballot);
    let mut replicas = state.replicas.iter().enumerate();
    replicas.all(|(at, it)| unasked >> at & 1 == 0 || it.lost_in_term.is_some())
}

pub fn lead(config: &Config, state: &mut State, term: u8) -> Option<()> {
    let inherited = match judge(config, state, term)? {
        Verdict::NothingChosen => None,
        Verdict::ProposeAgain(ballot) => Some(ballot),
        Verdict::Undecided(ballot) => {
            is_beyond_proof(config, state, term, ballot).then_some(())?;
            state.history.has_guessed = true;
            Some(ballot)
        }
    };
    if let Some(ballot) = inherited.filter(|_| !config.has(Flaw::RecordNotProposedAgain)) {
        let progress = Progress::Sent { holders: 0 };
        *state.record_mut(term * BALLOTS_PER_TERM) =
            Record { progress, kind: Kind::Again, ..*state.record(ballot) };
    }
    state.term_mut(term).phase = Phase::Leading;
    Some(())
}
