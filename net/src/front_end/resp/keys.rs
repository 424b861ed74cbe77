//! KEYS and FLUSHDB. Both list first, so a keyspace beyond their limits is refused and unchanged.

use coronet_ring::consensus::Condition;

use super::glob;
use super::reply::Encoder;
use super::requests::Requests;
use super::task::format_error;
use crate::codec::{DeleteBody, ListBody, ListPage, Request};
use crate::front_end::KeyOrder;
use crate::limits::MAX_LIST_PAGE_ENTRIES;
use crate::{Op, ReplyFrame, Status};

/// Counts all keys with the pattern's literal prefix, whether or not they match.
const MAX_LISTED_KEYS: usize = 100_000;
const MAX_LISTED_BYTES: usize = 16 << 20;
const MAX_PENDING_DELETIONS: usize = 128;

#[derive(Debug, Default)]
pub(super) struct KeysTask {
    /// `None` for FLUSHDB.
    pattern: Option<Vec<u8>>,
    order: Option<KeyOrder>,
    keys: Vec<Vec<u8>>,
    listed_keys: usize,
    listed_bytes: usize,
    pending_deletions: usize,
    error: Option<String>,
}

impl KeysTask {
    pub(super) fn new(pattern: Option<Vec<u8>>, order: Option<KeyOrder>) -> Self {
        KeysTask { pattern, order, ..KeysTask::default() }
    }

    pub(super) fn collected_bytes(&self) -> usize {
        self.listed_bytes
    }

    pub(super) fn request_page(&self, id: u64, cursor: &[u8], requests: &mut Requests<'_>) {
        let prefix = self.pattern.as_deref().map_or(&[][..], glob::find_literal_prefix);
        let list = ListBody { page_limit: MAX_LIST_PAGE_ENTRIES, credit: 1, prefix, cursor };
        requests.send_request(id, &Request::List(list));
    }

    /// Returns true if the command is complete.
    pub(super) fn on_reply(&mut self, reply: &ReplyFrame<'_>, requests: &mut Requests<'_>) -> bool {
        let id = reply.header.request_id;
        if let Status::Error(code) = reply.header.status {
            self.error.get_or_insert_with(|| format_error(code, reply.body));
        }
        if reply.header.op != Op::List.to_u8() {
            self.pending_deletions -= 1;
            self.delete_next_key(id, requests);
        } else if self.error.is_none() {
            match self.add_page(reply.body) {
                Ok([]) if self.pattern.is_some() => {}
                Ok([]) => (id..)
                    .take(MAX_PENDING_DELETIONS)
                    .for_each(|id| self.delete_next_key(id, requests)),
                Ok(cursor) => {
                    self.request_page(id, cursor, requests);
                    return false;
                }
                Err(error) => self.error = Some(error),
            }
        }
        self.pending_deletions == 0
    }

    /// Returns the cursor of the next page, which is empty after the last one.
    fn add_page<'a>(&mut self, body: &'a [u8]) -> Result<&'a [u8], String> {
        let page = ListPage::decode(body)
            .map_err(|error| format!("ERR invalid reply: {error}; report this bug"))?;
        for entry in page.entries() {
            self.listed_keys += 1;
            self.listed_bytes += entry.key.len();
            if self.listed_keys > MAX_LISTED_KEYS || self.listed_bytes > MAX_LISTED_BYTES {
                return Err(format!(
                    "ERR not executed, the command would list more than {MAX_LISTED_KEYS} keys or \
                     {MAX_LISTED_BYTES} bytes: use SCAN"
                ));
            }
            if self.pattern.as_ref().is_none_or(|pattern| glob::is_match(pattern, entry.key)) {
                self.keys.push(entry.key.to_vec());
            }
        }
        Ok(page.cursor())
    }

    fn delete_next_key(&mut self, id: u64, requests: &mut Requests<'_>) {
        if let Some(key) = self.keys.pop().filter(|_| self.error.is_none()) {
            self.pending_deletions += 1;
            self.listed_bytes -= key.len();
            match self.order {
                Some(order) => requests.send_delete_if(id, &key, Condition::Always, order.w),
                None => requests.send_delete(id, DeleteBody { key: &key, context: &[] }),
            }
        }
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match (&self.error, &self.pattern) {
            (Some(error), _) => encoder.write_error(error),
            (None, None) => encoder.write_simple("OK"),
            (None, Some(_)) => {
                encoder.write_array(self.keys.len());
                self.keys.iter().for_each(|key| encoder.write_bulk(key));
            }
        }
    }
}
