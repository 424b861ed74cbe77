//! Dots: the identity of one write to one key.

use crate::bytes::Reader;
use crate::ids::Actor;

/// Identifies one write to one key. An actor's counters start at 1 and rise, with gaps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    pub actor: Actor,
    pub counter: u64,
}

/// Encoded size of a dot, and of an entry of a version vector.
pub const DOT_BYTES: usize = 16;

impl Dot {
    pub fn new(actor: impl Into<Actor>, counter: u64) -> Self {
        Self { actor: actor.into(), counter }
    }

    /// Names a write whose client has sent no token.
    pub(super) fn to_token(self) -> [u8; 16] {
        (u128::from(self.actor.0) << 64 | u128::from(self.counter)).to_le_bytes()
    }

    /// The inverse of [`Self::to_token`]. A token of a client yields the dot of no actor.
    pub(super) fn from_token(token: &[u8; 16]) -> Option<Self> {
        let number = u128::from_le_bytes(*token);
        let dot = Dot { actor: Actor((number >> 64) as u64), counter: number as u64 };
        (dot.counter > 0).then_some(dot)
    }

    #[inline]
    pub(crate) fn from_bytes(bytes: &[u8; DOT_BYTES]) -> Self {
        let both = u128::from_le_bytes(*bytes);
        Self { actor: Actor(both as u64), counter: (both >> 64) as u64 }
    }

    #[inline]
    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.array().map(|bytes| Self::from_bytes(&bytes))
    }

    #[inline(always)]
    pub fn write(self, into: &mut Vec<u8>) {
        into.extend_from_slice([self.actor.0, self.counter].map(u64::to_le_bytes).as_flattened());
    }
}

/// Reads `count` dots; `None` unless they ascend strictly by `sort_key` and have counters from 1.
/// The allocation is bounded by the bytes that are left, not by `count`.
pub(crate) fn read_sorted<K: Ord>(
    reader: &mut Reader<'_>,
    count: usize,
    sort_key: impl Fn(&Dot) -> K,
) -> Option<Vec<Dot>> {
    let mut dots: Vec<Dot> = Vec::with_capacity(count.min(reader.len() / DOT_BYTES));
    for _ in 0..count {
        let dot = Dot::read(reader)?;
        if dot.counter == 0 || dots.last().is_some_and(|last| sort_key(last) >= sort_key(&dot)) {
            return None;
        }
        dots.push(dot);
    }
    Some(dots)
}
