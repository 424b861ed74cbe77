//! The tokens that this core has lately stored for busy keys.
//!
//! A busy key forgets a token within the time of a failover. If the first replica is silent only toward the
//! coordinator, its later writes spread the value, and the next replica would apply it again (decision 0023).

use std::cell::RefCell;

use coronet_ring::{Hlc, ObjectRef, Token};
use xxhash_rust::xxh3::xxh3_64;

/// 512 KiB. A token stays until another one takes its slot.
const SLOTS: usize = 1 << 15;
/// No failover comes later after its first attempt, with the default timeout.
const MAX_AGE_MICROS: u64 = 10_000_000;

/// The hashes of token and key, each with the time of its write. Empty until a key is busy.
#[derive(Default)]
pub(super) struct RecentWrites(RefCell<Vec<(u64, Hlc)>>);

impl RecentWrites {
    /// Call once the object is stored. The token of an only sibling is still in the next object.
    #[inline]
    pub fn record_object(&self, key_hash: u64, object: &ObjectRef<'_>) {
        let Some(first) = object.siblings().next() else { return };
        let oldest = Hlc::from_micros(first.hlc.micros().saturating_sub(MAX_AGE_MICROS));
        let superseded = object.list_superseded_tokens().rev();
        for (written, hash) in superseded.take_while(|(written, _)| *written > oldest) {
            self.insert(hash ^ key_hash, written);
        }
        if object.len() > 1 {
            for (token, written) in object.siblings().filter_map(|it| Some((it.token?, it.hlc))) {
                self.insert(xxh3_64(token) ^ key_hash, written);
            }
        }
    }

    #[inline]
    fn insert(&self, hash: u64, written: Hlc) {
        let mut slots = self.0.borrow_mut();
        if slots.is_empty() {
            *slots = vec![(0, Hlc(0)); SLOTS];
        }
        slots[hash as usize % SLOTS] = (hash, written);
    }

    /// When the write with this token was applied, if the stored object has had it and forgotten it.
    pub fn find_forgotten(
        &self,
        key_hash: u64,
        token: &Token,
        stored: &ObjectRef<'_>,
    ) -> Option<Hlc> {
        let hash = xxh3_64(token) ^ key_hash;
        let (known, written) = *self.0.borrow().get(hash as usize % SLOTS)?;
        (known == hash && written <= stored.superseded().forgotten()).then_some(written)
    }
}
