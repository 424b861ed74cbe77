//! The most requested keys and the largest values of one core, in fixed memory.

use std::num::NonZeroU64;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::histogram::Histogram;
use coronet_ring::{KeyspaceId, key_hash};
use coronet_text::KeyExcerpt;

/// A key with more than 1/128 of the sample is guaranteed to be counted.
const MAX_COUNTED_KEYS: usize = 128;
pub(super) const MAX_REPORTED_KEYS: usize = 10;
const MAX_NAME_BYTES: usize = 128;
/// After 64 samples in a tick of 50 ms, the sampler halves its rate.
const MAX_SAMPLES_PER_TICK: u32 = 64;
const MAX_SAMPLE_INTERVAL: u32 = 1 << 16;
/// A key with fewer than 3 samples may have been sampled by chance.
const MIN_SAMPLES: u64 = 3;
const LARGE_VALUE_LIFETIME: Duration = Duration::from_secs(3600);

/// Chooses all requests of a quiet core, and about 1000 per second of a busy one.
#[derive(Debug)]
pub(crate) struct Sampler {
    remaining: u32,
    /// Requests that the next sample stands for. Random, because a periodic load could hide a key
    /// from a fixed gap.
    gap: u32,
    /// Mean of the gaps.
    interval: u32,
    /// Samples taken in this tick; halved whenever the interval doubles.
    samples: u32,
    random: u64,
}

impl Default for Sampler {
    fn default() -> Self {
        Sampler { remaining: 1, gap: 1, interval: 1, samples: 0, random: 0 }
    }
}

impl Sampler {
    /// The weight of the next request, if it is in the sample.
    #[inline]
    pub fn sample_request(&mut self) -> Option<u32> {
        self.remaining -= 1;
        if self.remaining > 0 {
            return None;
        }
        let weight = self.gap;
        self.samples += 1;
        if self.samples >= MAX_SAMPLES_PER_TICK {
            self.samples /= 2;
            self.interval = (self.interval * 2).min(MAX_SAMPLE_INTERVAL);
        }
        self.draw_gap();
        Some(weight)
    }

    pub fn tick(&mut self) {
        if self.samples < MAX_SAMPLES_PER_TICK / 3 && self.interval > 1 {
            self.interval /= 2;
            self.draw_gap();
        }
        self.samples = 0;
    }

    fn draw_gap(&mut self) {
        self.random = key_hash(&self.random.to_le_bytes());
        self.gap = 1 + self.random as u32 % (2 * self.interval - 1);
        self.remaining = self.gap;
    }
}

/// What reports know of a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyName {
    /// Hash of key and keyspace.
    pub id: NonZeroU64,
    pub keyspace: KeyspaceId,
    start: [u8; MAX_NAME_BYTES],
    len: usize,
    hash: u64,
}

impl KeyName {
    fn new(keyspace: KeyspaceId, key: &[u8]) -> Self {
        let mut start = [0; MAX_NAME_BYTES];
        let kept = key.len().min(MAX_NAME_BYTES);
        start[..kept].copy_from_slice(&key[..kept]);
        let hash = key_hash(key);
        let id = NonZeroU64::MIN | keyspace.bind_hash(hash);
        KeyName { id, keyspace, start, len: key.len(), hash }
    }

    pub(super) fn excerpt(&self) -> KeyExcerpt<'_> {
        let start = &self.start[..self.len.min(MAX_NAME_BYTES)];
        KeyExcerpt { start, len: self.len, hash: self.hash }
    }

    /// Cheaper than a new name, but false for any key that is longer than its name.
    fn is_of(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.keyspace == keyspace && self.start.get(..self.len) == Some(key)
    }
}

/// The requests for a key since it last entered the window's counted keys.
#[derive(Debug, Clone)]
pub(crate) struct CountedKey {
    pub name: KeyName,
    pub requests: u64,
    samples: u64,
    pub latency: Histogram,
}

impl CountedKey {
    fn is_significant(&self) -> bool {
        self.samples >= MIN_SAMPLES.min(self.requests)
    }
}

/// The Space-Saving algorithm: a new key replaces the one with the lowest rank, and inherits it.
#[derive(Debug, Default)]
struct Window {
    /// Id and rank of each of `keys`, stored separately so that a search touches only 2 KiB.
    ranks: Vec<(NonZeroU64, u64)>,
    keys: Vec<CountedKey>,
}

impl Window {
    fn find_key(&self, id: NonZeroU64) -> Option<usize> {
        self.ranks.iter().position(|(known, _)| *known == id)
    }

    fn admit_key(&mut self, name: KeyName) -> usize {
        let key = CountedKey { name, requests: 0, samples: 0, latency: Histogram::default() };
        if self.keys.len() < MAX_COUNTED_KEYS {
            self.ranks.push((name.id, 0));
            self.keys.push(key);
            return self.keys.len() - 1;
        }
        let at = (0..self.ranks.len()).min_by_key(|at| self.ranks[*at].1).unwrap_or_default();
        self.ranks[at].0 = name.id;
        self.keys[at] = key;
        at
    }
}

/// The current window and the one before.
#[derive(Debug, Default)]
pub(crate) struct HotKeys([Window; 2]);

impl HotKeys {
    /// Returns the id of the key, for [`Self::record_latency`].
    pub fn record(&mut self, keyspace: KeyspaceId, key: &[u8], weight: u32) -> NonZeroU64 {
        let name = KeyName::new(keyspace, key);
        let window = &mut self.0[0];
        let at = window.find_key(name.id).unwrap_or_else(|| window.admit_key(name));
        window.ranks[at].1 += u64::from(weight);
        window.keys[at].requests += u64::from(weight);
        window.keys[at].samples += 1;
        name.id
    }

    pub fn record_latency(&mut self, id: NonZeroU64, micros: u64) {
        for window in &mut self.0 {
            if let Some(at) = window.find_key(id) {
                return window.keys[at].latency.record(micros);
            }
        }
    }

    pub fn start_window(&mut self) {
        self.0.swap(0, 1);
        self.0[0].ranks.clear();
        self.0[0].keys.clear();
    }

    /// The most requested keys of each window; a key may appear twice.
    pub fn list_candidates(&self) -> Vec<CountedKey> {
        let mut found = Vec::new();
        for window in &self.0 {
            let mut keys: Vec<_> = window.keys.iter().filter(|key| key.is_significant()).collect();
            keys.sort_by_key(|key| std::cmp::Reverse(key.requests));
            found.extend(keys.into_iter().take(2 * MAX_REPORTED_KEYS).cloned());
        }
        found
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SizedValue {
    pub name: KeyName,
    pub bytes: usize,
    written: Nanos,
}

/// Sorted by size, largest first. Every write is checked, because a single large value matters.
#[derive(Debug, Clone, Default)]
pub(crate) struct LargestValues(pub(super) Vec<SizedValue>);

impl LargestValues {
    #[inline]
    pub fn record(&mut self, keyspace: KeyspaceId, key: &[u8], bytes: usize, now: Nanos) {
        if self.0.get(MAX_REPORTED_KEYS - 1).is_none_or(|smallest| bytes > smallest.bytes)
            && !self.0.first().is_some_and(|it| {
                it.written == now && it.bytes >= bytes && it.name.is_of(keyspace, key)
            })
        {
            self.insert(SizedValue { name: KeyName::new(keyspace, key), bytes, written: now });
        }
    }

    pub(super) fn insert(&mut self, value: SizedValue) {
        match self.0.iter_mut().find(|known| known.name.id == value.name.id) {
            Some(known) if known.bytes > value.bytes => return,
            Some(known) => *known = value,
            None => self.0.push(value),
        }
        self.0.sort_unstable_by_key(|value| std::cmp::Reverse(value.bytes));
        self.0.truncate(MAX_REPORTED_KEYS);
    }

    pub fn expire(&mut self, now: Nanos) {
        self.0.retain(|value| now.since(value.written) < LARGE_VALUE_LIFETIME);
    }
}

#[cfg(test)]
mod tests {
    use coronet_text::KeyMask;

    use super::*;

    const MASK: KeyMask<'_> = KeyMask { secret: [0; 16], keyspace: "default" };

    #[test]
    fn periodic_hot_key_is_found_among_a_million_others_in_a_small_sample() {
        let mut sampler = Sampler::default();
        let mut hot = HotKeys::default();
        let mut samples = 0;
        for n in 0..1_000_000_u32 {
            if let Some(weight) = sampler.sample_request() {
                let key = if n % 16 == 5 { *b"hot!" } else { n.to_le_bytes() };
                hot.record(KeyspaceId::DEFAULT, &key, weight);
                samples += 1;
            }
            if n % 10_000 == 0 {
                sampler.tick();
            }
        }
        assert!(samples < 7000, "{samples}");
        assert_eq!(hot.0[0].keys.len(), MAX_COUNTED_KEYS);
        hot.start_window();
        let found = &hot.list_candidates()[0];
        assert_eq!(found.name.excerpt().format_name(MASK, true), "hot!");
        assert!((50_000..75_000).contains(&found.requests), "{}", found.requests);
        hot.start_window();
        assert!(hot.list_candidates().is_empty());
        (0..20).for_each(|_| sampler.tick());
        assert_eq!(sampler.sample_request(), Some(1), "a quiet core counts every request");
    }

    #[test]
    fn largest_values_have_distinct_names_and_expire() {
        let mut largest = LargestValues::default();
        for bytes in (0..100).chain(0..100) {
            largest.record(
                KeyspaceId::DEFAULT,
                format!("{bytes:>200}").as_bytes(),
                bytes,
                Nanos(0),
            );
        }
        assert!(largest.0.iter().map(|value| value.bytes).eq((90..100).rev()));
        assert_ne!(
            largest.0[0].name.excerpt().format_name(MASK, true),
            largest.0[1].name.excerpt().format_name(MASK, true)
        );
        largest.expire(Nanos(0).after(LARGE_VALUE_LIFETIME));
        assert!(largest.0.is_empty());
    }
}
