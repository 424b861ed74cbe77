//! A breadth-first search of all states, so the first violation has a shortest trace.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};

use super::checks::Check;
use super::config::Config;
use super::reads;
use super::state::{Phase, State};
use super::steps::{self, Step};
use super::store::MAX_ROUNDS;

pub struct Outcome {
    pub states: usize,
    pub violation: Option<(Check, Vec<Step>)>,
    /// By round, whether it has its reply in any state.
    pub has_replied: [bool; MAX_ROUNDS],
}

pub fn run(config: &Config<'_>, checks: &[Check]) -> Outcome {
    let mut first = State::new(config);
    reads::observe(&mut first, config);
    let mut seen = BTreeSet::from([fingerprint(&first)]);
    // By the number of a state, that of its predecessor and the step from there.
    let mut origins = vec![None];
    let mut queue = VecDeque::from([(0, first)]);
    let (mut has_replied, mut candidates) = ([false; MAX_ROUNDS], Vec::new());
    while let Some((number, state)) = queue.pop_front() {
        if let Some(check) = checks.iter().find(|it| it.is_violated(&state, config)) {
            let path = std::iter::successors(origins[number], |(before, _)| origins[*before]);
            let mut trace: Vec<Step> = path.map(|(_, step)| step).collect();
            trace.reverse();
            return Outcome { states: seen.len(), violation: Some((*check, trace)), has_replied };
        }
        for (has_replied, round) in has_replied.iter_mut().zip(state.rounds) {
            *has_replied |= round.phase == Phase::Replied;
        }
        steps::list(&state, config, &mut candidates);
        for step in candidates.drain(..) {
            if let Some(next) = steps::take(&state, step, config)
                && seen.insert(fingerprint(&next))
            {
                queue.push_back((origins.len(), next));
                origins.push(Some((number, step)));
            }
        }
    }
    Outcome { states: seen.len(), violation: None, has_replied }
}

/// States that differ only in the order of their replicas have the same sum, and count as one.
/// Among 10 million states, two others collide with a probability of 3 in a million.
fn fingerprint(state: &State) -> u64 {
    let shared = hash(&(state.rounds, state.history));
    state.replicas().iter().map(hash).fold(shared, u64::wrapping_add)
}

fn hash(value: &impl Hash) -> u64 {
    let mut bytes = Bytes { buffer: [0; 128], len: 0 };
    value.hash(&mut bytes);
    bytes.finish()
}

/// Collects the fields, which all fit in a byte, so that it can mix 8 of them at once.
struct Bytes {
    buffer: [u8; 128],
    len: usize,
}

impl Hasher for Bytes {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn write_u8(&mut self, byte: u8) {
        self.buffer[self.len] = byte;
        self.len += 1;
    }

    /// A length or a discriminant.
    fn write_usize(&mut self, number: usize) {
        self.write_u8(number as u8);
    }

    fn finish(&self) -> u64 {
        let words = &self.buffer.as_chunks().0[..self.len.div_ceil(8)];
        words.iter().fold(mix(self.len as u64), |sum, word| mix(sum ^ u64::from_le_bytes(*word)))
    }
}

/// The output function of `SplitMix64`.
fn mix(word: u64) -> u64 {
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}
