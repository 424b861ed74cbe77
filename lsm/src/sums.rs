//! Durable sums: counters that change atomically with the writes beside them.
//!
//! A keyspace has up to 65536 groups of [`SLOTS`] sums. The group is the partition, which is also
//! the first two bytes of every key, so that sums and keys of a partition stay in the same engine.
//! The engine only adds; what the sums mean is up to the caller.
//!
//! An addition is a record of the WAL. The memtables of a keyspace hold its current sums and, per
//! memtable, what its records added. A flush writes these deltas into the version edit that lists
//! its SSTable. So the manifest has the sums of all flushed records, replay adds the others, and
//! neither needs a scan.
//!
//! Limits: a group takes 2 KiB of memory in the current sums, in those of the manifest, and in each
//! memtable that changed it. This does not count toward the size of memtables: one write to each
//! partition would fill a small one.
//!
//! Sums follow the writes, not the entries: what expires, or is dropped by a FIFO policy, leaves
//! them as they are.

use crate::prefetch::prefetch;
use std::fmt;

/// Number of sums in a group.
pub const SLOTS: usize = 256;

/// The sums of a group, by slot.
pub type GroupSums = [u64; SLOTS];

/// Adds `delta` to one sum, wrapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Addition {
    pub group: u16,
    pub slot: u8,
    pub delta: u64,
}

/// Sums of a keyspace, or deltas to them.
#[derive(Clone, Default)]
pub(crate) struct Sums {
    /// Indexed by [`to_index`]; `None` until the group's first addition.
    groups: Vec<Option<Box<GroupSums>>>,
}

const UPPER_HALF: u16 = 1 << 15;

/// Interleaves the two halves of the groups, because a caller may use the first few of each.
fn to_index(group: u16) -> usize {
    group.rotate_left(1).into()
}

pub(crate) fn add_slots(sums: &mut GroupSums, deltas: &GroupSums) {
    for (sum, delta) in sums.iter_mut().zip(deltas) {
        *sum = sum.wrapping_add(*delta);
    }
}

impl Sums {
    #[inline]
    pub fn add(&mut self, addition: Addition) {
        let sums = match self.groups.get_mut(to_index(addition.group)) {
            Some(Some(sums)) => sums,
            _ => self.group_mut(addition.group),
        };
        let sum = &mut sums[usize::from(addition.slot)];
        *sum = sum.wrapping_add(addition.delta);
    }

    #[inline]
    pub fn prefetch(&self, group: u16, slot: u8) {
        if let Some(Some(sums)) = self.groups.get(to_index(group)) {
            prefetch(&sums[usize::from(slot)]);
        }
    }

    pub fn add_all(&mut self, deltas: &Sums) {
        for (group, deltas) in deltas.iter() {
            self.add_group(group, deltas);
        }
    }

    pub fn add_group(&mut self, group: u16, deltas: &GroupSums) {
        add_slots(self.group_mut(group), deltas);
    }

    fn group_mut(&mut self, group: u16) -> &mut GroupSums {
        let at = to_index(group);
        if self.groups.len() <= at {
            self.groups.resize(at + 1, None);
        }
        self.groups[at].get_or_insert_with(|| Box::new([0; SLOTS]))
    }

    /// `None` if all sums of the group are zero.
    pub fn get(&self, group: u16) -> Option<&GroupSums> {
        let sums = self.groups.get(to_index(group))?.as_deref()?;
        sums.iter().any(|sum| *sum != 0).then_some(sums)
    }

    /// The groups with a sum other than zero, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &GroupSums)> {
        let lower = (0..UPPER_HALF).take(self.groups.len().div_ceil(2));
        lower
            .clone()
            .chain(lower.map(|group| group | UPPER_HALF))
            .filter_map(|group| Some((group, self.get(group)?)))
    }
}

impl PartialEq for Sums {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Sums {}

impl fmt::Debug for Sums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slots = |(group, sums): (u16, &GroupSums)| {
            let slots = (0u8..=u8::MAX).zip(*sums).filter(|(_, sum)| *sum != 0);
            slots.map(move |(slot, sum)| ((group, slot), sum)).collect::<Vec<_>>()
        };
        f.debug_map().entries(self.iter().flat_map(slots)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_delta(sums: &mut Sums, group: u16, slot: u8, delta: u64) {
        sums.add(Addition { group, slot, delta });
    }

    #[test]
    fn group_of_zero_sums_equals_an_absent_group() {
        let mut sums = Sums::default();
        add_delta(&mut sums, 9, 255, 5);
        add_delta(&mut sums, 9, 255, 0u64.wrapping_sub(5));
        assert_eq!(sums, Sums::default());
        assert_eq!(sums.get(9), None);
        assert_eq!(sums.get(u16::MAX), None);
    }

    #[test]
    fn deltas_add_up_and_wrap() {
        let mut sums = Sums::default();
        let mut deltas = Sums::default();
        add_delta(&mut sums, 1, 7, u64::MAX);
        add_delta(&mut deltas, 1, 7, 3);
        add_delta(&mut deltas, u16::MAX, 0, 1);
        sums.add_all(&deltas);
        assert_eq!(sums.get(1).map(|sums| sums[7]), Some(2));
        assert_eq!(sums.iter().map(|(group, _)| group).collect::<Vec<_>>(), [1, u16::MAX]);
        assert_eq!(format!("{sums:?}"), "{(1, 7): 2, (65535, 0): 1}");
    }
}
