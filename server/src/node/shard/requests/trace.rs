//! TRACE: a bounded buffer of the requests that this core receives, which a client drains.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::codec::{Request, TraceAction, TraceBatch, TraceRecord, TraceRequest, TracedOp};
use coronet_net::{ErrorCode, FrameWriter, Status};
use coronet_ring::KeyspaceId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::node::PendingReply;
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};

/// Limits the buffer to 2 MiB; requests that do not fit are only counted.
const MAX_BUFFERED_RECORDS: usize = 1 << 16;
/// 2,500 records fit 64 KiB, the lowest reply limit that a node can have.
const MAX_REPLY_RECORDS: usize = 2_500;
/// A recording ends if its client does not read it for 10 s.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Tracer(RefCell<Option<Box<Recording>>>);

struct Recording {
    session: u64,
    keyspace: KeyspaceId,
    started_at: Nanos,
    read_at: Nanos,
    records: VecDeque<TraceRecord>,
    dropped: u64,
}

impl Tracer {
    /// A forwarded request was recorded by the core that received it.
    #[inline]
    pub(super) fn observe_request(&self, request: &DecodedRequest<'_>, reply: &PendingReply) {
        if self.0.borrow().is_some() && !reply.is_forwarded {
            self.record_request(&request.body, request.header.keyspace, request.now);
        }
    }

    #[cold]
    fn record_request(&self, request: &Request<'_>, keyspace: KeyspaceId, now: Nanos) {
        let mut slot = self.0.borrow_mut();
        slot.take_if(|recording| recording.is_abandoned(now));
        let Some(recording) = slot.as_mut().filter(|recording| recording.keyspace == keyspace)
        else {
            return;
        };
        let mut push = |op, key: &[u8], size| recording.push(op, key, size, now);
        match request {
            Request::Get { key } => push(TracedOp::Get, key, 0),
            Request::MultiGet(keys) => keys.iter().for_each(|key| push(TracedOp::Get, key, 0)),
            // A frame is shorter than 4 GiB.
            Request::Put(put) | Request::Mutate(put) => {
                push(TracedOp::Put, put.key, put.value.len() as u32)
            }
            Request::Delete(delete) => push(TracedOp::Delete, delete.key, 0),
            Request::List(list) => {
                let start = if list.cursor.is_empty() { list.prefix } else { list.cursor };
                push(TracedOp::List, start, list.page_limit.saturating_mul(list.credit.into()));
            }
            _ => {}
        }
    }

    pub(super) fn handle_request(
        &self,
        request: &DecodedRequest<'_>,
        trace: TraceRequest,
        reply: &PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        let batch = self.execute_action(trace, request.header.keyspace, request.now);
        let batch = batch.map_err(|text| RequestError::new(ErrorCode::InvalidArgument, text))?;
        let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
        batch.write(frame.body());
        frame.finish();
        Ok(ReplyState::Written)
    }

    fn execute_action(
        &self,
        trace: TraceRequest,
        keyspace: KeyspaceId,
        now: Nanos,
    ) -> Result<TraceBatch, &'static str> {
        let mut slot = self.0.borrow_mut();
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
}

impl Recording {
    fn new(session: u64, keyspace: KeyspaceId, now: Nanos) -> Self {
        let records = VecDeque::new();
        Recording { session, keyspace, started_at: now, read_at: now, records, dropped: 0 }
    }

    fn is_abandoned(&self, now: Nanos) -> bool {
        now.since(self.read_at) > READ_TIMEOUT
    }

    fn push(&mut self, op: TracedOp, key: &[u8], size: u32, now: Nanos) {
        if self.records.len() >= MAX_BUFFERED_RECORDS {
            self.dropped += 1;
            return;
        }
        self.records.push_back(TraceRecord {
            micros: now.since(self.started_at).as_micros() as u64,
            key_id: xxh3_64_with_seed(key, self.session),
            key_bytes: key.len() as u32,
            size,
            op,
        });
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

    const GET: Request<'static> = Request::Get { key: b"key" };
    const KEYSPACE: KeyspaceId = KeyspaceId(7);

    fn send_action(tracer: &Tracer, action: TraceAction, session: u64) -> Option<TraceBatch> {
        tracer.execute_action(TraceRequest { action, session }, KEYSPACE, Nanos(0)).ok()
    }

    #[test]
    fn requests_beyond_the_buffer_are_counted_and_other_keyspaces_ignored() {
        let tracer = Tracer::default();
        send_action(&tracer, TraceAction::Start, 1).unwrap();
        tracer.record_request(&GET, KeyspaceId::DEFAULT, Nanos(0));
        (0..MAX_BUFFERED_RECORDS + 3).for_each(|_| tracer.record_request(&GET, KEYSPACE, Nanos(0)));
        let first = send_action(&tracer, TraceAction::Read, 1).unwrap();
        assert_eq!((first.records.len(), first.dropped), (MAX_REPLY_RECORDS, 3));
        let last = send_action(&tracer, TraceAction::Stop, 1).unwrap();
        assert_eq!(last.dropped as usize, MAX_BUFFERED_RECORDS - 2 * MAX_REPLY_RECORDS);
        assert!(tracer.0.borrow().is_none());
    }

    #[test]
    fn recording_excludes_others_until_it_is_abandoned() {
        let tracer = Tracer::default();
        send_action(&tracer, TraceAction::Start, 1).unwrap();
        assert_eq!(send_action(&tracer, TraceAction::Start, 2), None);
        assert_eq!(send_action(&tracer, TraceAction::Stop, 2), None);
        tracer.record_request(&GET, KEYSPACE, Nanos(1).after(READ_TIMEOUT));
        assert_eq!(send_action(&tracer, TraceAction::Read, 1), None);
        assert!(send_action(&tracer, TraceAction::Start, 2).is_some());
    }
}
