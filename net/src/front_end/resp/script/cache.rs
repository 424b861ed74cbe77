//! The texts of a node's recent scripts, by their SHA-1.
//!
//! All cores share it, because a client may load a script on one connection and call it on another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A script is forgotten once others with so many bytes were used after it, or up to twice as many.
const GENERATION_BYTES: usize = 4 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 128;

pub(super) type Sha = [u8; 20];

#[derive(Debug, Default)]
pub struct ScriptCache(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<Sha, Arc<[u8]>>,
    young_bytes: usize,
    old: BTreeMap<Sha, Arc<[u8]>>,
}

impl Generations {
    fn renew(&mut self, sha: Sha, source: &[u8]) {
        if self.young.contains_key(&sha) {
            return;
        }
        if self.young_bytes >= GENERATION_BYTES {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += source.len() + ENTRY_OVERHEAD_BYTES;
        self.young.insert(sha, source.into());
    }
}

impl ScriptCache {
    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, source: &[u8]) -> Sha {
        let sha = sha1_smol::Sha1::from(source).digest().bytes();
        self.lock().renew(sha, source);
        sha
    }

    pub(super) fn get(&self, digits: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        let text =
            str::from_utf8(digits).ok().filter(|_| digits.iter().all(u8::is_ascii_hexdigit))?;
        let sha = text.parse::<sha1_smol::Digest>().ok()?.bytes();
        let mut all = self.lock();
        let source = all.young.get(&sha).or(all.old.get(&sha)).cloned()?;
        all.renew(sha, &source);
        Some((sha, source))
    }

    pub(super) fn remove(&self, sha: &Sha) {
        let mut all = self.lock();
        all.young.remove(sha);
        all.old.remove(sha);
    }

    pub(super) fn clear(&self) {
        *self.lock() = Generations::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_scripts_evicts_only_the_unused_ones() {
        let cache = ScriptCache::default();
        let has = |text| cache.get(sha1_smol::Sha1::from(text).digest().to_string().as_bytes());
        cache.add(b"used");
        cache.add(b"unused");
        for number in 0..600 {
            cache.add(format!("{number:16000}").as_bytes());
            assert!(has("used").is_some());
        }
        assert!(has("unused").is_none());
    }
}
