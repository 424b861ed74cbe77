//! The files of an engine directory: their kinds by name, and whether the WAL is complete.

use std::path::Path;

use super::{Finding, WalReport};
use crate::blob::parse_blob_uid;
use crate::version::manifest::parse_manifest_number;
use crate::version::parse_table_id;
use crate::wal::{find_early_end, find_gap, parse_segment_id};
use crate::{TableId, TableUid};

/// Kind of a file in an engine directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EngineFile {
    /// Holds the number in the file name.
    Manifest(u64),
    /// Holds the number in the file name.
    WalSegment(u64),
    Table(TableId),
    Blob(TableUid),
    /// An SSTable kept for the operator after damage; no engine reads it.
    DamagedTable,
}

impl EngineFile {
    /// `None` if an engine writes no file of this name.
    pub fn of(path: &Path) -> Option<Self> {
        (parse_manifest_number(path).map(EngineFile::Manifest))
            .or_else(|| parse_segment_id(path).map(EngineFile::WalSegment))
            .or_else(|| parse_table_id(path).map(EngineFile::Table))
            .or_else(|| parse_blob_uid(path).map(EngineFile::Blob))
            .or_else(|| parse_damaged_table_id(path).map(|_| EngineFile::DamagedTable))
    }
}

fn parse_damaged_table_id(path: &Path) -> Option<TableId> {
    let table = path.file_name()?.to_str()?.strip_suffix(".damaged")?;
    parse_table_id(Path::new(table))
}

/// Checks that WAL segments follow each other without a gap from generation `floor` on. Takes the
/// reports of the segments that a restart would read, ascending by generation. Returns findings
/// with the index of their segment.
pub fn check_segment_order(segments: &[WalReport], floor: u64) -> Vec<(usize, Finding)> {
    let mut findings = Vec::new();
    let mut expected = floor;
    for (i, segment) in segments.iter().enumerate() {
        if let Some(what) = find_gap(expected, segment.generation) {
            findings.push((i, Finding::damage(0, &what)));
        } else if let Some(previous) = i.checked_sub(1).map(|i| &segments[i])
            && let Some(what) = find_early_end(previous.last, segment.before)
        {
            findings.push((i - 1, Finding::damage(previous.end, &what)));
        }
        expected = segment.generation.saturating_add(1);
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Seq;

    #[test]
    fn file_kind_is_recognized_by_name() {
        let of = |name: &str| EngineFile::of(Path::new("/d").join(name).as_path());
        assert_eq!(of("MANIFEST-000007"), Some(EngineFile::Manifest(7)));
        assert_eq!(of("000003.wal"), Some(EngineFile::WalSegment(3)));
        assert_eq!(of("000004.sst"), Some(EngineFile::Table(TableId(4))));
        assert_eq!(of("000004.sst.damaged"), Some(EngineFile::DamagedTable));
        for other in ["x.sst", "000004.sst.old", "x.damaged", "LOCK", "000004"] {
            assert_eq!(of(other), None, "{other}");
        }
    }

    #[test]
    fn missing_or_truncated_segment_is_found() {
        let segment = |generation: u64, before: u64, last: u64| WalReport {
            uid: Some(1),
            generation,
            before: Seq(before),
            last: Seq(last),
            end: 8192,
            ..WalReport::default()
        };
        let check = |segments: &[WalReport]| {
            let findings = check_segment_order(segments, 5);
            findings.into_iter().map(|(i, finding)| (i, finding.offset)).collect::<Vec<_>>()
        };
        assert_eq!(check(&[]), []);
        assert_eq!(check(&[segment(5, 10, 20), segment(6, 20, 30)]), []);
        assert_eq!(check(&[segment(6, 10, 20)]), [(0, 0)], "the first is missing");
        assert_eq!(check(&[segment(5, 10, 20), segment(7, 20, 30)]), [(1, 0)]);
        assert_eq!(check(&[segment(5, 10, 19), segment(6, 20, 30)]), [(0, 8192)]);
        assert_eq!(check(&[segment(5, 1, 2), segment(5, 1, 2)]), [(1, 0)], "duplicate segment");
    }
}
