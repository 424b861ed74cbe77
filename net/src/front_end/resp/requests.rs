//! Encodes the binary-protocol requests of Redis commands.

use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::{Expiry, KeyspaceId, Token};

use super::command::Timeout;
use crate::codec::{DeleteBody, PutBody, Request, SelectiveGet};
use crate::front_end::TokenSource;
use crate::{Op, Quorum, RequestFlags, RequestHeader};

/// Appends requests to the frames for the node.
#[derive(Debug)]
pub(super) struct Requests<'a> {
    pub(super) frames: &'a mut Vec<u8>,
    pub(super) tokens: &'a mut TokenSource,
    /// Microseconds since the Unix epoch.
    pub(super) now: u64,
    pub(super) is_explained: bool,
    pub(super) passes_lifetimes: bool,
    pub(super) keyspace: KeyspaceId,
}

impl Requests<'_> {
    fn build_header(&self, op: Op, id: u64) -> RequestHeader {
        let flags = if self.is_explained { RequestFlags::EXPLAIN } else { RequestFlags::NONE };
        RequestHeader { flags, keyspace: self.keyspace, ..RequestHeader::new(op, id) }
    }

    pub(super) fn send_request(&mut self, id: u64, request: &Request<'_>) {
        request.encode_without_checksum(&self.build_header(request.op(), id), None, self.frames);
    }

    /// Reads the siblings that the keyspace's policy makes visible.
    pub(super) fn send_get(&mut self, id: u64, key: &[u8], r: Quorum) {
        let request = Request::Get { key };
        let header = RequestHeader { r, ..self.build_header(request.op(), id) };
        request.encode_without_checksum(&header, None, self.frames);
    }

    /// Reads at least the selected members or fields; with an empty selection, all.
    pub(super) fn send_selective_get(&mut self, id: u64, key: &[u8], selection: &[u8]) {
        self.send_selection(&self.build_header(Op::Get, id), SelectiveGet { key, selection });
    }

    pub(super) fn send_get_before_write(&mut self, id: u64, key: &[u8], selection: &[u8]) {
        let mut header = self.build_header(Op::Get, id);
        header.flags.set(RequestFlags::BEFORE_WRITE, true);
        self.send_selection(&header, SelectiveGet { key, selection });
    }

    fn send_selection(&mut self, header: &RequestHeader, get: SelectiveGet<'_>) {
        if get.has_valid_size() {
            get.start_frame(header, self.frames).finish_without_checksum();
        } else {
            Request::Get { key: get.key }.encode_without_checksum(header, None, self.frames);
        }
    }

    /// Reads a key, and waits until enough replicas have the result.
    pub(super) fn send_monotonic_get(&mut self, id: u64, key: &[u8]) {
        let mut header = self.build_header(Op::Get, id);
        header.consistency.monotonic = true;
        Request::Get { key }.encode_without_checksum(&header, None, self.frames);
    }

    pub(super) fn send_linearizable_get(&mut self, id: u64, key: &[u8]) {
        let mut header = self.build_header(Op::Get, id);
        header.flags.set(RequestFlags::LINEARIZABLE, true);
        Request::Get { key }.encode_without_checksum(&header, None, self.frames);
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
        request.encode_without_checksum(&header, Some(&self.tokens.next()), self.frames);
    }

    pub(super) fn send_delete_if(&mut self, id: u64, key: &[u8], when: Condition<'_>, w: Quorum) {
        let value = &ConditionalWrite::new(when, Action::Delete).encode();
        self.send_conditional(id, PutBody { key, context: &[], value }, None, w);
    }

    /// Deletes what the context covers, and what the issuing replica has beyond it.
    pub(super) fn send_delete(&mut self, id: u64, body: DeleteBody<'_>) {
        let options = WriteOptions { replace: !body.context.is_empty(), ..WriteOptions::default() };
        self.send_write(id, &Request::Delete(body), options);
    }

    /// Leaves what others have written since the read that has returned the context.
    pub(super) fn send_delete_of_read(&mut self, id: u64, body: DeleteBody<'_>) {
        self.send_write(id, &Request::Delete(body), WriteOptions::default());
    }

    pub(super) fn send_put(
        &mut self,
        id: u64,
        put: PutBody<'_>,
        options: WriteOptions,
    ) -> SentWrite {
        self.send_write(id, &Request::Put(put), options)
    }

    pub(super) fn send_mutation(&mut self, id: u64, body: PutBody<'_>, options: WriteOptions) {
        self.send_write(id, &Request::Mutate(body), options);
    }

    fn send_write(&mut self, id: u64, request: &Request<'_>, options: WriteOptions) -> SentWrite {
        let sent = options
            .repeats
            .unwrap_or_else(|| SentWrite { token: self.tokens.next(), at: self.now });
        let mut header = self.build_header(request.op(), id);
        header.w = options.w;
        header.consistency.lww = options.replace;
        self.set_expiry(&mut header, options.expiry);
        header.first_attempt = Some(sent.at);
        // As after a failover, a busy key does not refuse the repetition as too old.
        header.flags.set(RequestFlags::GIVEN_TOKEN, options.repeats.is_some());
        header.flags.set(RequestFlags::TOUCH, options.is_touch);
        if options.if_unchanged {
            header.flags = header.flags | RequestFlags::IF_UNCHANGED;
        }
        request.encode_without_checksum(&header, Some(&sent.token), self.frames);
        sent
    }

    #[inline]
    fn set_expiry(&self, header: &mut RequestHeader, timeout: Option<Timeout>) {
        if let Some(Timeout { at, lifetime }) = timeout {
            let lifetime = lifetime.filter(|_| self.passes_lifetimes);
            header.expiry = Some(lifetime.map_or(at, Expiry));
            header.flags.set(RequestFlags::LIFETIME, lifetime.is_some());
        }
    }
}

/// What makes a repetition the same write.
#[derive(Debug, Clone, Copy)]
pub(super) struct SentWrite {
    token: Token,
    /// Microseconds since the Unix epoch.
    pub(super) at: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteOptions {
    pub(super) w: Quorum,
    /// `None` applies the keyspace's time to live.
    pub(super) expiry: Option<Timeout>,
    /// Refuse the write if another client has written the key since the context was read. For a
    /// touch: first make a reservation, if it needs one.
    pub(super) if_unchanged: bool,
    /// Change only the expiry of what the context covers.
    pub(super) is_touch: bool,
    /// Also supersede the siblings outside the context.
    pub(super) replace: bool,
    pub(super) repeats: Option<SentWrite>,
}
