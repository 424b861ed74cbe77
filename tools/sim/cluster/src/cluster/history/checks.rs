//! Checks of responses and of the final state against the history.

use std::collections::{BTreeMap, BTreeSet};

use coronet_ring::causality::update::MAX_WRITE_SIBLINGS;
use coronet_ring::{NodeId, ObjectRef};
use coronet_sim::Rng;

use super::super::cart;
use super::{History, KeyStyle, Outcome, ReadResult, StalenessSample, Write, WriteId};
use crate::checkers::pbs::{self, ReadAfterWrite};
use crate::checkers::session::{KnownWrite, Session};
use crate::checkers::staleness::{Setting, Staleness};
use crate::checkers::{Kind, Op, linear, regular};

/// Bound on the states that the linearizability check visits.
const MAX_STATES: usize = 200_000;

impl History {
    pub fn check_read(&mut self, key: &[u8], result: &ReadResult) {
        self.reads += 1;
        let rules = self.rules(key);
        if rules.style == KeyStyle::Register {
            self.record_register_read(key, result);
        }
        if rules.is_fifo || (rules.style == KeyStyle::Register && self.is_last_write_wins(key)) {
            return;
        }
        let found = if rules.style == KeyStyle::LastWriteWins {
            self.find_undone_writes(key, &result.ids, |write| self.is_owed_to_read(write, result))
        } else {
            let mut found = self.find_false_siblings(key, &result.ids);
            found.extend(self.find_lost_or_resurrected(key, &result.ids, |write| {
                self.is_owed_to_read(write, result)
            }));
            found
        };
        if rules.style != KeyStyle::LastWriteWins && !rules.can_lose_values() {
            self.sample_staleness(key, result);
        }
        for what in found {
            let responses = result.responses;
            self.report_violation(key, &format!("{what} (read of {responses}: {:?})", result.ids));
        }
    }

    /// Whether the write was durable before the read began, and their strict quorums overlap.
    fn is_owed_to_read(&self, write: &Write, result: &ReadResult) -> bool {
        let Outcome::Acknowledged(ack) = write.outcome else { return false };
        self.count_witnesses(write, &ack).saturating_add(result.responses) > self.replicas
            && ack.at < result.since
            && !ack.is_sloppy
            && !result.is_sloppy
            && ack.is_durable
            && !self.is_possibly_expired(write, result.until)
    }

    fn has_process_ended_during(&self, op: &Op) -> bool {
        let span = op.call..=op.ret.unwrap_or(u64::MAX);
        self.process_ends.iter().any(|end| span.contains(&end.0))
    }

    fn record_register_read(&mut self, key: &[u8], result: &ReadResult) {
        let reads = self.register_reads.entry(key.to_vec()).or_default();
        let read =
            |value| Op { call: result.since.0, ret: Some(result.until.0), kind: Kind::Read(value) };
        if result.ids.is_empty() {
            reads.push(read(0));
        }
        reads.extend(result.ids.iter().map(|id| read(*id)));
    }

    pub fn check_register(&mut self, key: &[u8]) {
        if !self.disk_losses.is_empty() {
            return; // a replaced disk may leave fewer than W copies: no guarantee
        }
        let mut ops = self.register_reads.get(key).cloned().unwrap_or_default();
        for (id, write) in self.writes_of(key) {
            let ret = match write.outcome {
                Outcome::Acknowledged(ack) => Some(ack.at.0),
                Outcome::Unknown => None,
                Outcome::NotApplied => continue,
            };
            ops.push(Op { call: write.start_time.0, ret, kind: Kind::Write(*id) });
        }
        for (at, value) in regular::find_irregular_reads(&ops) {
            let what = format!("irregular: read {:?} returns {value}", ops[at]);
            self.report_violation(key, &what);
        }
        let ops = self.select_linearizable_ops(ops);
        if let linear::Verdict::Violation(unplaced) = linear::check_register(&ops, MAX_STATES) {
            let unplaced: Vec<_> = unplaced.iter().take(4).map(|at| ops[*at]).collect();
            self.report_violation(key, &format!("not linearizable: cannot order {unplaced:?}"));
        }
    }

    fn select_linearizable_ops(&self, ops: Vec<Op>) -> Vec<Op> {
        match self.replicas {
            // A partition that moves has two replicas, on which simultaneous writes can both stay.
            1 if !self.has_any_process_ended() => {
                let moves_at = self.first_topology_change.map(|at| at.0);
                let is_late = |op: &Op| moves_at.is_some() && op.ret > moves_at;
                ops.into_iter()
                    .filter(|op| matches!(op.kind, Kind::Write(_)) || !is_late(op))
                    .collect()
            }
            0 | 1 => Vec::new(),
            _ if self.has_monotonic_reads => self.remove_unsafe_reads(retain_newest_values(ops)),
            _ => Vec::new(),
        }
    }

    /// Leaves out reads of values that a crash may have lost: before a write is acknowledged, a
    /// process may return its value, crash and forget it.
    fn remove_unsafe_reads(&self, mut ops: Vec<Op>) -> Vec<Op> {
        let unsafe_until: BTreeMap<u64, u64> = ops
            .iter()
            .filter(|op| self.has_process_ended_during(op))
            .filter_map(|op| match op.kind {
                Kind::Write(value) => Some((value, op.ret.unwrap_or(u64::MAX))),
                Kind::Read(_) => None,
            })
            .collect();
        ops.retain(|op| match op.kind {
            Kind::Read(value) => unsafe_until.get(&value).is_none_or(|safe| op.call > *safe),
            Kind::Write(_) => true,
        });
        ops
    }

    /// Checks the session guarantees of a read, then adds its result to the session.
    pub fn check_session(&mut self, session: &mut Session, key: &[u8], result: &ReadResult) {
        if self.has_any_process_ended()
            || !self.corrupt_disks.is_empty()
            || self.is_last_write_wins(key)
        {
            return session.clear();
        }
        if result.is_sloppy || self.rules(key).can_lose_values() {
            return;
        }
        let missed = session.find_missed_writes(key, result.responses, self.replicas, |id| {
            result.ids.contains(&id) || self.is_possibly_superseded(id)
        });
        for id in missed {
            self.report_violation(
                key,
                &format!("session: its client knew {id} (read: {result:?})"),
            );
        }
        result.ids.iter().for_each(|id| {
            session.record_write(key, KnownWrite { id: *id, copies: result.copies })
        });
    }

    /// Checks that the final siblings of a cart contain each acknowledged item.
    pub fn check_cart(&mut self, key: &[u8], siblings: &[Vec<u8>]) {
        let stored = self.writes_of(key).filter(|(_, write)| self.is_stored(write));
        let sure: Vec<WriteId> = stored.map(|(id, _)| *id).collect();
        let missing = cart::find_missing_items(&sure, siblings);
        if !missing.is_empty() {
            self.report_violation(key, &format!("items are missing from the cart: {missing:?}"));
        }
    }

    /// Where R + W <= N, records whether the read missed the last acknowledged write before it.
    fn sample_staleness(&mut self, key: &[u8], result: &ReadResult) {
        let is_comparable = !result.is_sloppy && !result.is_hedged;
        let Some((delay, late)) = self.staleness_conditions.filter(|_| is_comparable) else {
            return;
        };
        let acknowledged = |(id, write): (&WriteId, &Write)| match write.outcome {
            Outcome::Acknowledged(ack) if ack.at < result.since => Some((ack.at, ack, *id)),
            _ => None,
        };
        let last = self.writes_of(key).filter_map(acknowledged).max_by_key(|(at, ..)| *at);
        let Some((at, ack, id)) =
            last.filter(|(_, ack, id)| !ack.is_sloppy && !self.is_delete(*id))
        else {
            return;
        };
        let later = result.since.0.saturating_sub(at.0) / 1_000;
        let n = self.replicas;
        let r = result.responses;
        let w = ack.acks;
        if let Some(class) = Staleness::classify_delay(later).filter(|_| r + w <= n) {
            if self.is_possibly_replaced(id) {
                return; // the model expects that nothing but a covering write hides it
            }
            let is_stale = !result.ids.contains(&id) && !self.is_possibly_superseded(id);
            let access = ReadAfterWrite {
                written_by: ack.by,
                read_by: result.by,
                w,
                r,
                is_durable: ack.is_durable,
                later,
            };
            self.staleness_samples.push(StalenessSample {
                key: key.to_vec(),
                setting: Setting { n, r, w, delay, late, class },
                access,
                is_stale,
            });
        }
    }

    /// Compares the recorded reads with their expected staleness. `preference_list` returns the
    /// preference list of a key, `delays` are measured delays of messages between nodes,
    /// microseconds.
    pub fn evaluate_staleness(
        &mut self,
        preference_list: impl Fn(&[u8]) -> Vec<NodeId>,
        delays: &[u64],
    ) {
        let mut rng = Rng::new(1);
        for sample in std::mem::take(&mut self.staleness_samples) {
            let expected = pbs::estimate_staleness(
                &sample.access,
                &preference_list(&sample.key),
                delays,
                &mut rng,
            );
            self.staleness.add(sample.setting, sample.is_stale, expected);
        }
    }

    /// Checks the final value of a key.
    pub fn check_final(&mut self, key: &[u8], ids: &BTreeSet<WriteId>) {
        let rules = self.rules(key);
        let found = if rules.can_lose_values() {
            let must_be_absent = rules.time_to_live.is_some() && self.has_exact_time();
            let is_visible = must_be_absent && !ids.is_empty();
            let what = || "expired: the time to live of all values has passed".to_owned();
            is_visible.then(what).into_iter().collect()
        } else if self.is_last_write_wins(key) {
            let mut found = self.find_lost_last_write(key, ids);
            found.extend(self.find_undone_writes(key, ids, |write| self.is_stored(write)));
            found
        } else {
            let mut found = self.find_false_siblings(key, ids);
            found.extend(self.find_lost_or_resurrected(key, ids, |write| self.is_stored(write)));
            found
        };
        for what in found {
            self.report_violation(key, &format!("final read: {what} (returned: {ids:?})"));
        }
    }

    /// Whether a replica must still have an acknowledged write at the end of the run.
    fn is_stored(&self, write: &Write) -> bool {
        match write.outcome {
            Outcome::Acknowledged(ack) => {
                self.count_copies_left(write, &ack) > 0
                    && (ack.is_durable || !self.has_any_process_ended())
            }
            Outcome::Unknown | Outcome::NotApplied => false,
        }
    }

    /// Siblings of which one covers another.
    fn find_false_siblings(&self, key: &[u8], ids: &BTreeSet<WriteId>) -> Vec<String> {
        let mut found = Vec::new();
        for id in ids {
            let Some(write) = self.writes.get(id).filter(|write| write.key == key) else {
                continue;
            };
            for old in ids.iter().filter(|old| write.seen.contains(old)) {
                if self.must_supersede(write, *old) {
                    found.push(format!("false sibling: {old} is covered by its sibling {id}"));
                }
            }
        }
        found
    }

    /// Lost writes, and values that a later write had removed. `must_be_visible` selects the
    /// acknowledged writes whose effect must be visible.
    fn find_lost_or_resurrected(
        &self,
        key: &[u8],
        ids: &BTreeSet<WriteId>,
        must_be_visible: impl Fn(&Write) -> bool,
    ) -> Vec<String> {
        let mut found = Vec::new();
        for (id, write) in self.writes_of(key) {
            let is_present = write.is_delete || ids.contains(id);
            if !is_present && must_be_visible(write) && !self.is_possibly_superseded(*id) {
                found.push(format!(
                    "lost: acknowledged write {id} is missing and no later write covers it"
                ));
            }
        }
        for old in ids {
            let is_owed = |write| must_be_visible(write) && self.must_supersede(write, *old);
            for (id, write) in self.find_covering_writes(*old).filter(|(_, write)| is_owed(*write))
            {
                let verb = if write.is_delete { "deleted" } else { "replaced" };
                found.push(format!("resurrected: {old} was {verb} by acknowledged {id}"));
            }
        }
        found
    }

    /// Checks that a key whose last write wins still has a value.
    fn find_lost_last_write(&self, key: &[u8], ids: &BTreeSet<WriteId>) -> Vec<String> {
        let writes = || self.writes_of(key).map(|(_, write)| write);
        let deleted = writes().any(|write| write.is_delete && write.is_possibly_applied());
        let lost = ids.is_empty() && writes().any(|write| self.is_stored(write)) && !deleted;
        lost.then(|| "lost: no acknowledged value remains".to_owned()).into_iter().collect()
    }

    /// Checks that a dot identifies the same write in every copy ever seen.
    pub fn check_dots(&mut self, key: &[u8], copy: &[u8]) {
        let Ok(object) = ObjectRef::decode(copy) else {
            return self
                .report_violation(key, "invalid object: the copy of a replica does not decode");
        };
        // Each replica enforces the bound alone; a merge may have the sum.
        let max = MAX_WRITE_SIBLINGS * self.max_replicas();
        let count = object.siblings().count();
        if count > max {
            self.report_violation(
                key,
                &format!("sibling explosion: {count} siblings, limit {max}"),
            );
        }
        // A process takes a new actor when it starts, when its disk lost data, and when it deletes
        // leftovers: before and after a change of the topology, and as a fallback once per cycle.
        let fallbacks = self.hosts.saturating_sub(self.min_replicas().into());
        // A deletion without a context is a round. Two cores of a process decide those of a key, each
        // with an actor of its own: its data core and one control core.
        let has_round = self.writes_of(key).any(|(_, it)| it.is_delete && it.replaces);
        let proposers = usize::from(has_round) * 2 * (self.hosts + self.process_ends.len());
        let max_actors = self.hosts * (1 + 2 * self.topology_changes)
            + fallbacks * self.cycles
            + self.process_ends.len()
            + proposers;
        let actors = object.context().vector().entries().len();
        if actors > max_actors && self.has_stable_disks {
            let what = format!("vector: {actors} actors, but only {max_actors} processes ran");
            self.report_violation(key, &what);
        }
        for sibling in object.siblings() {
            let content = (coronet_ring::key_hash(sibling.value), sibling.hlc.0, sibling.tombstone);
            let dot = (key.to_vec(), sibling.dot);
            let before = *self.dots.entry(dot).or_insert(content);
            if before != content {
                let what = format!("dot {:?} identifies two writes", sibling.dot);
                self.report_violation(key, &what);
            }
        }
    }
}

/// Retains only the newest value of each read. The only writer of a register writes sequentially,
/// and a write whose outcome it never learned may remain as a sibling of its successor.
fn retain_newest_values(ops: Vec<Op>) -> Vec<Op> {
    let mut newest: BTreeMap<(u64, Option<u64>), u64> = BTreeMap::new();
    let mut kept = Vec::new();
    for op in ops {
        match op.kind {
            Kind::Read(value) => {
                let found = newest.entry((op.call, op.ret)).or_default();
                *found = value.max(*found);
            }
            Kind::Write(_) => kept.push(op),
        }
    }
    let reads = newest.into_iter();
    kept.extend(reads.map(|((call, ret), value)| Op { call, ret, kind: Kind::Read(value) }));
    kept
}
