//! Checks a manifest, record by record.

use super::Finding;
use crate::env::PAGE_BYTES;
use crate::error::describe_version;
use crate::version::edit::VersionEdit;
use crate::version::manifest::{RECORD_HEADER_BYTES, decode_header, read_record};
use crate::version::manifest_state::ManifestState;
use crate::{Error, GroupSums, KeyspaceId, ScanRange, Seq, TableId, TableUid};
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManifestItem<'a> {
    /// Start of a record.
    Record {
        offset: u64,
        /// Newest sequence number when the record was written.
        last_seq: Seq,
        /// First WAL generation that a restart needs.
        wal_floor: u64,
    },
    /// A keyspace was created or its options changed.
    Defined {
        keyspace: KeyspaceId,
    },
    /// A keyspace was dropped with all of its tables.
    Dropped {
        keyspace: KeyspaceId,
    },
    Flushed {
        keyspace: KeyspaceId,
        /// Everything up to this sequence number is in SSTables.
        through: Seq,
    },
    Added {
        keyspace: KeyspaceId,
        level: u8,
        /// A higher run is newer, within the level.
        run: u64,
        id: TableId,
        uid: TableUid,
        /// Inclusive lower bound of the visible keys.
        first: &'a [u8],
        /// Inclusive upper bound of the visible keys.
        last: &'a [u8],
    },
    Removed {
        id: TableId,
    },
    /// Keys went into quarantine.
    Quarantined {
        /// Name of the damaged file.
        file: &'a str,
        /// File offset of the damaged block; `None` for the whole table.
        offset: Option<u64>,
        start: &'a [u8],
        /// First key after the range.
        end: &'a [u8],
    },
    /// The loss of the quarantined keys of a range was accepted.
    QuarantineLifted {
        keyspace: KeyspaceId,
        range: &'a ScanRange,
    },
    /// A damaged block of a live table that reads skip.
    AcceptedLoss {
        keyspace: KeyspaceId,
        table: TableId,
        offset: u64,
    },
    /// Sums of a group changed, or are stored at the start of a manifest.
    Sums {
        keyspace: KeyspaceId,
        group: u16,
        /// The amount added to each sum of the group.
        deltas: &'a GroupSums,
    },
    /// The compaction policy changed.
    Policy {
        keyspace: KeyspaceId,
        text: &'a str,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestReport {
    /// `None` if the header cannot be read.
    pub uid: Option<u64>,
    /// Number of intact records.
    pub records: u64,
    /// Live tables after the last record.
    pub live: Vec<(TableId, TableUid)>,
    /// The blob files that live tables refer to, with the bytes of all their pieces.
    pub blob_files: BTreeMap<TableUid, u64>,
    /// First WAL generation that a restart needs.
    pub wal_floor: u64,
    /// Key ranges in quarantine.
    pub quarantined_ranges: u64,
    /// Header or first record is incomplete: the manifest was never in use, and an engine opens the
    /// previous one.
    pub is_unfinished: bool,
    /// End of the intact records.
    pub end: u64,
    /// An edit that was never committed was partly written after the last intact record.
    pub has_torn_tail: bool,
    pub findings: Vec<Finding>,
}

/// Describes the format version of a manifest that another release wrote; `None` for other bytes.
pub fn check_manifest_version(bytes: &[u8]) -> Option<Finding> {
    let Err(Error::UnknownVersion { found, supported, .. }) =
        decode_header(bytes, Path::new(""), None)
    else {
        return None;
    };
    Some(Finding::new(8, format!("has {}", describe_version(found, supported))))
}

/// Checks a whole manifest. `number` is the one in its name, if known.
pub fn check_manifest(
    bytes: &[u8],
    number: Option<u64>,
    visit: impl FnMut(ManifestItem<'_>),
) -> ManifestReport {
    check_records(bytes, number, VersionEdit::decode, visit)
}

/// Like [`check_manifest`], but verifies only the checksum of the sums.
pub fn skim_manifest(bytes: &[u8]) -> ManifestReport {
    check_records(bytes, None, VersionEdit::decode_without_sums, |_| {})
}

fn check_records(
    bytes: &[u8],
    number: Option<u64>,
    decode: fn(&[u8]) -> Result<VersionEdit, usize>,
    mut visit: impl FnMut(ManifestItem<'_>),
) -> ManifestReport {
    let mut report = ManifestReport::default();
    let uid = match decode_header(bytes, Path::new(""), number) {
        Ok(Some(uid)) => uid,
        Ok(None) => {
            report.is_unfinished = true;
            report.findings.push(Finding::damage(0, "the header page is truncated or damaged"));
            return report;
        }
        Err(error) => {
            report.findings.push(Finding::new(8, error.to_string()));
            return report;
        }
    };
    report.uid = Some(uid);
    let mut state = ManifestState::default();
    let mut at = PAGE_BYTES;
    while let Some(payload) = read_record(bytes, at, uid, Some(report.records)) {
        match decode(payload) {
            Ok(edit) => {
                visit_edit(at as u64, &edit, &mut visit);
                if let Err(what) = state.apply(&edit) {
                    report.findings.push(Finding::damage(at as u64, &what));
                }
            }
            Err(offset) => {
                let at = (at + RECORD_HEADER_BYTES + offset) as u64;
                report.findings.push(Finding::damage(at, "manifest edit cannot be decoded"));
            }
        }
        at += (RECORD_HEADER_BYTES + payload.len()).next_multiple_of(PAGE_BYTES);
        report.records += 1;
    }
    report.end = at as u64;
    report.live = state.tables.iter().map(|table| (table.id, table.uid)).collect();
    report.blob_files = state.blob_files();
    report.wal_floor = state.counters.wal_floor;
    report.quarantined_ranges = state.damaged.len() as u64;
    let tail = bytes.get(at..).unwrap_or_default();
    report.has_torn_tail = tail.iter().any(|byte| *byte != 0);
    let later = (PAGE_BYTES..tail.len())
        .step_by(PAGE_BYTES)
        .find(|n| read_record(tail, *n, uid, None).is_some());
    if let Some(later) = later {
        let what = format!("manifest record is damaged, an intact one follows at {}", at + later);
        report.findings.push(Finding::damage(at as u64, &what));
    } else if report.records == 0 {
        report.is_unfinished = true;
        report
            .findings
            .push(Finding::damage(at as u64, "the first record is truncated or damaged"));
    }
    if !bytes.len().is_multiple_of(PAGE_BYTES) {
        let what = format!("the file is truncated inside a page of {PAGE_BYTES} bytes");
        report.findings.push(Finding::damage(bytes.len() as u64, &what));
    }
    report
}

fn visit_edit(offset: u64, edit: &VersionEdit, visit: &mut impl FnMut(ManifestItem<'_>)) {
    visit(ManifestItem::Record {
        offset,
        last_seq: edit.counters.last_seq,
        wal_floor: edit.counters.wal_floor,
    });
    edit.removed.iter().for_each(|id| visit(ManifestItem::Removed { id: *id }));
    edit.dropped.iter().for_each(|id| visit(ManifestItem::Dropped { keyspace: *id }));
    edit.defined.iter().for_each(|(id, _)| visit(ManifestItem::Defined { keyspace: *id }));
    for table in &edit.added {
        visit(ManifestItem::Added {
            keyspace: table.keyspace,
            level: table.level,
            run: table.run,
            id: table.id,
            uid: table.uid,
            first: &table.first,
            last: &table.last,
        });
    }
    for (id, text) in &edit.policies {
        visit(ManifestItem::Policy { keyspace: *id, text });
    }
    for (keyspace, range) in &edit.accepted {
        visit(ManifestItem::QuarantineLifted { keyspace: *keyspace, range });
    }
    for (id, through) in &edit.flushed {
        visit(ManifestItem::Flushed { keyspace: *id, through: *through });
    }
    for (keyspace, sums) in &edit.sums {
        for (group, deltas) in sums.iter() {
            visit(ManifestItem::Sums { keyspace: *keyspace, group, deltas });
        }
    }
    for range in &edit.damaged {
        visit(ManifestItem::Quarantined {
            file: &range.file,
            offset: range.block_offset(),
            start: &range.start,
            end: &range.end,
        });
    }
    for block in &edit.accepted_losses {
        visit(ManifestItem::AcceptedLoss {
            keyspace: block.keyspace,
            table: block.table,
            offset: block.offset,
        });
    }
}
