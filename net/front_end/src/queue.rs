//! Orders replies like their requests, and serializes conflicting requests for one key.

use std::collections::{VecDeque, hash_map};

use ahash::RandomState;

/// A larger table is freed when its last key leaves, which bounds the memory of an idle connection.
const MAX_IDLE_KEYS: usize = 256;

/// The requests of a connection without a complete reply, and the replies that wait for earlier
/// ones.
#[derive(Debug)]
pub(super) struct ReplyQueue<T> {
    /// Id of the first entry; the others follow without gaps.
    first_id: u64,
    entries: VecDeque<Entry<T>>,
    held_bytes: usize,
}

#[derive(Debug)]
enum Entry<T> {
    Waiting(T),
    /// The encoded reply.
    Done(Vec<u8>),
}

impl<T> Default for ReplyQueue<T> {
    fn default() -> Self {
        ReplyQueue { first_id: 0, entries: VecDeque::new(), held_bytes: 0 }
    }
}

impl<T> ReplyQueue<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of replies that wait for earlier ones.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn next_id(&self) -> u64 {
        self.first_id + self.entries.len() as u64
    }

    /// Adds a request and returns its id.
    pub(super) fn push(&mut self, request: T) -> u64 {
        let id = self.next_id();
        self.entries.push_back(Entry::Waiting(request));
        id
    }

    /// Adds a reply that is known at once.
    pub(super) fn push_reply(&mut self, output: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
        if self.entries.is_empty() {
            self.first_id += 1;
            return encode(output);
        }
        let mut reply = Vec::new();
        encode(&mut reply);
        self.held_bytes += reply.len();
        self.entries.push_back(Entry::Done(reply));
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        match self.entries.get_mut(self.find_index(id)?)? {
            Entry::Waiting(request) => Some(request),
            Entry::Done(_) => None,
        }
    }

    /// Completes a request: encodes its reply to `output`, or buffers it until the earlier ones are
    /// complete.
    pub(super) fn finish(
        &mut self,
        id: u64,
        output: &mut Vec<u8>,
        encode: impl FnOnce(T, &mut Vec<u8>),
    ) {
        let Some(index) = self.find_index(id) else { return };
        if index > 0 {
            let Some(entry) = self.entries.get_mut(index) else { return };
            match std::mem::replace(entry, Entry::Done(Vec::new())) {
                Entry::Waiting(request) => {
                    let mut reply = Vec::new();
                    encode(request, &mut reply);
                    self.held_bytes += reply.len();
                    *entry = Entry::Done(reply);
                }
                done @ Entry::Done(_) => *entry = done,
            }
            return;
        }
        // The first entry is never done: it would have left the queue.
        if let Some(Entry::Waiting(request)) = self.entries.pop_front() {
            self.first_id += 1;
            encode(request, output);
        }
        while let Some(Entry::Done(reply)) = self.entries.front() {
            output.extend_from_slice(reply);
            self.held_bytes -= reply.len();
            self.entries.pop_front();
            self.first_id += 1;
        }
    }

    fn find_index(&self, id: u64) -> Option<usize> {
        let index = usize::try_from(id.checked_sub(self.first_id)?).ok()?;
        (index < self.entries.len()).then_some(index)
    }
}

/// How a request uses its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyUse {
    Read,
    /// A single write per key.
    Write,
    /// Like `Write`, but a request that finds another type is sent again, after later ones.
    Increment,
    /// Like `Increment`, for the assignment of one field.
    Assignment,
    /// Reads the key, then writes it.
    Update,
}

/// The keys of pending requests. A node may execute the requests of a connection in any order, but
/// a client that pipelines a write and a read of one key expects to read what it has written.
///
/// Uses of different kinds wait for each other, so all concurrent uses of a key have one kind.
#[derive(Debug)]
pub(super) struct KeysInUse {
    /// The kind of use and the number of requests, by key hash.
    #[expect(clippy::disallowed_types, reason = "the caller gives the seed, and nothing iterates")]
    uses: hash_map::HashMap<u64, (KeyUse, u32), RandomState>,
}

impl KeysInUse {
    /// A client that knew the seed could choose keys that collide.
    pub(super) fn new([a, b]: [u64; 2]) -> Self {
        #[expect(clippy::disallowed_types, reason = "as for the field")]
        KeysInUse { uses: hash_map::HashMap::with_hasher(RandomState::with_seeds(a, b, !a, !b)) }
    }

    /// Whether a request must wait for an earlier one with the same key. Single writes need not
    /// wait for each other if the node preserves their order.
    pub(super) fn has_conflict(
        &self,
        hash: u64,
        key_use: KeyUse,
        writes_are_ordered: bool,
    ) -> bool {
        self.uses.get(&hash).is_some_and(|(earlier, _)| match (earlier, key_use) {
            (KeyUse::Read, KeyUse::Read) => false,
            (KeyUse::Write, KeyUse::Write)
            | (KeyUse::Increment, KeyUse::Increment)
            | (KeyUse::Assignment, KeyUse::Assignment) => !writes_are_ordered,
            _ => true,
        })
    }

    /// Registers a request's use of a key. The request must have no conflict.
    pub(super) fn add(&mut self, hash: u64, key_use: KeyUse) {
        self.uses.entry(hash).or_insert((key_use, 0)).1 += 1;
    }

    /// Reverts one call of [`Self::add`].
    pub(super) fn remove(&mut self, hash: u64) {
        let hash_map::Entry::Occupied(mut entry) = self.uses.entry(hash) else { return };
        entry.get_mut().1 -= 1;
        if entry.get().1 == 0 {
            entry.remove();
        }
        if self.uses.is_empty() && self.uses.capacity() > MAX_IDLE_KEYS {
            self.uses.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_in_the_order_of_their_requests() {
        let mut queue = ReplyQueue::default();
        let mut output = Vec::new();
        let encode = |request: &str, into: &mut Vec<u8>| into.extend_from_slice(request.as_bytes());
        let ids = ["a", "b", "c"].map(|request| queue.push(request));
        queue.push_reply(&mut output, |into| into.push(b'd'));
        queue.finish(ids[2], &mut output, encode);
        queue.finish(ids[1], &mut output, encode);
        assert_eq!(output.len(), 0);
        assert_eq!(queue.held_bytes(), 3);
        queue.finish(ids[1], &mut output, encode);
        queue.finish(ids[0], &mut output, encode);
        assert_eq!(output.as_slice(), &b"abcd"[..]);
        assert_eq!(queue.held_bytes(), 0);
        queue.push_reply(&mut output, |into| into.push(b'e'));
        let last = queue.push("f");
        queue.finish(ids[0], &mut output, encode);
        queue.finish(last, &mut output, encode);
        assert_eq!(output, b"abcdef");
        assert!(queue.is_empty());
    }

    #[test]
    fn reads_and_ordered_writes_share_a_key() {
        let uses = [KeyUse::Read, KeyUse::Write, KeyUse::Update];
        for (earlier, later) in uses.into_iter().flat_map(|a| uses.map(|b| (a, b))) {
            let mut keys = KeysInUse::new([1, 2]);
            keys.add(7, earlier);
            let both_read = (earlier, later) == (KeyUse::Read, KeyUse::Read);
            let both_write = (earlier, later) == (KeyUse::Write, KeyUse::Write);
            assert_eq!(keys.has_conflict(7, later, false), !both_read);
            assert_eq!(keys.has_conflict(7, later, true), !both_read && !both_write);
            assert!(!keys.has_conflict(8, later, false));
        }
    }

    #[test]
    fn key_is_in_use_until_its_last_request_ends() {
        let mut keys = KeysInUse::new([1, 2]);
        (0..=16).for_each(|_| keys.add(7, KeyUse::Read));
        (0..16).for_each(|_| keys.remove(7));
        assert!(keys.has_conflict(7, KeyUse::Write, true));
        keys.remove(7);
        assert!(!keys.has_conflict(7, KeyUse::Write, true));
    }

    #[test]
    fn command_with_many_keys_leaves_no_large_table() {
        let mut keys = KeysInUse::new([1, 2]);
        (0..16_384).for_each(|hash| keys.add(hash, KeyUse::Write));
        (0..16_384).for_each(|hash| keys.remove(hash));
        assert_eq!(keys.uses.capacity(), 0);
    }
}
