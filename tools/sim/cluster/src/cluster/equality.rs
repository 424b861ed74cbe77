//! Checks that anti-entropy alone makes all replicas equal, before any read repairs them, and that
//! the sums by which it compares them equal sums built from scratch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_ring::leaves::{LEAVES, LeafSums, compute_contribution, leaf_of};
use coronet_ring::{Dot, Expiry, KeyspaceId, ObjectRef, Subpartition, key_hash};

use super::check::{HealedCluster, SERVE_TIMEOUT};
use super::requests::{self, RESPONSE_TIMEOUT, with_timeout};
use super::world::PARTITIONS;

/// A briefly suspected replica is not compared until the next round.
const MAX_REPAIR_ROUNDS: usize = 5;

/// Leaf sums by keyspace, subpartition and position of the replica in the preference list.
type Sums = BTreeMap<(KeyspaceId, Subpartition, usize), Box<LeafSums>>;

/// `now`: milliseconds since the Unix epoch.
fn list_live_values(copy: Option<&[u8]>, now: u64) -> Vec<(Dot, Expiry)> {
    let object = copy.and_then(|bytes| ObjectRef::decode(bytes).ok()).unwrap_or_default();
    let live = object.values().filter(|value| !value.expiry.has_passed(now));
    live.map(|value| (value.dot, value.expiry)).collect()
}

impl HealedCluster<'_> {
    pub(super) async fn check_anti_entropy(&self) -> Vec<String> {
        let mut differences = Vec::new();
        for _ in 0..MAX_REPAIR_ROUNDS {
            if self.run_repair_round().await.is_none() {
                return vec![format!(
                    "equality: a round of anti-entropy exceeds {SERVE_TIMEOUT:?}"
                )];
            }
            differences = self.find_differences().await;
            if differences.is_empty() {
                break;
            }
        }
        if !differences.is_empty() {
            return differences;
        }
        let before = self.sum_counters("cluster.repair_keys_repaired").await;
        let is_done = self.run_repair_round().await.is_some();
        if !is_done || self.sum_counters("cluster.repair_keys_repaired").await != before {
            return vec!["equality: another round repairs equal replicas".to_owned()];
        }
        Vec::new()
    }

    /// Sums need a correction only after damaged blocks were dropped.
    pub(super) async fn check_corrections(&self) -> Option<String> {
        let corrections = self.sum_counters("node.sums_corrected").await;
        (corrections > 0).then(|| "equality: a node had to correct its sums".to_owned())
    }

    /// Runs a round on each node. Returns `None` after [`SERVE_TIMEOUT`].
    async fn run_repair_round(&self) -> Option<()> {
        let end = self.env.now().after(SERVE_TIMEOUT);
        for member in &self.members {
            let round = loop {
                match requests::start_repair(self.env, &member.client).await {
                    Some(round) => break round,
                    None if self.env.now() >= end => return None,
                    None => self.env.sleep(Duration::from_millis(100)).await,
                }
            };
            loop {
                let stats = requests::fetch_stats(self.env, &member.client).await;
                let ended = stats.and_then(|stats| stats.get("cluster.repair_round"));
                if ended.is_some_and(|ended| ended >= round) {
                    break;
                }
                if self.env.now() >= end {
                    return None;
                }
                self.env.sleep(Duration::from_millis(100)).await;
            }
        }
        Some(())
    }

    async fn sum_counters(&self, name: &str) -> u64 {
        let mut sum = 0;
        for member in &self.members {
            let stats = requests::fetch_stats(self.env, &member.client).await;
            sum += stats.and_then(|stats| stats.get(name)).unwrap_or(0);
        }
        sum
    }

    /// Compares the replicas of each key, and the sums of each replica with its copies.
    async fn find_differences(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut expected = Sums::new();
        let mut keyspaces = BTreeSet::from([KeyspaceId::DEFAULT]);
        let other_keys = self.history.borrow().other_keys.clone();
        for key in self.keys.iter().chain(&other_keys).chain(&self.other_keys) {
            let rules = self.history.borrow().rules(key);
            if rules.is_fifo {
                continue; // each replica drops old data on its own
            }
            keyspaces.insert(rules.keyspace);
            let hash = key_hash(key);
            let subpartition = self.placement_table.locate_key(key);
            let mut values = BTreeSet::new();
            let copies = self.read_copies(key).await;
            let now = self.env.wall_micros() / 1000;
            for (at, copy) in copies.iter().enumerate() {
                let value = compute_contribution(hash, copy.as_deref());
                values.insert((value, list_live_values(copy.as_deref(), now)));
                let sums = expected.entry((rules.keyspace, subpartition, at));
                let sum =
                    &mut sums.or_insert_with(|| Box::new([0; LEAVES]))[usize::from(leaf_of(hash))];
                *sum = sum.wrapping_add(value);
            }
            if values.len() > 1 {
                let key = String::from_utf8_lossy(key);
                found.push(format!("equality: the replicas of {key} differ after anti-entropy"));
            }
        }
        for keyspace in keyspaces {
            for subpartition in self.placement_table.subpartitions() {
                found.extend(self.compare_sums(keyspace, subpartition, &expected).await);
            }
        }
        found
    }

    async fn compare_sums(
        &self,
        keyspace: KeyspaceId,
        subpartition: Subpartition,
        expected: &Sums,
    ) -> Option<String> {
        let n = self.history.borrow().replicas;
        for (at, node) in
            self.placement_table.preference_list(subpartition, n).into_iter().enumerate()
        {
            let member = self.members.iter().find(|member| member.id == node)?;
            let sums = member.network.fetch_leaf_sums(PARTITIONS, keyspace, subpartition.partition);
            let mut sums = with_timeout(self.env, RESPONSE_TIMEOUT, sums).await.flatten();
            sums.iter_mut().for_each(|sums| subpartition.leaves().retain(sums));
            let expected = expected.get(&(keyspace, subpartition, at));
            let expected = expected.map_or([0; LEAVES], |sums| **sums);
            if sums.as_deref() != Some(&expected) {
                return Some(format!(
                    "equality: the sums of {subpartition} on node {node} do not match its copies"
                ));
            }
        }
        None
    }
}
