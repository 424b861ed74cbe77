//! What a state remembers of its recent mutations, so that each takes effect once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::causality::superseded::TOKEN_AGE_MICROS;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{Dot, Hlc, Token, VersionVector};

/// Most receipts of one actor's first attempts, and of all retries. A crashed replica returns under
/// a new actor, so its receipts outlast the crash.
pub const MAX_RECEIPTS: usize = 32;

/// Most receipts in one state: those of retries, of three replicas and of one retired actor.
const MAX_TOTAL_RECEIPTS: usize = 5 * MAX_RECEIPTS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Receipt {
    /// Equal for twins.
    pub token_hash: u64,
    pub hlc: Hlc,
    /// Microseconds since the Unix epoch.
    pub first_attempt: u64,
    /// The number that the mutation has returned.
    pub result: i64,
    /// Another replica may have applied an earlier attempt.
    pub is_retry: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Receipts {
    pub by_dot: BTreeMap<Dot, Receipt>,
    /// The latest first attempt of any evicted receipt.
    pub evicted_until: u64,
    /// The latest first attempt of an evicted receipt of a retry.
    pub retries_evicted_until: u64,
}

impl Receipts {
    pub fn merge(&mut self, other: Receipts) {
        self.by_dot.extend(other.by_dot);
        self.evicted_until = self.evicted_until.max(other.evicted_until);
        self.retries_evicted_until = self.retries_evicted_until.max(other.retries_evicted_until);
    }

    pub fn find_token(&self, token_hash: u64) -> Option<&Receipt> {
        self.by_dot.values().find(|receipt| receipt.token_hash == token_hash)
    }

    /// Whether the receipt of another attempt may be gone. For a first attempt that arrives late,
    /// all other attempts are retries.
    pub fn can_have_evicted(&self, first_attempt: u64, is_retry: bool) -> bool {
        first_attempt <= if is_retry { self.evicted_until } else { self.retries_evicted_until }
    }

    /// The dots of each mutation that has several. The first one counts: a retry, because its
    /// replica has stayed in service and may have folded it already.
    pub fn list_twins(&self) -> Vec<Vec<Dot>> {
        let mut all: Vec<_> = self.by_dot.iter().collect();
        // Actors only break ties, because a restore renames them.
        all.sort_by_key(|(dot, receipt)| {
            (receipt.token_hash, !receipt.is_retry, Reverse(receipt.hlc), dot.counter)
        });
        let groups = all.chunk_by(|(_, a), (_, b)| a.token_hash == b.token_hash);
        let twins = groups.filter(|group| group.len() > 1);
        twins.map(|group| group.iter().map(|(dot, _)| **dot).collect()).collect()
    }

    /// Evicts the receipts beyond the limits, and those whose twins all replicas would have by the
    /// stable point (microseconds since the Unix epoch).
    pub fn evict_oldest(&mut self, stable_point: u64) {
        let mut all: Vec<_> = self.by_dot.iter().map(|(dot, receipt)| (*dot, *receipt)).collect();
        all.sort_by_key(|(_, receipt)| Reverse(receipt.hlc));
        let mut ranks = BTreeMap::new();
        let mut retained = 0;
        for (dot, receipt) in all {
            let rank = ranks.entry((!receipt.is_retry).then_some(dot.actor)).or_insert(0);
            *rank += 1;
            let is_stable = receipt.hlc.micros().saturating_add(TOKEN_AGE_MICROS) < stable_point;
            if *rank <= MAX_RECEIPTS && retained < MAX_TOTAL_RECEIPTS && !is_stable {
                retained += 1;
                continue;
            }
            self.by_dot.remove(&dot);
            self.evicted_until = self.evicted_until.max(receipt.first_attempt);
            if receipt.is_retry {
                self.retries_evicted_until = self.retries_evicted_until.max(receipt.first_attempt);
            }
        }
    }
}

/// All dots of the mutations of which `seen` covers at least one dot.
pub(super) fn collect_seen_twins(twins: &[Vec<Dot>], seen: &VersionVector) -> BTreeSet<Dot> {
    let groups = twins.iter().filter(|dots| dots.iter().any(|dot| seen.contains(*dot)));
    groups.flatten().copied().collect()
}

/// Equal for the twins of a write.
pub(super) fn hash_write(token: Option<&Token>, dot: Dot) -> u64 {
    match token {
        Some(token) => xxh3_64(token),
        None => xxh3_64_with_seed(&dot.counter.to_le_bytes(), dot.actor.0),
    }
}
