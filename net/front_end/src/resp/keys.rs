//! KEYS, which collects its whole reply and so has limits.

use coronet_wire::codec::{ListBody, ListPage, Request};
use coronet_wire::limits::MAX_LIST_PAGE_ENTRIES;
use coronet_wire::{ReplyFrame, Status};

use super::errors::{describe_invalid_reply, format_error};
use super::glob;
use super::reply::Encoder;
use super::requests::Requests;
use super::share::Share;

/// Counts all keys with the pattern's literal prefix, whether or not they match.
const MAX_LISTED_KEYS: usize = 100_000;
const MAX_LISTED_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct KeysTask {
    pattern: Vec<u8>,
    share: Share,
    keys: Vec<Vec<u8>>,
    listed_keys: usize,
    listed_bytes: usize,
    error: Option<String>,
}

impl KeysTask {
    pub(super) fn new(pattern: Vec<u8>, share: Share) -> Self {
        KeysTask { pattern, share, keys: Vec::new(), listed_keys: 0, listed_bytes: 0, error: None }
    }

    pub(super) fn collected_bytes(&self) -> usize {
        self.listed_bytes
    }

    pub(super) fn request_page(&self, id: u64, cursor: &[u8], requests: &mut Requests<'_>) {
        let prefix = glob::find_literal_prefix(&self.pattern);
        let list = ListBody { page_limit: MAX_LIST_PAGE_ENTRIES, credit: 1, prefix, cursor };
        requests.send_request(id, &Request::List(list));
    }

    /// Returns true if the command is complete.
    pub(super) fn on_reply(&mut self, reply: &ReplyFrame<'_>, requests: &mut Requests<'_>) -> bool {
        let cursor = match reply.header.status {
            Status::Error(code) => Err(format_error(code, reply.body)),
            _ => self.add_page(reply.body),
        };
        match cursor {
            Ok([]) => {}
            Ok(cursor) => {
                self.request_page(reply.header.request_id, cursor, requests);
                return false;
            }
            Err(error) => self.error = Some(error),
        }
        true
    }

    /// Returns the cursor of the next page, which is empty after the last one.
    fn add_page<'a>(&mut self, body: &'a [u8]) -> Result<&'a [u8], String> {
        let page = ListPage::decode(body).map_err(describe_invalid_reply)?;
        for entry in page.entries() {
            self.listed_keys += 1;
            self.listed_bytes += entry.key.len();
            if self.listed_keys > MAX_LISTED_KEYS || self.listed_bytes > MAX_LISTED_BYTES {
                return Err(format!(
                    "UNSUPPORTED ERR not executed, the command would list more than {MAX_LISTED_KEYS} keys or \
                     {MAX_LISTED_BYTES} bytes: use SCAN"
                ));
            }
            if glob::is_match(&self.pattern, entry.key) && self.share.has_key(entry.key) {
                self.keys.push(entry.key.to_vec());
            }
        }
        Ok(page.cursor())
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match &self.error {
            Some(error) => encoder.write_error(error),
            None => {
                encoder.write_array(self.keys.len());
                self.keys.iter().for_each(|key| encoder.write_bulk(key));
            }
        }
    }
}
