//! TRACE: records the requests that this core receives, and what the keys that it owns had before.

mod kinds;
mod recording;

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::CachedRead;
use coronet_lsm::env::TaskClass;
use coronet_net::codec::{Request, TraceRecord, TraceRequest, TracedOp};
use coronet_net::{ErrorCode, FrameWriter, Status};
use coronet_ring::{Expiry, Hlc, Subpartition, key_hash};

use crate::node::shard::context::Context;
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{NodeEnv, PendingReply};
use kinds::Kinds;
use recording::Recording;

/// Beyond so many unfinished lookups, the value of a key stays unknown.
const MAX_LOOKUPS: usize = 1024;
/// How long after a script its key is read.
const SCRIPT_TIME: Duration = Duration::from_millis(20);
/// A key without a value is read so often, or a script that creates it slowly would count as a deletion.
const MAX_SCRIPT_READS: usize = 100;

pub(super) struct Tracer<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    recording: RefCell<Option<Box<Recording>>>,
    lookups: Cell<usize>,
}

impl<E: NodeEnv> Tracer<E> {
    pub(super) fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        let (context, store) = (Rc::clone(context), Rc::clone(store));
        Tracer { context, store, recording: RefCell::default(), lookups: Cell::new(0) }
    }

    #[inline]
    pub(super) fn observe_request(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &PendingReply,
    ) {
        if self.recording.borrow().is_some() {
            self.record_request(request, keyspace, reply.is_forwarded);
        }
    }

    fn find_recording(&self, keyspace: &OpenKeyspace<E>) -> Option<RefMut<'_, Recording>> {
        let mut slot = self.recording.borrow_mut();
        slot.take_if(|recording| recording.is_abandoned(self.context.env().now()));
        RefMut::filter_map(slot, |slot| slot.as_deref_mut().filter(|it| it.keyspace == keyspace.id))
            .ok()
    }

    /// A forwarded request was recorded by the core that received it, unless it is a script.
    #[cold]
    fn record_request(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        is_forwarded: bool,
    ) {
        let Some(seed) = self.find_recording(keyspace).map(|it| it.session) else { return };
        let record = |key: &[u8], kinds: &[TraceRecord]| {
            let Some(mut recording) = self.find_recording(keyspace) else { return };
            let start = recording.start_record(key, request.now);
            let is_script = kinds.iter().any(|kind| kind.op == TracedOp::Script);
            for kind in kinds.iter().filter(|_| !is_forwarded && !is_script) {
                recording.push(&start, *kind);
            }
            let hash = key_hash(key);
            let partition = self.context.partition_map().partition_of_hash(hash);
            if self.context.partition_map().core_of(partition) != self.context.me()
                || matches!(request.body, Request::List(_))
            {
                return;
            }
            let is_new = recording.try_remember(start.key_id);
            drop(recording);
            let leaf = Subpartition::of_hash(partition, hash);
            let can_look_up = self.context.is_replica(leaf, keyspace.replication())
                && self.lookups.get() < MAX_LOOKUPS;
            let mut engine_key = Vec::new();
            write_engine_key(partition, key, &mut engine_key);
            if is_new && can_look_up {
                self.look_up(
                    keyspace,
                    engine_key.clone(),
                    TraceRecord { is_stored: true, ..start },
                );
            }
            match (is_script, can_look_up) {
                (true, true) => self.look_up(keyspace, engine_key, start),
                (true, false) => self.record_value(keyspace, &start, None),
                (false, _) => {}
            }
        };
        let get = &[TraceRecord::default()];
        match &request.body {
            Request::Get { key } => record(key, get),
            Request::MultiGet(keys) => keys.iter().for_each(|key| record(key, get)),
            Request::List(list) => {
                let size = list.page_limit.saturating_mul(list.credit.into());
                let start = if list.cursor.is_empty() { list.prefix } else { list.cursor };
                record(start, &[TraceRecord { op: TracedOp::List, size, ..get[0] }]);
            }
            Request::Put(put) | Request::Mutate(put) => {
                record(put.key, &self.describe_write(request, keyspace, seed));
            }
            Request::Delete(delete) => {
                record(delete.key, &self.describe_write(request, keyspace, seed))
            }
            _ => {}
        }
    }

    fn describe_write(
        &self,
        request: &DecodedRequest<'_>,
        keyspace: &OpenKeyspace<E>,
        seed: u64,
    ) -> Vec<TraceRecord> {
        let now = self.store.engine().wall_micros();
        let mut kinds = Kinds::new(now / 1000, seed);
        let default = Expiry::after(Hlc::from_micros(now), keyspace.settings.ttl);
        kinds.add_write(request.header, &request.body, default);
        kinds.records
    }

    /// Records the value before the request if `start` is stored, and else the one after its script.
    fn look_up(
        self: &Rc<Self>,
        keyspace: &Rc<OpenKeyspace<E>>,
        engine_key: Vec<u8>,
        start: TraceRecord,
    ) {
        let record = |stored: Option<&[u8]>| self.record_value(keyspace, &start, stored);
        let read_cached = || keyspace.tree.get_latest_cached(&engine_key, record);
        if start.is_stored
            && matches!(keyspace.tree.repeat_reads(read_cached), Ok(CachedRead::Done(())))
        {
            return;
        }
        self.lookups.update(|count| count + 1);
        let (tracer, keyspace) = (Rc::clone(self), Rc::clone(keyspace));
        self.context.env().spawn(TaskClass::Foreground, async move {
            if !start.is_stored {
                tracer.wait_for_script(&keyspace, &engine_key).await;
            }
            if let Ok(stored) = keyspace.tree.get(&engine_key).await {
                tracer.record_value(&keyspace, &start, stored.as_deref());
            }
            tracer.lookups.update(|count| count - 1);
        });
    }

    async fn wait_for_script(&self, keyspace: &OpenKeyspace<E>, engine_key: &[u8]) {
        for _ in 0..MAX_SCRIPT_READS {
            self.context.env().sleep(SCRIPT_TIME).await;
            let has_room = self.lookups.get() < MAX_LOOKUPS / 2;
            if !has_room || !matches!(keyspace.tree.get(engine_key).await, Ok(None)) {
                return;
            }
        }
    }

    fn record_value(&self, keyspace: &OpenKeyspace<E>, start: &TraceRecord, stored: Option<&[u8]>) {
        let Some(mut recording) = self.find_recording(keyspace) else { return };
        let mut kinds = Kinds::new(self.store.engine().wall_micros() / 1000, recording.session);
        kinds.add_stored(stored, keyspace.conflicts);
        if start.is_stored {
            kinds.records.into_iter().for_each(|kind| recording.push(start, kind));
        } else if let Some(first) = kinds.records.first() {
            let bytes =
                |kind: &TraceRecord| if kind.op == TracedOp::Increment { 8 } else { kind.size };
            let size = kinds.records.iter().map(bytes).fold(0, u32::saturating_add);
            recording
                .push(start, TraceRecord { op: TracedOp::Script, size, field_id: 0, ..*first });
        }
    }

    pub(super) fn handle_request(
        &self,
        request: &DecodedRequest<'_>,
        trace: TraceRequest,
        reply: &PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        let slot = &mut self.recording.borrow_mut();
        let batch = recording::execute_action(slot, trace, request.header.keyspace, request.now);
        let batch = batch.map_err(|text| RequestError::new(ErrorCode::InvalidArgument, text))?;
        let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
        batch.write(frame.body());
        frame.finish();
        Ok(ReplyState::Written)
    }
}
