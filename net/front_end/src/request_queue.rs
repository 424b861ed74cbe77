//! The requests that a front end has decoded, until the node takes them.

use coronet_ring::Token;
use coronet_wire::codec::{DecodeError, PackedRequest, Request};
use coronet_wire::{Limits, RequestHeader};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    packed: PackedRequest,
    /// Its part of [`RequestQueue::content`].
    bytes: usize,
}

/// Requests in their order. Reuses its buffers, so that a request allocates nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestQueue {
    entries: Vec<Entry>,
    content: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
pub struct QueuedRequest<'a> {
    pub packed: &'a PackedRequest,
    /// Key, context and value.
    pub content: &'a [u8],
}

impl<'a> QueuedRequest<'a> {
    /// Returns the request and its selection, if they are within the limits.
    #[inline]
    pub fn unpack(self, limits: &Limits) -> Result<(Request<'a>, &'a [u8]), DecodeError> {
        let len = self.content.len();
        let (request, selection) = self.packed.unpack(self.content, limits)?;
        request.check_limits(&self.packed.header, limits)?;
        // The operand of a condition has no limit of its own.
        if len > limits.max_frame as usize {
            return Err(DecodeError::ValueTooLarge { len, limit: limits.max_frame });
        }
        Ok((request, selection))
    }
}

impl RequestQueue {
    #[inline]
    pub(crate) fn push(
        &mut self,
        header: &RequestHeader,
        token: Option<&Token>,
        request: &Request<'_>,
    ) {
        self.push_with_selection(header, token, (request, &[]));
    }

    #[inline]
    pub(crate) fn push_with_selection(
        &mut self,
        header: &RequestHeader,
        token: Option<&Token>,
        request: (&Request<'_>, &[u8]),
    ) {
        let start = self.content.len();
        let packed = PackedRequest::pack(header, token, request, &mut self.content);
        self.entries.push(Entry { packed, bytes: self.content.len() - start });
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = QueuedRequest<'_>> {
        let mut rest = self.content.as_slice();
        self.entries.iter().map(move |entry| {
            let content;
            (content, rest) = rest.split_at(entry.bytes);
            QueuedRequest { packed: &entry.packed, content }
        })
    }

    /// The memory that the requests take.
    pub(crate) fn count_bytes(&self) -> usize {
        self.content.len() + self.entries.len() * size_of::<Entry>()
    }

    pub(crate) fn count_reserved_bytes(&self) -> usize {
        self.content.capacity() + self.entries.capacity() * size_of::<Entry>()
    }

    #[inline]
    pub(crate) fn append(&mut self, later: &mut RequestQueue) {
        if !later.is_empty() {
            self.entries.append(&mut later.entries);
            self.content.append(&mut later.content);
        }
    }

    #[inline]
    pub(crate) fn remove_first(&mut self, count: usize) {
        if count == self.len() {
            self.entries.clear();
            return self.content.clear();
        }
        let bytes: usize = self.entries.drain(..count).map(|entry| entry.bytes).sum();
        self.content.drain(..bytes);
    }

    /// Takes the requests from the position `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> RequestQueue {
        let entries = self.entries.split_off(at);
        let bytes: usize = entries.iter().map(|entry| entry.bytes).sum();
        RequestQueue { entries, content: self.content.split_off(self.content.len() - bytes) }
    }

    pub(crate) fn retain(&mut self, is_retained: impl Fn(&RequestHeader) -> bool) {
        let all = std::mem::take(self);
        for QueuedRequest { packed, content } in all.iter() {
            if is_retained(&packed.header) {
                self.entries.push(Entry { packed: *packed, bytes: content.len() });
                self.content.extend_from_slice(content);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_wire::Op;
    use coronet_wire::codec::PutBody;

    use super::*;

    fn list_keys(queue: &RequestQueue) -> Vec<&[u8]> {
        queue.iter().map(|it| it.unpack(&Limits::default()).unwrap().0.key().unwrap()).collect()
    }

    #[test]
    fn requests_retain_their_bytes_when_others_leave() {
        let mut queue = RequestQueue::default();
        for (id, key) in (0..).zip([&b"a"[..], b"bb", b"ccc", b"dddd", b"eeeee"]) {
            let put = Request::Put(PutBody { key, context: b"context", value: key });
            queue.push(&RequestHeader::new(Op::Put, id), None, &put);
        }
        let mut last = queue.split_off(3);
        queue.remove_first(1);
        last.append(&mut queue);
        last.retain(|header| header.request_id != 4);
        assert_eq!(list_keys(&last), [&b"dddd"[..], b"bb", b"ccc"]);
        assert_eq!(queue.count_bytes(), 0);
    }

    #[test]
    fn request_beyond_a_limit_is_refused_like_its_frame() {
        let limits = Limits::new(4, 4);
        for (key, value) in [(&b""[..], &b""[..]), (b"large", b""), (b"key", b"large")] {
            let (mut queue, mut frame) = (RequestQueue::default(), Vec::new());
            let put = Request::Put(PutBody { key, context: &[], value });
            let header = RequestHeader::new(Op::Put, 1);
            queue.push(&header, None, &put);
            put.encode(&header, None, &mut frame);
            let frame = coronet_wire::RequestFrame { header, token: None, body: &frame[40..] };
            let refusal = queue.iter().next().unwrap().unpack(&limits).unwrap_err();
            assert_eq!(Err(refusal), Request::decode(&frame, &limits));
        }
    }
}
