//! Reverse iteration. The key list is linked forward only, so the previous key comes from the
//! ordered index.

use super::{Memtable, NO_RECORD, Pos};
use std::cmp::Ordering;
use std::ops::Bound;

impl Memtable {
    /// The newest version of the last key within `bound`.
    pub fn seek_for_prev(&self, bound: Bound<&[u8]>) -> Option<Pos> {
        let compare = |id: u32, key: &[u8]| self.arena.get(self.keys[id].bytes).cmp(key);
        let found = match bound {
            Bound::Unbounded => self.order.find_predecessor(u128::MAX, |_| Ordering::Less),
            Bound::Excluded(key) => {
                self.order.find_predecessor(self.abbreviator.abbreviate(key), |id| compare(id, key))
            }
            Bound::Included(key) => {
                // Makes an equal key sort before the bound.
                let order = |id| compare(id, key).then(Ordering::Less);
                self.order.find_predecessor(self.abbreviator.abbreviate(key), order)
            }
        };
        found.map(|id| Pos(self.keys[id].newest))
    }

    /// The next older version of the same key.
    pub fn older(&self, pos: Pos) -> Option<Pos> {
        let older = self.versions[pos.0].older;
        (older != NO_RECORD).then_some(Pos(older))
    }
}
