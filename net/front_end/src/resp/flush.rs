//! FLUSHDB and FLUSHALL: lists a page of keys, deletes them in [waves](split_into_waves), and continues
//! with the next page. The deletions of a wave travel in one batch per core and peer.
//!
//! The deletions are plain requests, which the node orders where it orders a SET. Each node deletes
//! all keys, also for a cluster client, which may not know all nodes.

use coronet_ring::KeyspaceId;
use coronet_ring::leaves::split_into_waves;
use coronet_wire::codec::{ListBody, ListPage, Request};
use coronet_wire::limits::MAX_LIST_PAGE_ENTRIES;
use coronet_wire::{ErrorCode, Op, ReplyFrame, Status};

use super::errors::{describe_invalid_reply, format_error};
use super::key_writes::KeyWrites;
use super::reply::Encoder;
use super::requests::Requests;

#[derive(Debug)]
pub(super) struct FlushTask {
    /// Never empty; the last one is being emptied. Only the first must exist.
    databases: Vec<KeyspaceId>,
    /// The keys of the page whose deletion has not started.
    waves: Vec<Vec<Vec<u8>>>,
    key_bytes: usize,
    /// Of the next page; empty at the start, and after the last one.
    cursor: Vec<u8>,
    pending_deletions: usize,
    writes: KeyWrites,
    error: Option<String>,
}

impl FlushTask {
    pub(super) fn new(databases: Vec<KeyspaceId>) -> Self {
        FlushTask {
            databases,
            waves: Vec::new(),
            key_bytes: 0,
            cursor: Vec::new(),
            pending_deletions: 0,
            writes: KeyWrites::default(),
            error: None,
        }
    }

    fn select_database(&self, requests: &mut Requests<'_>) {
        requests.keyspace = self.databases.last().copied().unwrap_or(requests.keyspace);
    }

    pub(super) fn collected_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(super) fn request_page(&self, id: u64, requests: &mut Requests<'_>) {
        self.select_database(requests);
        let cursor = &self.cursor;
        let list = ListBody { page_limit: MAX_LIST_PAGE_ENTRIES, credit: 1, prefix: &[], cursor };
        requests.send_request(id, &Request::List(list));
    }

    /// `part`: the position of the request's id among those of the command. Returns true if the
    /// command is complete.
    pub(super) fn on_reply(
        &mut self,
        part: usize,
        reply: &ReplyFrame<'_>,
        requests: &mut Requests<'_>,
    ) -> bool {
        let first_id = reply.header.request_id - part as u64;
        self.writes.record_reply(reply);
        let has_next = self.databases.len() > 1;
        let is_absent =
            has_next && reply.header.status == Status::Error(ErrorCode::UnknownKeyspace);
        if is_absent {
            self.cursor.clear();
        } else if let Status::Error(code) = reply.header.status {
            self.error.get_or_insert_with(|| format_error(code, reply.body));
        }
        if reply.header.op != Op::List.to_u8() {
            self.pending_deletions -= 1;
        } else if self.error.is_none() && !is_absent {
            self.add_page(reply.body);
        }
        if self.pending_deletions == 0 && self.error.is_none() {
            self.delete_next_wave(first_id, requests);
        }
        let has_more = has_next || !self.cursor.is_empty();
        if self.pending_deletions == 0 && self.error.is_none() && has_more {
            self.databases.pop_if(|_| self.cursor.is_empty());
            self.request_page(first_id, requests);
            return false;
        }
        self.pending_deletions == 0
    }

    fn add_page(&mut self, body: &[u8]) {
        match ListPage::decode(body) {
            Ok(page) => {
                self.waves = split_into_waves(page.entries().map(|entry| entry.key.to_vec()));
                self.key_bytes = self.waves.iter().flatten().map(Vec::len).sum();
                self.cursor = page.cursor().to_vec();
            }
            Err(error) => self.error = Some(describe_invalid_reply(error)),
        }
    }

    fn delete_next_wave(&mut self, first_id: u64, requests: &mut Requests<'_>) {
        self.select_database(requests);
        for (id, key) in (first_id..).zip(self.waves.pop().unwrap_or_default()) {
            self.pending_deletions += 1;
            self.key_bytes -= key.len();
            requests.send_delete(id, &key);
        }
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match &self.error {
            Some(error) => self.writes.write_error(error, encoder),
            None => encoder.write_simple("OK"),
        }
    }
}
