//! Runs stateright on one configuration, over all states or along random walks.

use std::hash::{Hash, Hasher};

use stateright::{Checker, Chooser, Expectation, HasDiscoveries, Model};

use super::checks::Check;
use super::config::Config;
use super::state::State;
use super::steps::{Protocol, Step};

#[derive(Debug, Clone, Copy)]
pub enum Search {
    Exhaustive,
    /// Random walks from a fixed seed, with this many steps in all.
    Walks(usize),
}

pub struct Outcome {
    pub states: usize,
    /// The first check that has failed, and the steps that lead there.
    pub violation: Option<(&'static str, Vec<Step>)>,
    pub unreached: Vec<&'static str>,
}

pub fn run(config: Config, checks: Vec<Check>, search: Search) -> Outcome {
    let builder = Protocol { config, checks }.checker().finish_when(HasDiscoveries::AnyFailures);
    match search {
        Search::Exhaustive => summarize(&builder.spawn_bfs().join()),
        Search::Walks(steps) => {
            summarize(&builder.target_state_count(steps).spawn_simulation(0, Skewed).join())
        }
    }
}

fn summarize(checker: &impl Checker<Protocol>) -> Outcome {
    let mut paths = checker.discoveries();
    let mut outcome =
        Outcome { states: checker.unique_state_count(), violation: None, unreached: Vec::new() };
    for check in &checker.model().checks {
        match (&check.expectation, paths.remove(check.name)) {
            (Expectation::Always, Some(path)) => {
                outcome.violation.get_or_insert((check.name, path.into_actions()));
            }
            (Expectation::Sometimes, None) => outcome.unreached.push(check.name),
            _ => {}
        }
    }
    outcome
}

/// Each walk draws a weight for each kind of step and for each single step. With equal weights, a
/// message would rarely stay on its way for as long as a whole takeover.
#[derive(Clone)]
struct Skewed;

struct Walk {
    seed: u64,
    draws: u64,
}

impl Walk {
    fn hash(&self, value: impl Hash) -> u64 {
        let mut mixer = Mixer(self.seed);
        value.hash(&mut mixer);
        mixer.finish()
    }

    fn draw_below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        self.hash(self.draws) % bound
    }

    fn weigh(&self, step: &Step) -> u64 {
        1 << (self.hash(std::mem::discriminant(step)) % 6 + self.hash(step) % 3 * 4)
    }
}

impl Chooser<Protocol> for Skewed {
    type State = Walk;

    fn new_state(&self, seed: u64) -> Walk {
        Walk { seed, draws: 0 }
    }

    fn choose_initial_state(&self, walk: &mut Walk, states: &[State]) -> usize {
        walk.draw_below(states.len() as u64) as usize
    }

    fn choose_action(&self, walk: &mut Walk, _: &State, steps: &[Step]) -> usize {
        let mut rest = walk.draw_below(steps.iter().map(|it| walk.weigh(it)).sum());
        let is_drawn = |step| rest.checked_sub(walk.weigh(step)).map(|it| rest = it).is_none();
        steps.iter().position(is_drawn).expect("the draw is below the sum of the weights")
    }
}

/// The hasher of the standard library may change between releases, and the walks would with it.
struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        (self.0 ^ self.0 >> 32).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 24
    }
}
