//! Fuzz targets: one function for each decoder of untrusted bytes.
//!
//! A decoder must not panic or allocate more memory than the input has bytes. Where the format is
//! canonical, decoded values must encode to the same bytes. Formats with a checksum are fuzzed
//! with a valid one, because random bytes never pass the check.

use crate::env::PAGE_BYTES;
use crate::inspect::{check_blob_file, check_manifest, check_segment_contents, check_table};
use crate::sums::Addition;
use crate::table::raw;
use crate::version::edit::VersionEdit;
use crate::write::{RecordChange, Records, WriteBatch};
use crate::{CompactionPolicy, EntryKind, Millis};

pub type Entry = fn(&[u8]);

/// All targets with their names.
pub const ENTRIES: &[(&str, Entry)] = &[
    ("table_file", fuzz_table_file),
    ("table_footer", fuzz_table_footer),
    ("table_block", raw::fuzz_block),
    ("table_index", raw::fuzz_index),
    ("table_filter", raw::fuzz_filter),
    ("blob_file", fuzz_blob_file),
    ("wal_segment", fuzz_wal_segment),
    ("wal_records", fuzz_wal_records),
    ("manifest_file", fuzz_manifest_file),
    ("manifest_edit", fuzz_manifest_edit),
    ("policy_text", fuzz_policy_text),
];

/// Checks that any bytes yield the properties of an SSTable or a finding.
pub fn fuzz_table_file(bytes: &[u8]) {
    let report = check_table(bytes, |_, _| {});
    assert!(report.info.is_some() || !report.findings.is_empty());
}

/// Seals the bytes as a footer, so that they pass the checksum.
pub fn fuzz_table_footer(bytes: &[u8]) {
    let mut file = vec![0; 2 * PAGE_BYTES];
    let footer = &mut file[PAGE_BYTES..];
    let used = bytes.len().min(PAGE_BYTES);
    footer[..used].copy_from_slice(&bytes[..used]);
    raw::seal_footer(&mut file);
    fuzz_table_file(&file);
}

pub fn fuzz_blob_file(bytes: &[u8]) {
    let report = check_blob_file(bytes, |_, _| {});
    assert!(report.piece_bytes <= bytes.len() as u64);
}

pub fn fuzz_wal_segment(bytes: &[u8]) {
    let mut records = 0;
    let report = check_segment_contents(bytes, |_| records += 1);
    assert_eq!(report.batches + report.records, records);
}

pub fn fuzz_wal_records(bytes: &[u8]) {
    let mut batch = WriteBatch::new();
    let mut is_valid = true;
    for record in Records::new(bytes) {
        match record {
            Ok(record) => {
                batch.in_keyspace(record.keyspace);
                match record.change {
                    RecordChange::Patch { key, patch } => {
                        crate::patch::apply_patch(key, patch);
                        crate::patch::Anchor::split(patch);
                        batch.push_record(record);
                    }
                    RecordChange::Addition(Addition { group, slot, delta }) => {
                        batch.add(group, slot, delta);
                    }
                    RecordChange::Entry { kind, key, value } => {
                        push_entry(&mut batch, kind, key, value)
                    }
                }
            }
            Err(offset) => {
                assert!(offset < bytes.len());
                is_valid = false;
            }
        }
    }
    // The input may encode lengths with more bytes than necessary.
    assert!(!is_valid || batch.bytes() <= bytes.len());
}

fn push_entry(batch: &mut WriteBatch, kind: EntryKind, key: &[u8], value: &[u8]) {
    match (kind, value.split_first_chunk()) {
        (EntryKind::PutUntil, Some((expiry, value))) => {
            batch.put_until(key, value, Millis(u64::from_le_bytes(*expiry)));
        }
        (EntryKind::Delete, _) => batch.delete(key),
        _ => batch.put(key, value),
    }
}

pub fn fuzz_manifest_file(bytes: &[u8]) {
    let report = check_manifest(bytes, None, |_| {});
    assert!(report.uid.is_some() || !report.findings.is_empty());
}

pub fn fuzz_manifest_edit(bytes: &[u8]) {
    if let Ok(edit) = VersionEdit::decode(bytes) {
        assert_eq!(VersionEdit::decode(&edit.encode()), Ok(edit));
    }
}

pub fn fuzz_policy_text(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(policy) = text.parse::<CompactionPolicy>()
    {
        assert_eq!(policy.to_string().parse::<CompactionPolicy>().as_ref(), Ok(&policy));
    }
}
