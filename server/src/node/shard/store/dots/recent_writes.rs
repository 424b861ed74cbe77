//! The tokens that this core has lately stored for busy keys.
//!
//! A busy key forgets a token within the time of a failover. If the first replica is silent only toward the
//! coordinator, its later writes spread the value, and the next replica would apply it again (decision 0023).

use std::cell::{Cell, OnceCell};

use coronet_ring::{Hlc, ObjectRef, Token};
use xxhash_rust::xxh3::xxh3_64;

/// 512 KiB. A token stays until another one takes its slot.
const SLOTS: usize = 1 << 15;
/// No failover comes later after its first attempt, with the default timeout.
const MAX_AGE_MICROS: u64 = 10_000_000;

/// The hashes of token and key, each with the time of its write.
type Slots = [Cell<(u64, Hlc)>];

/// Takes no memory until it gets an object.
#[derive(Default)]
pub(super) struct RecentWrites(OnceCell<Box<Slots>>);

impl RecentWrites {
    /// Call once the object is stored. The token of an only sibling is still in the next object.
    #[inline(always)]
    pub fn record_object(&self, key_hash: u64, object: &ObjectRef<'_>) {
        let slots = &self.0.get_or_init(|| vec![Cell::default(); SLOTS].into())[..SLOTS];
        let written = match object.find_only_sibling() {
            Some(only) => only.hlc,
            None => record_siblings(slots, key_hash, object),
        };
        let oldest = Hlc::from_micros(written.micros().saturating_sub(MAX_AGE_MICROS));
        for (written, hash) in object.list_superseded_tokens() {
            if written > oldest {
                insert_token(slots, hash ^ key_hash, written);
            }
        }
    }

    /// When the write with this token was applied, if the stored object has had it and forgotten it.
    pub fn find_forgotten(
        &self,
        key_hash: u64,
        token: &Token,
        stored: &ObjectRef<'_>,
    ) -> Option<Hlc> {
        let hash = xxh3_64(token) ^ key_hash;
        let (known, written) = self.0.get()?[hash as usize % SLOTS].get();
        (known == hash && written <= stored.superseded().forgotten()).then_some(written)
    }
}

#[inline(always)]
fn insert_token(slots: &Slots, hash: u64, written: Hlc) {
    slots[hash as usize % SLOTS].set((hash, written));
}

/// Returns the time of the first one.
#[inline(never)]
fn record_siblings(slots: &Slots, key_hash: u64, object: &ObjectRef<'_>) -> Hlc {
    for (token, written) in object.siblings().filter_map(|it| Some((it.token?, it.hlc))) {
        insert_token(slots, xxh3_64(token) ^ key_hash, written);
    }
    object.siblings().next().map_or(Hlc(u64::MAX), |first| first.hlc)
}
