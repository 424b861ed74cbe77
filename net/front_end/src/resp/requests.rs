//! Builds the requests of Redis commands.

use std::ops::RangeInclusive;

use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::data_types::Selection;
use coronet_ring::{Expiry, KeyspaceId};
use coronet_wire::codec::{DeleteBody, PutBody, Request, SelectiveGet};
use coronet_wire::{Op, Quorum, RequestFlags, RequestHeader};

use super::MAX_COMMAND_REQUESTS;
use super::command::Timeout;
use crate::RequestQueue;
use crate::TokenSource;

/// Appends requests to those for the node.
#[derive(Debug)]
pub(super) struct Requests<'a> {
    pub(super) to_node: &'a mut RequestQueue,
    pub(super) tokens: &'a mut TokenSource,
    /// Microseconds since the Unix epoch.
    pub(super) now: u64,
    pub(super) is_explained: bool,
    pub(super) keyspace: KeyspaceId,
}

impl Requests<'_> {
    fn build_header(&self, op: Op, id: u64) -> RequestHeader {
        let flags = if self.is_explained { RequestFlags::EXPLAIN } else { RequestFlags::NONE };
        RequestHeader { flags, keyspace: self.keyspace, ..RequestHeader::new(op, id) }
    }

    pub(super) fn send_request(&mut self, id: u64, request: &Request<'_>) {
        self.to_node.push(&self.build_header(request.op(), id), None, request);
    }

    /// Reads the siblings that the keyspace's policy makes visible.
    pub(super) fn send_get(&mut self, id: u64, key: &[u8], r: Quorum) {
        let request = Request::Get { key };
        let header = RequestHeader { r, ..self.build_header(request.op(), id) };
        self.to_node.push(&header, None, &request);
    }

    /// Reads at least the selection of each key, with the id of its position, except for the empty key.
    pub(super) fn send_gets(&mut self, first_id: u64, keys: &[&[u8]], selection: &[u8]) {
        for (id, key) in (first_id..).zip(keys).filter(|(_, key)| !key.is_empty()) {
            self.send_selective_get(id, key, selection);
        }
    }

    /// Reads at least the outline of a value, with these bytes.
    pub(super) fn send_outline_get(&mut self, id: u64, key: &[u8], range: RangeInclusive<i64>) {
        self.send_selective_get(id, key, &Selection::encode_outline(range));
    }

    /// Drops the requests that the node has not taken yet of the command with the request `id`.
    /// Returns their number.
    #[cold]
    pub(super) fn withdraw_requests(&mut self, id: u64) -> usize {
        let before = self.to_node.len();
        self.to_node.retain(|it| it.request_id / MAX_COMMAND_REQUESTS != id / MAX_COMMAND_REQUESTS);
        before - self.to_node.len()
    }

    /// Reads at least the selection; if that is empty, the whole value.
    pub(super) fn send_selective_get(&mut self, id: u64, key: &[u8], selection: &[u8]) {
        let mut header = self.build_header(Op::Get, id);
        let is_selective = SelectiveGet { key, selection }.has_valid_size();
        header.flags.set(RequestFlags::SELECTION, is_selective);
        let selection = if is_selective { selection } else { &[] };
        self.to_node.push_with_selection(&header, None, (&Request::Get { key }, selection));
    }

    /// Reads a key, and waits until enough replicas have the result.
    pub(super) fn send_monotonic_get(&mut self, id: u64, key: &[u8]) {
        let mut header = self.build_header(Op::Get, id);
        header.consistency.monotonic = true;
        self.to_node.push(&header, None, &Request::Get { key });
    }

    pub(super) fn send_linearizable_get(&mut self, id: u64, key: &[u8]) {
        let mut header = self.build_header(Op::Get, id);
        header.flags.set(RequestFlags::LINEARIZABLE, true);
        self.to_node.push(&header, None, &Request::Get { key });
    }

    /// The value is an encoded conditional write. With the default as `w`, a majority is enough.
    pub(super) fn send_conditional(
        &mut self,
        id: u64,
        put: PutBody<'_>,
        expiry: Option<Timeout>,
        w: Quorum,
    ) {
        let mut header = RequestHeader { w, ..self.build_header(Op::Put, id) };
        header.flags.set(RequestFlags::LINEARIZABLE, true);
        self.set_expiry(&mut header, expiry);
        header.first_attempt = Some(self.now);
        let request = Request::Put(put);
        self.to_node.push(&header, Some(&self.tokens.next()), &request);
    }

    pub(super) fn send_delete_if(&mut self, id: u64, key: &[u8], when: Condition<'_>, w: Quorum) {
        let value = &ConditionalWrite::new(when, Action::Delete).encode();
        self.send_conditional(id, PutBody { key, context: &[], value }, None, w);
    }

    /// Deletes all values, whatever `write.blind` says.
    pub(super) fn send_delete(&mut self, id: u64, key: &[u8]) {
        let options = WriteOptions { replace: true, ..WriteOptions::default() };
        self.send_write(id, &Request::Delete(DeleteBody { key, context: &[] }), options);
    }

    pub(super) fn send_put(&mut self, id: u64, put: PutBody<'_>, options: WriteOptions) {
        self.send_write(id, &Request::Put(put), options);
    }

    pub(super) fn send_mutation(&mut self, id: u64, body: PutBody<'_>, options: WriteOptions) {
        self.send_write(id, &Request::Mutate(body), options);
    }

    fn send_write(&mut self, id: u64, request: &Request<'_>, options: WriteOptions) {
        let mut header = self.build_header(request.op(), id);
        header.w = options.w;
        header.consistency.lww = options.replace;
        self.set_expiry(&mut header, options.expiry);
        header.first_attempt = Some(self.now);
        header.flags.set(RequestFlags::TOUCH, options.is_touch);
        header.flags.set(RequestFlags::IF_UNCHANGED, options.must_reserve);
        self.to_node.push(&header, Some(&self.tokens.next()), request);
    }

    #[inline]
    fn set_expiry(&self, header: &mut RequestHeader, timeout: Option<Timeout>) {
        if let Some(Timeout { at, lifetime }) = timeout {
            header.expiry = Some(lifetime.map_or(at, Expiry));
            header.flags.set(RequestFlags::LIFETIME, lifetime.is_some());
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteOptions {
    pub(super) w: Quorum,
    /// `None` applies the keyspace's time to live.
    pub(super) expiry: Option<Timeout>,
    /// The touch first makes a reservation, if it needs one.
    pub(super) must_reserve: bool,
    /// Change only the expiry of what the context covers.
    pub(super) is_touch: bool,
    /// Also supersede the siblings outside the context.
    pub(super) replace: bool,
}
