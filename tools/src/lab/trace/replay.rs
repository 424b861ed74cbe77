//! The data and the requests with which a trace is sent again.

use std::collections::BTreeSet;

use coronet_net::codec::{TraceRecord, TracedOp};

use super::Trace;

/// Value size of the initial data if a trace has no value at all.
const DEFAULT_VALUE_BYTES: u32 = 1024;

impl Trace {
    pub fn count_seconds(&self) -> f64 {
        self.records.last().map_or(0.0, |last| last.micros as f64 / 1e6)
    }

    /// The median of the lifetimes that requests have set.
    pub fn find_usual_lifetime(&self) -> Option<u64> {
        let lifetimes = self.records.iter().map(|record| record.lifetime_millis);
        let mut lifetimes: Vec<u64> = lifetimes.filter(|millis| *millis > 0).collect();
        lifetimes.sort_unstable();
        lifetimes.get(lifetimes.len() / 2).copied()
    }

    /// Keeps only the first requests, and their keys.
    pub fn truncate(&mut self, requests: Option<usize>) {
        self.records.truncate(requests.unwrap_or(usize::MAX));
        let keys = self.count_keys();
        self.stored.retain(|write| write.key_id < keys);
    }

    fn count_keys(&self) -> u64 {
        self.records.iter().map(|record| record.key_id + 1).max().unwrap_or(0)
    }

    /// What the keys had before their first request. Where that is unknown, a key gets its last
    /// value, or else the sizes of the trace's values in turn; a counter or a map starts empty.
    pub fn generate_initial_data(&self) -> Vec<TraceRecord> {
        let values = self.records.iter().chain(&self.stored).filter(|record| record.op.has_value());
        let sizes: Vec<u32> = values.map(|put| put.size).collect();
        let mut sizes = sizes.iter().copied().cycle();
        let mut guesses = vec![None; self.count_keys() as usize];
        let mut known: BTreeSet<u64> = self.stored.iter().map(|write| write.key_id).collect();
        for record in self.records.iter().filter(|record| record.op != TracedOp::List) {
            let guess = &mut guesses[record.key_id as usize];
            if matches!(record.op, TracedOp::Increment | TracedOp::SetField | TracedOp::RemoveField)
            {
                known.insert(record.key_id);
            } else if record.op.has_value() {
                *guess = Some(TraceRecord { op: TracedOp::Put, ..*record });
            } else if guess.is_none() {
                let size = sizes.next().unwrap_or(DEFAULT_VALUE_BYTES);
                *guess = Some(TraceRecord { op: TracedOp::Put, size, ..*record });
            }
        }
        let guesses = guesses.into_iter().flatten().filter(|put| !known.contains(&put.key_id));
        self.stored
            .iter()
            .copied()
            .filter(|write| write.op != TracedOp::Delete)
            .chain(guesses)
            .collect()
    }

    /// Never ends. If values expire, each pass creates its own keys, as the application would.
    pub fn repeat_requests(&self) -> impl Iterator<Item = TraceRecord> {
        let keys = self.count_keys();
        let step = if self.find_usual_lifetime().is_some() { keys } else { 0 };
        let mut is_new = vec![false; keys as usize];
        for absent in self.stored.iter().filter(|write| write.op == TracedOp::Delete) {
            is_new[absent.key_id as usize] = true;
        }
        let passes = (0..u64::MAX).flat_map(|pass| self.records.iter().map(move |it| (pass, *it)));
        passes.map(move |(pass, request)| {
            let offset = if is_new[request.key_id as usize] { pass * step } else { 0 };
            TraceRecord { key_id: request.key_id + offset, ..request }
        })
    }
}
