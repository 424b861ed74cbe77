//! The steps of the model, as stateright sees them.

use stateright::Model;

use super::checks::Check;
use super::config::{Config, Fault};
use super::state::{BALLOTS, BALLOTS_PER_TERM, Ballot, Kind, Phase, Progress, State};
use super::{clients, migration, nodes, records, takeover};

/// `at` is the replica that takes the step.
#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub enum Step {
    Send { term: u8, kind: Kind },
    Hold { ballot: Ballot, at: usize },
    Withdraw(Ballot),
    ReplyEarly(Ballot),
    Write(Ballot),
    Release { ballot: Ballot, at: usize },
    Sync { at: usize },
    Settle { term: u8 },
    LearnSettled { from: usize, at: usize },
    MergeCopy { from: usize, at: usize },
    Campaign { term: u8 },
    Promise { term: u8, at: usize },
    AskWitness { term: u8, at: usize },
    Lead { term: u8 },
    Read { at: usize },
    WritePlain { at: usize },
    PassExpiry { at: usize },
    Inject { fault: Fault, at: usize },
    Rebuild { from: usize, at: usize },
    BeginMove,
    EndMove { from: usize },
}

pub struct Protocol {
    pub config: Config,
    pub checks: Vec<Check>,
}

/// Returns `None` if the step is impossible; `state` is then invalid.
fn take_step(config: &Config, state: &mut State, step: Step) -> Option<()> {
    match step {
        Step::Send { term, kind } => records::send(config, state, term, kind),
        Step::Hold { ballot, at } => records::hold(config, state, ballot, at),
        Step::Withdraw(ballot) => records::withdraw(state, ballot),
        Step::ReplyEarly(ballot) => records::reply_early(config, state, ballot),
        Step::Write(ballot) => records::write(config, state, ballot),
        Step::Release { ballot, at } => records::release(config, state, ballot, at),
        Step::Sync { at } => records::sync(config, state, at),
        Step::Settle { term } => records::settle(config, state, term),
        Step::LearnSettled { from, at } => records::learn_settled(config, state, from, at),
        Step::MergeCopy { from, at } => records::merge_copy(config, state, from, at),
        Step::Campaign { term } => takeover::campaign(config, state, term),
        Step::Promise { term, at } => takeover::promise(config, state, term, at),
        Step::AskWitness { term, at } => takeover::ask_witness(config, state, term, at),
        Step::Lead { term } => takeover::lead(config, state, term),
        Step::Read { at } => clients::read(config, state, at),
        Step::WritePlain { at } => clients::write_plain(config, state, at),
        Step::PassExpiry { at } => nodes::pass_expiry(state, at),
        Step::Inject { fault, at } => nodes::inject(config, state, fault, at),
        Step::Rebuild { from, at } => nodes::rebuild(config, state, from, at),
        Step::BeginMove => nodes::begin_move(state),
        Step::EndMove { from } => nodes::end_move(config, state, from),
    }
}

fn list_leader_steps(config: &Config, state: &State, steps: &mut Vec<Step>) {
    let nodes = || 0..config.count_nodes();
    for term in 1..=config.leaders[0].len() as u8 {
        match state.term(term).phase {
            Phase::Unused => steps.push(Step::Campaign { term }),
            Phase::Asking(_) => {
                steps.extend(nodes().map(|at| Step::Promise { term, at }));
                steps.extend(nodes().map(|at| Step::AskWitness { term, at }));
                steps.push(Step::Lead { term });
            }
            Phase::Leading => {
                steps.extend(config.kinds.iter().map(|&kind| Step::Send { term, kind }));
                steps.push(Step::Settle { term });
            }
            Phase::Ended => {}
        }
    }
    for ballot in BALLOTS_PER_TERM..BALLOTS {
        match state.record(ballot).progress {
            Progress::Unsent => continue,
            Progress::Withdrawn => {}
            Progress::Sent { .. } => {
                steps.extend([Step::Withdraw, Step::ReplyEarly, Step::Write].map(|it| it(ballot)));
            }
            Progress::Chosen { .. } | Progress::Spread => steps.push(Step::Write(ballot)),
        }
        steps.extend(nodes().map(|at| match state.replicas[at].held >> ballot & 1 {
            0 => Step::Hold { ballot, at },
            _ => Step::Release { ballot, at },
        }));
    }
}

fn list_replica_steps(config: &Config, state: &State, at: usize, steps: &mut Vec<Step>) {
    let replica = &state.replicas[at];
    steps.extend((replica.unsynced != 0).then_some(Step::Sync { at }));
    steps.extend((state.history.reads < config.max_reads).then_some(Step::Read { at }));
    steps.extend(config.has_plain_write.then_some(Step::WritePlain { at }));
    steps.extend(config.has_expiry().then_some(Step::PassExpiry { at }));
    steps.extend(config.has_move.then_some(Step::EndMove { from: at }));
    if state.history.faults < config.max_faults {
        steps.extend(config.faults.iter().map(|&fault| Step::Inject { fault, at }));
    }
    for (from, source) in state.replicas[..config.count_nodes()].iter().enumerate() {
        let has_more = source.copy & !replica.copy != 0 || source.unsynced != 0;
        steps.extend(has_more.then_some(Step::MergeCopy { from, at }));
        steps.extend((source.settled > replica.settled).then_some(Step::LearnSettled { from, at }));
        steps.extend(replica.lost_in_term.map(|_| Step::Rebuild { from, at }));
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut states = Vec::new();
        for leaders in self.config.leaders {
            let mut state = State::default();
            for (term, leader) in (1..).zip(*leaders) {
                state.term_mut(term).leader = *leader;
            }
            if self.config.has_migration {
                states.extend(migration::list_states(&self.config, &state));
            } else {
                // The first takeover has nothing to find.
                state.term_mut(1).phase = Phase::Leading;
                state.replicas[..self.config.replicas].iter_mut().for_each(|it| it.term = 1);
                states.push(state);
            }
        }
        states
    }

    /// Lists only steps that change the state: stateright ends a walk at a repeated state, and
    /// cannot replay one that has tried an impossible step.
    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        list_leader_steps(&self.config, state, steps);
        (0..self.config.count_nodes())
            .for_each(|at| list_replica_steps(&self.config, state, at, steps));
        steps.extend(self.config.has_move.then_some(Step::BeginMove));
        steps.retain(|step| self.next_state(state, *step).is_some_and(|next| next != *state));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        take_step(&self.config, &mut next, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Check> {
        self.checks.clone()
    }
}
