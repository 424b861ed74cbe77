//! The mix of client operations. It is drawn per seed, so that individual seeds stress one kind of
//! operation.

use coronet_sim::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    List,
    /// Check the dots in one replica's copy.
    Probe,
    Read,
    Write,
}

/// The causal context of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContextChoice {
    Blind,
    /// One of the client's last four contexts, even if a write has already used it.
    Old,
    Latest,
}

/// Probabilities of all clients of a seed.
#[derive(Debug, Clone)]
pub struct Mix {
    /// Longest pause between two steps of a client, microseconds.
    pub pause: u64,
    /// Percentages of lists, probes and reads; the other steps write.
    steps: [u64; 3],
    /// Percentages of writes that are blind or use an old context.
    context_choices: [u64; 2],
    /// Percentage of deletions among the writes that may delete.
    deletes: u64,
    /// Percentage of writes with a token.
    tokens: u64,
    /// Percentage of attempts to write with a token whose client misses the reply.
    lost_replies: u64,
    /// Longest pause before a client repeats a write, microseconds.
    pub retry_pause: u64,
    /// Percentage of steps that use the first key.
    hot: u64,
    /// Length of the longest values, bytes: close to the limit of the nodes in 1 of 8 seeds.
    max_value_len: usize,
    /// Percentage of values with up to `max_value_len` bytes; the others have up to 60 bytes.
    long_values: u64,
}

/// Longest value in seeds that do not test the nodes' limit.
const DEFAULT_MAX_VALUE_BYTES: usize = 6_000;
/// Space for the id that a value starts with.
const MAX_ID_BYTES: usize = 32;

impl Mix {
    /// `max_value_bytes`: limit of the nodes, if the seed tests values near it.
    pub fn draw(rng: &mut Rng, max_value_bytes: Option<usize>) -> Mix {
        Mix {
            pause: [20_000, 60_000, 300_000][rng.index(3)],
            steps: [[5, 5, 35], [1, 10, 20], [2, 2, 70], [20, 5, 30]][rng.index(4)],
            context_choices: [[16, 16], [60, 5], [0, 40], [2, 2]][rng.index(4)],
            deletes: [0, 10, 20, 50][rng.index(4)],
            tokens: [0, 50, 50, 100][rng.index(4)],
            lost_replies: [0, 0, 10, 30][rng.index(4)],
            retry_pause: [500_000, 4_000_000][rng.index(2)],
            hot: [0, 0, 30, 80][rng.index(4)],
            max_value_len: max_value_bytes
                .map_or(DEFAULT_MAX_VALUE_BYTES, |max| max - MAX_ID_BYTES),
            // Concurrent values must together exceed the limit.
            long_values: if max_value_bytes.is_some() { 50 } else { 8 },
        }
    }

    pub fn draw_action(&self, rng: &mut Rng) -> Action {
        let at = rng.below(100);
        let [lists, probes, reads] = self.steps;
        match at {
            _ if at < lists => Action::List,
            _ if at < lists + probes => Action::Probe,
            _ if at < lists + probes + reads => Action::Read,
            _ => Action::Write,
        }
    }

    pub fn draw_context_choice(&self, rng: &mut Rng) -> ContextChoice {
        let at = rng.below(100);
        match at {
            _ if at < self.context_choices[0] => ContextChoice::Blind,
            _ if at < self.context_choices[0] + self.context_choices[1] => ContextChoice::Old,
            _ => ContextChoice::Latest,
        }
    }

    pub fn draw_delete(&self, rng: &mut Rng) -> bool {
        rng.below(100) < self.deletes
    }

    pub fn draw_token(&self, rng: &mut Rng) -> bool {
        rng.below(100) < self.tokens
    }

    pub fn draw_lost_reply(&self, rng: &mut Rng) -> bool {
        rng.below(100) < self.lost_replies
    }

    pub fn draw_value_len(&self, rng: &mut Rng) -> usize {
        let is_long = rng.below(100) < self.long_values;
        rng.index(if is_long { self.max_value_len } else { 60 })
    }

    /// Index of the next step's key.
    pub fn draw_key(&self, rng: &mut Rng, keys: usize) -> usize {
        if rng.below(100) < self.hot { 0 } else { rng.index(keys) }
    }
}
