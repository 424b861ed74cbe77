//! The texts of a node's recent scripts, by their SHA-1.
//!
//! All cores share it, because a client may load a script on one connection and call it on another.
//! The scripts of SCRIPT LOAD are kept apart, for the other nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coronet_ring::bytes::{Reader, read_string, write_string};

/// A script is forgotten once others with so many bytes were used after it, or up to twice as many.
const GENERATION_BYTES: usize = 4 << 20;
const MAX_LOADED_BYTES: usize = 1 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 128;

pub(super) type Sha = [u8; 20];

#[derive(Debug, Default)]
pub struct ScriptCache(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<Sha, Arc<[u8]>>,
    young_bytes: usize,
    old: BTreeMap<Sha, Arc<[u8]>>,
    /// The oldest first.
    loaded: VecDeque<LoadedScript>,
    loaded_bytes: usize,
    /// Counts the scripts that this node's clients have loaded.
    own_loads: u64,
}

#[derive(Debug)]
struct LoadedScript {
    sha: Sha,
    source: Arc<[u8]>,
    /// `own_loads` after its load; 0 if it has come from another node.
    number: u64,
}

fn compute_sha(source: &[u8]) -> Sha {
    sha1_smol::Sha1::from(source).digest().bytes()
}

impl Generations {
    fn unload(&mut self, sha: &Sha) {
        let at = self.loaded.iter().position(|it| it.sha == *sha);
        if let Some(script) = at.and_then(|at| self.loaded.remove(at)) {
            self.loaded_bytes -= script.source.len() + ENTRY_OVERHEAD_BYTES;
        }
    }

    fn load(&mut self, source: &[u8], number: u64) {
        let sha = compute_sha(source);
        let earlier = self.loaded.iter().find(|it| it.sha == sha).map_or(0, |it| it.number);
        self.unload(&sha);
        self.loaded_bytes += source.len() + ENTRY_OVERHEAD_BYTES;
        self.loaded.push_back(LoadedScript {
            sha,
            source: source.into(),
            number: number.max(earlier),
        });
        while self.loaded_bytes > MAX_LOADED_BYTES {
            let oldest = self.loaded[0].sha;
            self.unload(&oldest);
        }
        self.renew(sha, source);
    }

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
        let sha = compute_sha(source);
        self.lock().renew(sha, source);
        sha
    }

    pub(super) fn get(&self, digits: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        let text =
            str::from_utf8(digits).ok().filter(|_| digits.iter().all(u8::is_ascii_hexdigit))?;
        let sha = text.parse::<sha1_smol::Digest>().ok()?.bytes();
        let mut all = self.lock();
        let source = all.young.get(&sha).or(all.old.get(&sha));
        let find_loaded = || all.loaded.iter().find(|it| it.sha == sha).map(|it| &it.source);
        let source = source.or_else(find_loaded).cloned()?;
        all.renew(sha, &source);
        Some((sha, source))
    }

    pub(super) fn remove(&self, sha: &Sha) {
        let mut all = self.lock();
        all.young.remove(sha);
        all.old.remove(sha);
        all.unload(sha);
    }

    pub(super) fn clear(&self) {
        let mut all = self.lock();
        *all = Generations { own_loads: all.own_loads, ..Generations::default() };
    }

    pub(super) fn load(&self, source: &[u8]) {
        let all = &mut *self.lock();
        all.own_loads += 1;
        all.load(source, all.own_loads);
    }

    /// The number of the last script that a client of this node has loaded; they count from 1.
    pub fn count_loads(&self) -> u64 {
        self.lock().own_loads
    }

    /// The loaded scripts from this number on. Those of other nodes have the number 0.
    pub fn encode_loaded(&self, first: u64) -> Vec<u8> {
        let (all, mut texts) = (self.lock(), Vec::new());
        let loaded = all.loaded.iter().filter(|it| it.number >= first);
        loaded.for_each(|it| write_string(&it.source, &mut texts));
        texts
    }

    /// Takes what another node has [encoded](Self::encode_loaded).
    pub fn adopt_loaded(&self, texts: &[u8]) {
        let reader = &mut Reader::new(texts);
        while let Some(source) = read_string(reader) {
            self.lock().load(source, 0);
        }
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

    #[test]
    fn loaded_scripts_are_bounded_and_only_the_own_ones_are_news() {
        let [here, there] = [(); 2].map(|()| ScriptCache::default());
        (0..100).for_each(|number| here.load(format!("{number:16000}").as_bytes()));
        let texts = here.encode_loaded(0);
        assert!((MAX_LOADED_BYTES / 2..MAX_LOADED_BYTES).contains(&texts.len()));
        there.adopt_loaded(&texts);
        assert_eq!((there.encode_loaded(0), there.encode_loaded(1)), (texts, Vec::new()));
        assert_eq!(here.encode_loaded(here.count_loads()).len(), 4 + 16000);
    }
}
