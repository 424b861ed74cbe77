//! The bounded buffer of one recording, which its client drains.

use std::collections::VecDeque;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::codec::{TraceAction, TraceBatch, TraceRecord, TraceRequest};
use coronet_ring::KeyspaceId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Limits the buffer to 2 MiB; requests that do not fit are only counted.
const MAX_BUFFERED_RECORDS: usize = 50_000;
/// 1,700 records fit 64 KiB, the lowest reply limit that a node can have.
const MAX_REPLY_RECORDS: usize = 1_700;
/// A recording ends if its client does not read it for 10 s.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A key that has lost its slot to another one is looked up again.
const KNOWN_KEY_SLOTS: usize = 1 << 16;

pub(super) struct Recording {
    pub session: u64,
    pub keyspace: KeyspaceId,
    started_at: Nanos,
    read_at: Nanos,
    records: VecDeque<TraceRecord>,
    dropped: u64,
    known_keys: Vec<u64>,
}

pub(super) fn execute_action(
    slot: &mut Option<Box<Recording>>,
    trace: TraceRequest,
    keyspace: KeyspaceId,
    now: Nanos,
) -> Result<TraceBatch, &'static str> {
    slot.take_if(|recording| recording.is_abandoned(now));
    if slot.is_none() && trace.action == TraceAction::Start {
        *slot = Some(Box::new(Recording::new(trace.session, keyspace, now)));
    }
    let Some(recording) = slot.as_mut() else {
        return Err("the recording was stopped, or not read for 10 s: start a new one");
    };
    if recording.session != trace.session {
        return Err("another client records a trace: retry 10 s after it has ended");
    }
    let mut batch = recording.take_oldest(now);
    if trace.action == TraceAction::Stop {
        batch.dropped += recording.records.len() as u64;
        *slot = None;
    }
    Ok(batch)
}

impl Recording {
    fn new(session: u64, keyspace: KeyspaceId, now: Nanos) -> Self {
        let (records, known_keys) = (VecDeque::new(), vec![0; KNOWN_KEY_SLOTS]);
        Recording {
            session,
            keyspace,
            started_at: now,
            read_at: now,
            records,
            dropped: 0,
            known_keys,
        }
    }

    pub fn is_abandoned(&self, now: Nanos) -> bool {
        now.since(self.read_at) > READ_TIMEOUT
    }

    /// A record with the time and key of a request.
    pub fn start_record(&self, key: &[u8], now: Nanos) -> TraceRecord {
        TraceRecord {
            micros: now.since(self.started_at).as_micros() as u64,
            key_id: xxh3_64_with_seed(key, self.session),
            key_bytes: key.len() as u32,
            ..TraceRecord::default()
        }
    }

    /// Returns false if the key is known already.
    pub fn try_remember(&mut self, key_id: u64) -> bool {
        std::mem::replace(&mut self.known_keys[key_id as usize % KNOWN_KEY_SLOTS], key_id) != key_id
    }

    /// Adds `kind` with the time and key of `start`.
    pub fn push(&mut self, start: &TraceRecord, kind: TraceRecord) {
        if self.records.len() >= MAX_BUFFERED_RECORDS {
            self.dropped += u64::from(!start.is_stored);
            return;
        }
        let TraceRecord { micros, key_id, key_bytes, is_stored, .. } = *start;
        self.records.push_back(TraceRecord { micros, key_id, key_bytes, is_stored, ..kind });
    }

    fn take_oldest(&mut self, now: Nanos) -> TraceBatch {
        self.read_at = now;
        let count = self.records.len().min(MAX_REPLY_RECORDS);
        let records = self.records.drain(..count).collect();
        TraceBatch { dropped: std::mem::take(&mut self.dropped), records }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_action(
        slot: &mut Option<Box<Recording>>,
        action: TraceAction,
        session: u64,
        now: Nanos,
    ) -> Option<TraceBatch> {
        execute_action(slot, TraceRequest { action, session }, KeyspaceId(7), now).ok()
    }

    #[test]
    fn requests_beyond_the_buffer_are_counted() {
        let (slot, get) = (&mut None, TraceRecord::default());
        send_action(slot, TraceAction::Start, 1, Nanos(0)).unwrap();
        (0..MAX_BUFFERED_RECORDS + 3).for_each(|_| slot.as_mut().unwrap().push(&get, get));
        let first = send_action(slot, TraceAction::Read, 1, Nanos(0)).unwrap();
        assert_eq!((first.records.len(), first.dropped), (MAX_REPLY_RECORDS, 3));
        let last = send_action(slot, TraceAction::Stop, 1, Nanos(0)).unwrap();
        assert_eq!(last.dropped as usize, MAX_BUFFERED_RECORDS - 2 * MAX_REPLY_RECORDS);
        assert!(slot.is_none());
    }

    #[test]
    fn recording_excludes_others_until_it_is_abandoned() {
        let (slot, late) = (&mut None, Nanos(1).after(READ_TIMEOUT));
        send_action(slot, TraceAction::Start, 1, Nanos(0)).unwrap();
        assert_eq!(send_action(slot, TraceAction::Start, 2, Nanos(0)), None);
        assert_eq!(send_action(slot, TraceAction::Stop, 2, Nanos(0)), None);
        assert_eq!(send_action(slot, TraceAction::Read, 1, late), None);
        assert!(send_action(slot, TraceAction::Start, 2, late).is_some());
    }
}
