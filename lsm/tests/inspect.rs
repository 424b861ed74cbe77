//! The offline readers on intact, truncated and damaged files.
#![allow(clippy::unwrap_used)] // a failed step fails the test

use coronet_lsm::inspect::{check_manifest, check_segment, check_table};
use std::path::Path;

const TABLE: &str = "000001.sst";
/// The first of these WAL segments is full.
const SEGMENTS: [&str; 2] = ["000006.wal", "000010.wal"];
const MANIFEST: &str = "MANIFEST-000001";

fn read_golden_file(name: &str) -> Vec<u8> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/current");
    std::fs::read(dir.join(name)).unwrap()
}

#[test]
fn intact_files_have_no_findings() {
    let mut entries = 0;
    let table = check_table(&read_golden_file(TABLE), |_, _| entries += 1);
    let info = table.info.unwrap();
    assert!(table.findings.is_empty(), "{:?}", table.findings);
    assert_eq!(entries, info.entries);
    assert_eq!(table.version, 7);
    assert_eq!(table.blocks.iter().map(|block| block.entries).sum::<u64>(), entries);
    for name in SEGMENTS {
        let mut items = 0;
        let wal = check_segment(&read_golden_file(name), |_| items += 1);
        assert!(wal.findings.is_empty() && wal.records > 0 && !wal.has_torn_tail, "{wal:?}");
        assert_eq!(items, wal.batches + wal.records);
    }
    let manifest = check_manifest(&read_golden_file(MANIFEST), Some(1), |_| {});
    assert!(manifest.findings.is_empty(), "{manifest:?}");
    assert_eq!(manifest.live.len(), 4);
    assert_eq!(manifest.records, 13);
    assert_eq!(manifest.quarantined_ranges, 1);
}

#[test]
fn manifest_whose_number_differs_from_its_name_is_reported() {
    assert_eq!(check_manifest(&read_golden_file(MANIFEST), Some(2), |_| {}).findings.len(), 1);
}

#[test]
fn truncated_files_are_reported() {
    let table = read_golden_file(TABLE);
    for len in (0..table.len()).step_by(512) {
        assert!(!check_table(&table[..len], |_, _| {}).findings.is_empty(), "{len}");
    }
    let manifest = read_golden_file(MANIFEST);
    for len in (4..8192).step_by(100) {
        assert!(!check_manifest(&manifest[..len], None, |_| {}).findings.is_empty(), "{len}");
    }
    assert!(!check_segment(&read_golden_file(SEGMENTS[0])[..100], |_| {}).findings.is_empty());
}

#[test]
fn flipped_table_byte_is_reported_and_never_yields_a_wrong_entry() {
    let table = read_golden_file(TABLE);
    let check = |bytes: &[u8]| {
        let mut entries = Vec::new();
        let report = check_table(bytes, |_, e| entries.push((e.key.to_vec(), e.value.to_vec())));
        (report.findings.is_empty(), entries)
    };
    let (_, expected) = check(&table);
    for at in 0..table.len() {
        let mut flipped = table.clone();
        flipped[at] ^= 0x20;
        let (is_clean, found) = check(&flipped);
        assert!(!is_clean, "flip at {at} was not reported");
        assert!(found.iter().all(|entry| expected.contains(entry)), "flip at {at}: wrong entry");
    }
}

#[test]
fn damaged_batch_is_corruption_before_intact_ones_and_a_torn_tail_at_the_end() {
    let segment = read_golden_file(SEGMENTS[0]);
    let intact = check_segment(&segment, |_| {});
    assert!(intact.batches >= 2, "{intact:?}");
    let mut damaged = segment.clone();
    damaged[4096 + 70] ^= 1;
    let report = check_segment(&damaged, |_| {});
    assert_eq!(report.batches, 0, "{report:?}");
    assert_eq!(report.findings.len(), 1, "{report:?}");
    assert_eq!(report.findings[0].offset, 4096);
    let mut torn = segment;
    torn[intact.end as usize - 4096 + 70] ^= 1;
    let report = check_segment(&torn, |_| {});
    assert!(report.findings.is_empty() && report.has_torn_tail, "{report:?}");
    assert_eq!(report.batches, intact.batches - 1);
}
