//! Which keys have a value after the requests sent so far, and how large they are together.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};

use coronet_net::codec::{TraceRecord, TracedOp};

use super::sender::count_key_bytes;

const COUNTER_BYTES: u32 = 8;
/// A read this close to a write or an expiry of its key may find either state.
const MARGIN_MILLIS: u32 = 500;

/// Times are milliseconds since the start of the run.
#[derive(Clone, Copy, Default)]
struct Entry {
    /// Of key and value; 0 if the key has none.
    bytes: u32,
    written_at: u32,
    /// 0 for never.
    expires_at: u32,
}

#[derive(Default)]
pub struct LiveData {
    /// By the number of the key.
    entries: Vec<Entry>,
    /// Bytes by key and field.
    maps: HashMap<u64, BTreeMap<u32, u32>>,
    /// Has each key that expires, at that time or an earlier one.
    expiries: BinaryHeap<Reverse<(u32, u64)>>,
    bytes: u64,
}

impl LiveData {
    pub fn count_bytes(&mut self, now: u32) -> u64 {
        self.expire_keys(now);
        self.bytes
    }

    /// Whether a read of the key must find a value.
    pub fn is_surely_live(&self, key: u64, now: u32) -> bool {
        let entry = self.get(key);
        entry.bytes > 0
            && now >= entry.written_at.saturating_add(MARGIN_MILLIS)
            && (entry.expires_at == 0 || now.saturating_add(MARGIN_MILLIS) < entry.expires_at)
    }

    /// Returns the bytes of key and value that the request leaves stored anew.
    pub fn apply_request(&mut self, request: &TraceRecord, now: u32) -> u64 {
        self.expire_keys(now);
        let (key, key_bytes) = (request.key_id, count_key_bytes(request));
        let old = self.get(key);
        let lifetime = u32::try_from(request.lifetime_millis).unwrap_or(u32::MAX);
        let expires_at = if lifetime == 0 { 0 } else { now.saturating_add(lifetime) };
        let kept_expiry = if lifetime == 0 { old.expires_at } else { expires_at };
        let (bytes, expires_at) = match request.op {
            TracedOp::Get | TracedOp::List => return 0,
            TracedOp::Extend | TracedOp::PutIfPresent if old.bytes == 0 => return 0,
            TracedOp::PutIfAbsent if old.bytes > 0 => return 0,
            TracedOp::Script if request.size == 0 => return 0,
            TracedOp::Delete => (0, 0),
            TracedOp::Extend => (old.bytes, expires_at),
            TracedOp::Increment => (key_bytes + COUNTER_BYTES, kept_expiry),
            TracedOp::SetField | TracedOp::RemoveField => {
                let fields = self.maps.entry(key).or_default();
                match request.op {
                    TracedOp::SetField => fields.insert(request.field_id, request.size),
                    _ => fields.remove(&request.field_id),
                };
                let bytes =
                    fields.values().fold(key_bytes, |sum, bytes| sum.saturating_add(*bytes));
                (if fields.is_empty() { 0 } else { bytes }, kept_expiry)
            }
            TracedOp::Put | TracedOp::PutIfPresent | TracedOp::PutIfAbsent | TracedOp::Script => {
                self.maps.remove(&key);
                (key_bytes + request.size, expires_at)
            }
        };
        if expires_at > 0 && (old.expires_at == 0 || expires_at < old.expires_at) {
            self.expiries.push(Reverse((expires_at, key)));
        }
        self.set(key, Entry { bytes, written_at: now, expires_at });
        bytes.max(key_bytes).into()
    }

    fn expire_keys(&mut self, now: u32) {
        while let Some(&Reverse((_, key))) = self.expiries.peek().filter(|next| next.0.0 <= now) {
            self.expiries.pop();
            match self.get(key).expires_at {
                0 => {}
                at if at <= now => self.set(key, Entry::default()),
                at => self.expiries.push(Reverse((at, key))),
            }
        }
    }

    fn get(&self, key: u64) -> Entry {
        self.entries.get(key as usize).copied().unwrap_or_default()
    }

    fn set(&mut self, key: u64, mut entry: Entry) {
        if entry.bytes == 0 {
            self.maps.remove(&key);
            entry.expires_at = 0;
        }
        self.bytes = self.bytes + u64::from(entry.bytes) - u64::from(self.get(key).bytes);
        self.entries.resize(self.entries.len().max(key as usize + 1), Entry::default());
        self.entries[key as usize] = entry;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_bytes_follow_conditions_fields_and_extended_lifetimes() {
        let mut data = LiveData::default();
        for (now, op, key_id, field_id, size, lifetime_millis, expected) in [
            (0, TracedOp::Put, 0, 0, 100, 50, 110),
            (10, TracedOp::PutIfAbsent, 0, 0, 500, 0, 110),
            (40, TracedOp::Extend, 0, 0, 0, 50, 110),
            (60, TracedOp::SetField, 1, 1, 20, 100, 140),
            (70, TracedOp::SetField, 1, 2, 20, 0, 160),
            (90, TracedOp::Extend, 0, 0, 0, 50, 50),
            (160, TracedOp::SetField, 1, 3, 5, 0, 15),
        ] {
            let request = TraceRecord {
                op,
                key_id,
                key_bytes: 10,
                field_id,
                size,
                lifetime_millis,
                ..TraceRecord::default()
            };
            data.apply_request(&request, now);
            assert_eq!(data.count_bytes(now), expected, "at {now}");
        }
    }
}
