//! A listing, whose pages come from several cores.

use std::io::Write;

use coronet_wire::RequestHeader;
use coronet_wire::codec::{ListBody, ListPage, Request};

use super::response::{JSON_CONTENT_TYPE, ResponseOptions, ResponseWriter, write_bytes};
use crate::RequestQueue;
use crate::text::encode_opaque;

/// A listing stops collecting pages at this size and returns a cursor.
const MAX_LISTING_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Listing {
    header: RequestHeader,
    prefix: Vec<u8>,
    /// Number of keys that the response may still take.
    remaining: u32,
    /// As JSON.
    keys: Vec<u8>,
    /// Where the listing continues; empty at its end.
    cursor: Vec<u8>,
}

impl Listing {
    pub(super) fn new(header: RequestHeader, prefix: &[u8], limit: u32) -> Self {
        let (keys, cursor) = Default::default();
        Listing { header, prefix: prefix.to_vec(), remaining: limit, keys, cursor }
    }

    /// Appends the request for the next page, if the response has room for one. Returns whether it did.
    pub(super) fn add_page(
        &mut self,
        page: &ListPage<'_>,
        id: u64,
        to_node: &mut RequestQueue,
    ) -> bool {
        for entry in page.entries() {
            self.keys.extend_from_slice(if self.keys.is_empty() { b"{" } else { b",{" });
            write_bytes(&mut self.keys, "key", entry.key);
            let _ =
                write!(self.keys, ",\"siblings\":{},\"bytes\":{}}}", entry.siblings, entry.bytes);
        }
        // The cast is safe: a page has at most 10,000 keys.
        self.remaining = self.remaining.saturating_sub(page.len() as u32);
        page.cursor().clone_into(&mut self.cursor);
        let Listing { prefix, cursor, remaining, .. } = &*self;
        if cursor.is_empty() || *remaining == 0 || self.keys.len() >= MAX_LISTING_BYTES {
            return false;
        }
        let header = RequestHeader { request_id: id, ..self.header };
        let next = ListBody { page_limit: *remaining, credit: 1, prefix, cursor };
        to_node.push(&header, None, &Request::List(next));
        true
    }

    pub(super) fn write(&self, out: &mut Vec<u8>, options: ResponseOptions<'_>) {
        ResponseWriter::start(out, 200, JSON_CONTENT_TYPE, options).finish(|body| {
            body.extend_from_slice(b"{\"keys\":[");
            body.extend_from_slice(&self.keys);
            body.push(b']');
            if !self.cursor.is_empty() {
                let _ = write!(body, ",\"cursor\":\"{}\"", encode_opaque(&self.cursor));
            }
            body.push(b'}');
        });
    }
}
