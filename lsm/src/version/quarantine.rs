//! Key ranges whose newest values may be lost, because a block that held them is damaged or cannot
//! be read.
//!
//! Without quarantine a damaged block would turn into a wrong result: an older version of a key
//! would reappear, or the key would seem absent. So a version of a quarantined key counts only if
//! it is newer than everything that the damaged block can have held; otherwise reads fail and name
//! file and offset. Ranges are stored in the manifest and outlive their table: compaction carries
//! over what it can read and skips the damaged blocks. Only the caller lifts a quarantine, by
//! accepting the loss: of everything, or of a key range that it has restored from another replica.

use super::edit::TableMeta;
use crate::{Error, KeyspaceId, Result, ScanRange, Seq, TableId};
use std::ops::Bound;
use std::path::Path;
use std::rc::Rc;

/// [`DamagedRange::offset`] of a whole table.
pub const WHOLE_TABLE: u64 = u64::MAX;
/// [`DamagedRange::table`] if a change of cores has not linked the table, or the damaged blob is
/// the anchor of a patch. Numbers start at 1.
pub const NO_TABLE: TableId = TableId(0);

/// The keys of a damaged block, or of a table that cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    pub keyspace: KeyspaceId,
    /// A uid would be ambiguous: two changes of cores can bring several parts of one file into an
    /// engine, and the quarantine covers the keys of only one part.
    pub table: TableId,
    /// File offset of the damaged block, or [`WHOLE_TABLE`].
    pub offset: u64,
    /// Highest sequence number that the damaged data can have had.
    pub through: Seq,
    /// Name of the file when the damage was found.
    pub file: Rc<str>,
    /// Inclusive lower bound of the damaged keys.
    pub start: Rc<[u8]>,
    /// Exclusive upper bound of the damaged keys.
    pub end: Rc<[u8]>,
}

/// A damaged block whose loss was accepted for some or all of its keys. Reads skip the block while
/// its table exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptedLoss {
    pub keyspace: KeyspaceId,
    pub table: TableId,
    /// File offset of the block.
    pub offset: u64,
}

impl AcceptedLoss {
    /// `None` for a whole table, which has no readable blocks.
    pub fn of(damaged: &DamagedRange) -> Option<Self> {
        let offset = damaged.block_offset()?;
        Some(AcceptedLoss { keyspace: damaged.keyspace, table: damaged.table, offset })
    }
}

impl DamagedRange {
    /// A table that cannot be opened. `flushed` is the newest flushed entry of its keyspace.
    pub fn whole_table(meta: &TableMeta, path: &Path, flushed: Seq) -> Self {
        DamagedRange {
            keyspace: meta.keyspace,
            table: meta.id,
            offset: WHOLE_TABLE,
            through: flushed,
            file: file_name(path),
            start: meta.first.clone(),
            end: key_after(&meta.last),
        }
    }

    /// File offset of the block; `None` for a whole table.
    pub fn block_offset(&self) -> Option<u64> {
        (self.offset != WHOLE_TABLE).then_some(self.offset)
    }

    pub fn overlaps(&self, range: &ScanRange) -> bool {
        *range.start < *self.end && range.end.as_ref().is_none_or(|end| *self.start < **end)
    }

    pub fn overlaps_any(&self, ranges: &[ScanRange]) -> bool {
        ranges.iter().any(|range| self.overlaps(range))
    }

    fn overlaps_bounds(&self, from: &[u8], to: Bound<&[u8]>) -> bool {
        let is_reached = match to {
            Bound::Included(to) => *self.start <= *to,
            Bound::Excluded(to) => *self.start < *to,
            Bound::Unbounded => true,
        };
        from < &*self.end && is_reached
    }

    /// Whether the damaged data may hold a newer version of `key` than `found`.
    fn can_hide(&self, key: &[u8], found: Option<Seq>) -> bool {
        *self.start <= *key && *key < *self.end && found.is_none_or(|seq| seq <= self.through)
    }

    /// The parts of the damaged range before and after `range`.
    pub fn without(&self, range: &ScanRange) -> impl Iterator<Item = DamagedRange> {
        let before =
            DamagedRange { end: self.end.clone().min((*range.start).into()), ..self.clone() };
        let after = range.end.as_ref().map(|end| DamagedRange {
            start: self.start.clone().max((**end).into()),
            ..self.clone()
        });
        [Some(before), after].into_iter().flatten().filter(|part| part.start < part.end)
    }

    /// The error of reads that need a damaged key.
    fn to_error(&self, dir: &Path) -> Error {
        let (offset, what) = match self.offset {
            WHOLE_TABLE => (0, "the table is damaged and the key is quarantined"),
            offset => (offset, "the block is damaged and the key is quarantined"),
        };
        Error::corruption(&dir.join(&*self.file), offset, what)
    }
}

/// The smallest key after `key`.
pub fn key_after(key: &[u8]) -> Rc<[u8]> {
    [key, &[0]].concat().into()
}

pub fn file_name(path: &Path) -> Rc<str> {
    path.file_name().unwrap_or_default().to_string_lossy().into()
}

/// The damaged ranges of one keyspace.
#[derive(Debug, Clone, Default)]
pub struct Quarantine(Rc<[DamagedRange]>);

impl Quarantine {
    /// Selects the ranges of `keyspace`.
    pub fn new(damaged: &[DamagedRange], keyspace: KeyspaceId) -> Self {
        Quarantine(damaged.iter().filter(|range| range.keyspace == keyspace).cloned().collect())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn ranges(&self) -> &[DamagedRange] {
        &self.0
    }

    /// The first `max` key ranges, ascending and disjoint.
    pub fn list_key_ranges(&self, max: usize) -> Vec<ScanRange> {
        let mut ranges: Vec<&DamagedRange> = self.0.iter().collect();
        ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<(&[u8], &[u8])> = Vec::new();
        for range in ranges {
            let is_full = merged.len() == max;
            match merged.last_mut() {
                Some((_, end)) if *range.start <= **end => *end = (*end).max(&*range.end),
                _ if is_full => break,
                _ => merged.push((&*range.start, &*range.end)),
            }
        }
        let to_range = |(start, end): (&[u8], &[u8])| ScanRange {
            start: start.to_vec(),
            end: Some(end.to_vec()),
        };
        merged.into_iter().map(to_range).collect()
    }

    /// File offsets of the damaged blocks of a table.
    pub fn block_offsets(&self, table: TableId) -> impl Iterator<Item = u64> {
        self.0.iter().filter(move |range| range.table == table).map(|range| range.offset)
    }

    /// Fails if the newest version of `key` may be lost. `found` is the newest one in the tables.
    pub fn check_key(&self, dir: &Path, key: &[u8], found: Option<Seq>) -> Result<()> {
        self.0
            .iter()
            .find(|range| range.can_hide(key, found))
            .map_or(Ok(()), |range| Err(range.to_error(dir)))
    }

    /// Fails if a key from `from` (inclusive) to `to` may be lost.
    pub fn check_range(&self, dir: &Path, from: &[u8], to: Bound<&[u8]>) -> Result<()> {
        self.0
            .iter()
            .find(|range| range.overlaps_bounds(from, to))
            .map_or(Ok(()), |range| Err(range.to_error(dir)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_quarantine() -> Quarantine {
        let range = DamagedRange {
            keyspace: KeyspaceId(3),
            table: TableId(7),
            offset: 4096,
            through: Seq(50),
            file: "000007.sst".into(),
            start: (*b"d").into(),
            end: key_after(b"g"),
        };
        assert_eq!(Quarantine::new(std::slice::from_ref(&range), KeyspaceId::DEFAULT).len(), 0);
        Quarantine::new(&[range], KeyspaceId(3))
    }

    #[test]
    fn only_versions_newer_than_the_damage_are_trusted() {
        let quarantine = build_quarantine();
        let dir = Path::new("/d");
        assert!(quarantine.check_key(dir, b"c", None).is_ok());
        assert!(quarantine.check_key(dir, b"h", Some(Seq(3))).is_ok());
        assert!(quarantine.check_key(dir, b"e", Some(Seq(51))).is_ok());
        for found in [None, Some(Seq(50)), Some(Seq(2))] {
            let Err(Error::Corruption { path, offset, .. }) =
                quarantine.check_key(dir, b"e", found)
            else {
                panic!("{found:?} was trusted")
            };
            assert_eq!(path, Path::new("/d/000007.sst"));
            assert_eq!(offset, 4096);
        }
    }

    fn build_range(start: &[u8], end: Option<&[u8]>) -> ScanRange {
        ScanRange { start: start.to_vec(), end: end.map(<[u8]>::to_vec) }
    }

    #[test]
    fn accepted_part_is_cut_out() {
        let damaged = &build_quarantine().0[0];
        let left = |start: &[u8], end: Option<&[u8]>| {
            let accepted = build_range(start, end);
            let parts: Vec<_> = damaged.without(&accepted).collect();
            assert_eq!(damaged.overlaps(&accepted), parts != [damaged.clone()]);
            Quarantine(parts.into()).list_key_ranges(9)
        };
        let end = Some(&b"g\0"[..]);
        assert_eq!(left(b"", None), []);
        assert_eq!(left(b"d", end), []);
        assert_eq!(left(b"e", Some(b"f")), [build_range(b"d", Some(b"e")), build_range(b"f", end)]);
        assert_eq!(left(b"", Some(b"f")), [build_range(b"f", end)]);
        assert_eq!(left(b"g", None), [build_range(b"d", Some(b"g"))]);
        assert_eq!(left(b"a", Some(b"d")), [build_range(b"d", end)]);
        assert_eq!(left(b"g\0", None), [build_range(b"d", end)]);
    }

    #[test]
    fn listed_ranges_are_ascending_disjoint_and_bounded() {
        let damaged = build_quarantine().0[0].clone();
        let part = |start: &[u8], end: &[u8]| DamagedRange {
            start: start.into(),
            end: end.into(),
            ..damaged.clone()
        };
        let all = [part(b"x", b"y"), part(b"b", b"d"), part(b"a", b"c"), part(b"d", b"e")];
        let quarantine = Quarantine(all.into());
        assert_eq!(quarantine.list_key_ranges(1), [build_range(b"a", Some(b"e"))]);
        let both = [build_range(b"a", Some(b"e")), build_range(b"x", Some(b"y"))];
        assert_eq!(quarantine.list_key_ranges(2), both);
        assert_eq!(quarantine.list_key_ranges(0), []);
    }

    #[test]
    fn scan_fails_if_it_passes_a_damaged_key() {
        let quarantine = build_quarantine();
        let dir = Path::new("/d");
        let key = |key: &'static [u8]| Bound::Included(key);
        assert!(quarantine.check_range(dir, b"a", key(b"c")).is_ok());
        assert!(quarantine.check_range(dir, b"a", Bound::Excluded(b"d")).is_ok());
        assert!(quarantine.check_range(dir, b"gg", Bound::Unbounded).is_ok());
        for (from, to) in [(b"a", key(b"d")), (b"g", key(b"z")), (b"a", Bound::Unbounded)] {
            assert!(quarantine.check_range(dir, from, to).is_err());
        }
    }
}
