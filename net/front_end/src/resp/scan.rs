//! SCAN and DBSIZE, which iterate over the keys of all partitions.
//!
//! Redis clients expect a cursor of 64 bits, which has no room for a key. So a reply ends with a
//! whole partition, and the cursor names the next one. A partition with more than
//! [`MAX_REPLY_KEYS`] keys is scanned 256 times, once for each value of the last byte of the key
//! hash. Either way a key that exists during the whole scan is returned, and the node stores no
//! state.
//!
//! The cursor of a cluster client also has the [`Share`] with which its scan has begun.
//!
//! A listing has no types, so SCAN with TYPE then reads the outline of each key of its reply.

use std::collections::BTreeMap;

use coronet_ring::data_types::Outline;
use coronet_ring::placement::table::MAX_NODES;
use coronet_ring::{PartitionId, key_hash};
use coronet_wire::codec::{Cursor, GetReply, ListBody, ListPage, Request};
use coronet_wire::{ReplyFrame, Status};

use super::command::ScanOptions;
use super::data_types::describe_type;
use super::errors::{describe_invalid_reply, format_error};
use super::glob;
use super::reply::Encoder;
use super::requests::Requests;
use super::share::Share;
use super::task::find_newest_sibling;

/// Most keys of one reply, unless a slice of a partition has more.
const MAX_REPLY_KEYS: usize = 10_000;
const MAX_PAGE_KEYS: u32 = 10_000;
const MAX_PENDING_READS: usize = 64;
const SLICES_PER_PARTITION: u16 = 256;
/// The position has the lowest 31 bits of a cursor. Those of a share keep it below 2^53, which
/// JavaScript can hold, for up to 512 nodes.
const INDEX_SHIFT: u32 = 31;
const COUNT_SHIFT: u32 = 44;
/// DBSIZE counts up to this number and estimates the rest.
const MAX_COUNTED_KEYS: u64 = 100_000;

/// Where a scan continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    partition: u32,
    /// 0: all keys of the partition; `n`: those whose hash ends with the byte `n - 1`.
    slice: u16,
}

impl Position {
    const START: Position = Position { partition: 0, slice: 0 };

    fn from_cursor(cursor: u64, partitions: u32) -> Option<Self> {
        let partition = cursor >> 16;
        let slice = (cursor & 0xffff) as u16;
        let partition = u32::try_from(partition).ok().filter(|number| *number < partitions)?;
        (slice <= SLICES_PER_PARTITION).then_some(Position { partition, slice })
    }

    /// The cursor for the client; 0 at the end of the scan.
    fn to_cursor(self, partitions: u32) -> u64 {
        if self.partition >= partitions {
            return 0;
        }
        u64::from(self.partition) << 16 | u64::from(self.slice)
    }

    fn next(self) -> Self {
        match self.slice {
            slice @ 1..SLICES_PER_PARTITION => Position { slice: slice + 1, ..self },
            _ => Position { partition: self.partition + 1, slice: 0 },
        }
    }

    fn has_hash(self, hash: u64) -> bool {
        self.slice == 0 || hash & 0xff == u64::from(self.slice - 1)
    }
}

#[derive(Debug)]
struct ListedKey {
    partition: u32,
    hash: u64,
    /// `None` if the key does not match the pattern or the type.
    key: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct Scan {
    partitions: u32,
    share: Share,
    start: Position,
    pattern: Vec<u8>,
    /// The reply ends with the first partition that reaches this number of keys.
    count: usize,
    keys: Vec<ListedKey>,
    /// Set once the keys of the reply are complete.
    next: Option<Position>,
    type_name: Option<&'static str>,
    /// The indexes of the keys whose type is still to be read.
    unread: Vec<usize>,
    /// The index of the key that is being read, by the position of its request's id.
    reading: BTreeMap<usize, usize>,
    error: Option<String>,
}

impl Scan {
    /// `None` if the cursor is invalid.
    pub(super) fn new(options: ScanOptions, partitions: u32, share: Share) -> Option<Self> {
        let ScanOptions { cursor, pattern, count, type_name, .. } = options;
        let start = Position::from_cursor(cursor % (1 << INDEX_SHIFT), partitions)?;
        let index = (cursor % (1 << COUNT_SHIFT)) as usize >> INDEX_SHIFT;
        let begun = Share { index, count: (cursor >> COUNT_SHIFT) as usize + 1 };
        let share = Some(if cursor == 0 { share } else { begun })
            .filter(|it| it.index < it.count && it.count <= MAX_NODES)?;
        let count = count as usize;
        Some(Scan {
            partitions,
            share,
            start,
            pattern,
            count,
            keys: Vec::new(),
            next: None,
            type_name,
            unread: Vec::new(),
            reading: BTreeMap::new(),
            error: None,
        })
    }

    pub(super) fn request_first_page(&self, id: u64, requests: &mut Requests<'_>) {
        let mut cursor = Vec::new();
        if self.start != Position::START {
            // The cast is safe: there are at most 2^15 partitions.
            let partition = PartitionId(self.start.partition as u16);
            Cursor { partition, last_key: &[] }.encode(
                requests.keyspace,
                self.prefix(),
                self.partitions,
                &mut cursor,
            );
        }
        self.request_page(id, &cursor, requests);
    }

    fn prefix(&self) -> &[u8] {
        glob::find_literal_prefix(&self.pattern)
    }

    fn request_page(&self, id: u64, cursor: &[u8], requests: &mut Requests<'_>) {
        // One extra key shows whether a partition is complete. Pages grow with the partition.
        let page_limit = match self.start.slice {
            0 => (self.count.max(self.keys.len()) as u32 + 1).min(MAX_PAGE_KEYS),
            _ => MAX_PAGE_KEYS,
        };
        let list = ListBody { page_limit, credit: 1, prefix: self.prefix(), cursor };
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
        let id = reply.header.request_id;
        let read = self.reading.remove(&part);
        let result = match (reply.header.status, read) {
            (Status::Error(code), _) => Err(format_error(code, reply.body)),
            (_, Some(index)) => self.check_type(index, reply.body),
            (_, None) => match ListPage::decode(reply.body) {
                Ok(page) if !self.add_page(id, &page, requests) => return false,
                Ok(_) => Ok(()),
                Err(error) => Err(describe_invalid_reply(error)),
            },
        };
        if let Err(error) = result {
            self.error.get_or_insert(error);
            self.unread.clear();
        } else if read.is_some() {
            self.read_next_key(id, part, requests);
        } else if self.type_name.is_some() {
            self.unread = (0..self.keys.len()).filter(|at| self.keys[*at].key.is_some()).collect();
            (0..MAX_PENDING_READS).for_each(|at| self.read_next_key(id + at as u64, at, requests));
        }
        self.reading.is_empty()
    }

    fn read_next_key(&mut self, id: u64, part: usize, requests: &mut Requests<'_>) {
        if let Some(index) = self.unread.pop()
            && let Some(key) = &self.keys[index].key
        {
            requests.send_outline_get(id, key, Outline::NO_BYTES);
            self.reading.insert(part, index);
        }
    }

    /// Drops the key unless it has the requested type.
    fn check_type(&mut self, index: usize, body: &[u8]) -> Result<(), String> {
        let found = GetReply::decode(body).map_err(describe_invalid_reply)?;
        if find_newest_sibling(&found).as_ref().map(describe_type) != self.type_name {
            self.keys[index].key = None;
        }
        Ok(())
    }

    /// Returns true if the keys of the reply are complete.
    fn add_page(&mut self, id: u64, page: &ListPage<'_>, requests: &mut Requests<'_>) -> bool {
        for entry in page.entries() {
            let hash = key_hash(entry.key);
            if self.start.has_hash(hash) {
                let is_wanted =
                    glob::is_match(&self.pattern, entry.key) && self.share.has_key(entry.key);
                let key = is_wanted.then(|| entry.key.to_vec());
                let partition = compute_partition(hash, self.partitions);
                self.keys.push(ListedKey { partition, hash, key });
            }
        }
        let next = Cursor::decode(page.cursor(), requests.keyspace, self.prefix(), self.partitions);
        // Partitions before `reached` are complete.
        let reached = next.map_or(self.partitions, |cursor| u32::from(cursor.partition.0));
        self.next = self.find_end(reached);
        if self.next.is_none() {
            self.request_page(id, page.cursor(), requests);
        }
        self.next.is_some()
    }

    /// Decides where the reply ends, and drops the keys beyond. `None` if it needs more keys.
    fn find_end(&mut self, reached: u32) -> Option<Position> {
        if self.start.slice > 0 {
            let is_complete = reached > self.start.partition;
            self.keys.retain(|key| key.partition == self.start.partition);
            return is_complete.then(|| self.start.next());
        }
        let complete = self.keys.partition_point(|key| key.partition < reached);
        if complete >= self.count {
            let last = self.keys[self.count - 1].partition;
            self.keys.retain(|key| key.partition <= last);
            return Some(Position { partition: last + 1, slice: 0 });
        }
        if reached >= self.partitions {
            return Some(Position { partition: self.partitions, slice: 0 });
        }
        if self.keys.len() <= MAX_REPLY_KEYS {
            return None;
        }
        if complete > 0 {
            self.keys.truncate(complete);
            return Some(Position { partition: reached, slice: 0 });
        }
        self.start = Position { partition: reached, slice: 1 };
        self.keys.retain(|key| self.start.has_hash(key.hash));
        None
    }

    pub(super) fn write(&self, encoder: &mut Encoder<'_>) {
        if let Some(error) = &self.error {
            return encoder.write_error(error);
        }
        let mut cursor = self.next.map_or(0, |next| next.to_cursor(self.partitions));
        if cursor != 0 {
            cursor |=
                (self.share.index << INDEX_SHIFT | (self.share.count - 1) << COUNT_SHIFT) as u64;
        }
        encoder.write_array(2);
        encoder.write_bulk(cursor.to_string().as_bytes());
        encoder.write_array(self.keys.iter().filter(|key| key.key.is_some()).count());
        self.keys.iter().filter_map(|key| key.key.as_ref()).for_each(|key| encoder.write_bulk(key));
    }
}

/// Uses the top bits of the hash, as the node's partition map does.
fn compute_partition(hash: u64, partitions: u32) -> u32 {
    ((u128::from(hash) * u128::from(partitions)) >> 64) as u32 // less than `partitions`
}

/// DBSIZE. Keys are spread evenly, so the count of the first partitions can be extrapolated.
#[derive(Debug)]
pub(super) struct KeyCount {
    partitions: u32,
    share: Share,
    listed: u64,
    counted: u64,
}

impl KeyCount {
    pub(super) fn new(partitions: u32, share: Share) -> Self {
        KeyCount { partitions, share, listed: 0, counted: 0 }
    }

    pub(super) fn request_page(&self, id: u64, cursor: &[u8], requests: &mut Requests<'_>) {
        let list = ListBody { page_limit: MAX_PAGE_KEYS, credit: 1, prefix: &[], cursor };
        requests.send_request(id, &Request::List(list));
    }

    /// Adds a page; true if the count is complete.
    pub(super) fn on_page(
        &mut self,
        id: u64,
        page: &ListPage<'_>,
        requests: &mut Requests<'_>,
    ) -> bool {
        self.listed += page.len() as u64;
        self.counted += page.entries().filter(|it| self.share.has_key(it.key)).count() as u64;
        let next = Cursor::decode(page.cursor(), requests.keyspace, &[], self.partitions);
        let reached = next.map_or(self.partitions, |cursor| u32::from(cursor.partition.0));
        if reached >= self.partitions {
            return true;
        }
        if self.listed >= MAX_COUNTED_KEYS && reached > 0 {
            self.counted = self.counted * u64::from(self.partitions) / u64::from(reached);
            return true;
        }
        self.request_page(id, page.cursor(), requests);
        false
    }

    pub(super) fn write(&self, encoder: &mut Encoder<'_>) {
        encoder.write_integer(i64::try_from(self.counted).unwrap_or(i64::MAX));
    }
}
