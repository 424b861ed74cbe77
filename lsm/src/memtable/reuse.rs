//! A new value takes the memory of a replaced one that no reader can see. So a hot key fills the
//! memtable about once, and the limit of the WAL bounds the time between two flushes.

use super::arena::Span;
use super::{Memtable, NO_RECORD, Version};
use crate::prefetch::{prefetch, prefetch_bytes};
use crate::{EntryKind, EntryRef, Seq};
use coronet_probe::{Bug, seeded};
use std::collections::VecDeque;
use std::ops::Range;

/// Shorter values take too little memory for the work of a reuse.
const REUSED_BYTES: Range<usize> = 128..64 << 10;
/// The sizes of a class share their 5 highest bits, so a value wastes at most 1/16 of its length.
const CLASS_BITS: u32 = 4;

/// By the size class of a replaced value: the version that has replaced it, oldest first.
#[derive(Debug, Default)]
pub(super) struct Successors(Vec<VecDeque<u32>>);

/// Where a new version is stored.
struct Placement {
    value: Span,
    spare_bytes: u16,
    /// A record to which nothing refers.
    record: Option<u32>,
}

#[inline]
fn classify(bytes: usize) -> Option<usize> {
    REUSED_BYTES.contains(&bytes).then(|| {
        let doublings = (bytes.ilog2() - REUSED_BYTES.start.ilog2()) as usize;
        let fraction = (bytes >> (bytes.ilog2() - CLASS_BITS)) % (1 << CLASS_BITS);
        doublings << CLASS_BITS | fraction
    })
}

impl Memtable {
    /// Inserts a version that is newer than all others. From now on, only the holder of a
    /// [`SnapshotPin`](super::SnapshotPin) may read at a sequence number below `committed`.
    pub(crate) fn insert_newest(&mut self, entry: &EntryRef<'_>, hash: u64, committed: Seq) {
        self.deletes += u64::from(entry.kind == EntryKind::Delete);
        let Some(key) = self.find_key(entry.key, hash) else { return self.add_key(*entry, hash) };
        let reused = self.try_reuse(entry.value, committed);
        let Placement { value, spare_bytes, record } = reused.unwrap_or_else(|| Placement {
            value: self.arena.push(b"", entry.value).1,
            spare_bytes: 0,
            record: None,
        });
        let newest = &mut self.keys[key].newest;
        let older = *newest;
        let version = Version { older, spare_bytes, ..Version::new(entry, key, value) };
        *newest = match record {
            Some(vacant) => {
                self.versions[vacant] = version;
                vacant
            }
            None => self.versions.push(version),
        };
        let replaced = &self.versions[older];
        debug_assert!(replaced.seq < entry.seq);
        if let Some(class) =
            classify(replaced.value.len as usize).filter(|_| replaced.revision.is_none())
        {
            if self.successors.0.len() <= class {
                self.successors.0.resize_with(class + 1, VecDeque::new);
            }
            self.successors.0[class].push_back(*newest);
            self.revisions.charged_bytes += size_of::<u32>();
        }
    }

    /// Stores `value` over the oldest replaced one of its class.
    /// One that is too short, or that a scan sees, stays until the flush.
    #[inline]
    fn try_reuse(&mut self, value: &[u8], committed: Seq) -> Option<Placement> {
        let queue = self.successors.0.get_mut(classify(value.len())?)?;
        let successor = *queue.front()?;
        let Version { seq: replaced_at, older, value: next_value, .. } = self.versions[successor];
        if replaced_at > committed && !seeded(Bug::VisibleValueReused) {
            return None;
        }
        queue.pop_front();
        self.revisions.charged_bytes -= size_of::<u32>();
        // The next values have left the CPU's cache while they waited for the commit.
        let find_replaced = |at: usize| Some(&self.versions[self.versions[*queue.get(at)?].older]);
        find_replaced(1).into_iter().for_each(prefetch);
        find_replaced(0).into_iter().for_each(|next| prefetch_bytes(self.arena.get(next.value)));
        let old = &mut self.versions[older];
        let spare_bytes =
            (old.value.len as usize + usize::from(old.spare_bytes)).checked_sub(value.len())?;
        if self.revisions.is_pinned(&(old.seq..replaced_at)) {
            return None;
        }
        let span = Span { len: value.len() as u32, ..old.value };
        old.value.len = 0;
        // A queue may refer to a version that has an older one, and a successor that was reused has
        // passed its link on.
        let is_vacant = old.older == NO_RECORD && next_value.len > 0 && !self.revisions.has_pins();
        // A cursor on the old version still finds its way.
        self.versions[successor].older = old.older;
        self.arena.get_mut(span).copy_from_slice(value);
        let spare_bytes = spare_bytes as u16; // below 1/16 of 64 KiB
        Some(Placement { value: span, spare_bytes, record: is_vacant.then_some(older) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_hash;

    /// Values of two sizes are reused out of order.
    #[test]
    fn records_are_reused_only_without_a_scan_and_chains_stay_within_their_keys() {
        for (sizes, has_scan, records) in
            [(1, false, 200..300), (1, true, 3000..3001), (2, false, 200..3000)]
        {
            let mut table = Memtable::new();
            let _pin = has_scan.then(|| table.pin_snapshot(Seq(0)));
            let mut newest = std::collections::BTreeMap::new();
            for seq in 1..=3000_u64 {
                let draw = key_hash(&seq.to_le_bytes());
                let key = [(draw.min(draw.rotate_left(20)) / (u64::MAX / 210)) as u8];
                let value = vec![seq as u8; 200 << (draw % sizes)];
                let entry =
                    EntryRef { key: &key, seq: Seq(seq), kind: EntryKind::Put, value: &value };
                table.insert_newest(&entry, key_hash(&key), Seq((seq - 1) / 50 * 50));
                newest.insert(key, value);
                let all = std::iter::successors(table.first(), |pos| table.next(*pos));
                let ranks = all.map(|pos| (table.entry(pos).key, !table.entry(pos).seq.0));
                assert!(ranks.is_sorted_by(|a, b| a < b), "{seq}");
            }
            for (key, value) in newest {
                assert_eq!(table.get(&key, key_hash(&key), Seq(3000)).unwrap().value, value);
            }
            assert!(records.contains(&table.len()), "{}", table.len());
        }
    }

    #[test]
    fn committed_and_pinned_readers_see_their_values_of_any_size() {
        let mut table = Memtable::new();
        let (mut history, mut pins, mut committed) = (Vec::new(), VecDeque::new(), 0);
        for seq in 1..20_000_u64 {
            let draw = |salt: u64, limit| key_hash(&(seq << 8 | salt).to_le_bytes()) % limit;
            let len = [0, 120, 1000, 65_490][draw(0, 31) as usize / 10] + draw(1, 50) as usize;
            let (key, value) = ([draw(2, 8) as u8], vec![seq as u8; len]);
            let entry = EntryRef { key: &key, seq: Seq(seq), kind: EntryKind::Put, value: &value };
            match draw(3, 20) {
                0 => table.insert_revision(
                    entry.into(),
                    crate::write::Revision::Similar,
                    Seq(committed),
                ),
                _ => table.insert_newest(&entry, key_hash(&key), Seq(committed)),
            }
            history.push((key, value));
            for at in
                pins.iter().map(|pin: &super::super::SnapshotPin| pin.0).chain([committed, seq])
            {
                for key in (0..8).map(|key| [key]) {
                    let expected = history[..at as usize].iter().rfind(|it| it.0 == key);
                    let found = table.get(&key, key_hash(&key), Seq(at));
                    assert!(found.map(|it| it.value) == expected.map(|it| &it.1[..]), "{seq}");
                }
            }
            committed = committed.max(seq.saturating_sub(draw(4, 60)));
            if draw(5, 300) == 0 {
                pins.push_front(table.pin_snapshot(Seq(committed)));
                pins.truncate(2);
            }
        }
        let written: usize = history.iter().map(|(_, value)| value.len()).sum();
        assert!(table.bytes() < written / 2, "{} of {written}", table.bytes());
    }
}
