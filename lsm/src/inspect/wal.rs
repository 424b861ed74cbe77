//! Checks a WAL segment, batch by batch.

use super::Finding;
use crate::env::PAGE_BYTES;
use crate::sums::Addition;
use crate::wal::format::{BATCH_HEADER_BYTES, BatchHeader, SegmentHeader};
use crate::write::{Record, RecordChange, Records};
use crate::{EntryKind, KeyspaceId, Seq};
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalItem<'a> {
    Batch {
        offset: u64,
        /// Sequence number of the batch's first record.
        first: Seq,
        count: u32,
        /// Bytes of the segment that were synced when the batch was written.
        synced_to: u64,
    },
    /// A put or delete of the preceding [`WalItem::Batch`].
    Record {
        keyspace: KeyspaceId,
        seq: Seq,
        kind: EntryKind,
        key: &'a [u8],
        /// Empty for a tombstone.
        value: &'a [u8],
    },
    /// A record of the preceding [`WalItem::Batch`] that changes a sum.
    Addition { keyspace: KeyspaceId, seq: Seq, group: u16, slot: u8, delta: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalContent<'a> {
    Item(WalItem<'a>),
    /// A put as its difference from the key's previous value, which may be in another segment.
    Patch {
        keyspace: KeyspaceId,
        seq: Seq,
        key: &'a [u8],
        patch: &'a [u8],
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WalReport {
    /// Random id of this use of the file; `None` if the segment is free.
    pub uid: Option<u64>,
    /// Position in the WAL.
    pub generation: u64,
    /// Last sequence number of the previous segment.
    pub before: Seq,
    pub batches: u64,
    pub records: u64,
    /// Sequence number of the last record.
    pub last: Seq,
    /// End of the intact batches.
    pub end: u64,
    /// An unacknowledged batch was partly written after the last intact one.
    pub has_torn_tail: bool,
    pub findings: Vec<Finding>,
}

/// Like [`check_segment_contents`], but `visit` does not receive patches.
pub fn check_segment(bytes: &[u8], mut visit: impl FnMut(WalItem<'_>)) -> WalReport {
    check_segment_contents(bytes, |content| {
        if let WalContent::Item(item) = content {
            visit(item);
        }
    })
}

/// Checks a whole WAL segment. `visit` receives its batches and records. Ignores what a previous
/// use of the file left behind.
pub fn check_segment_contents(bytes: &[u8], mut visit: impl FnMut(WalContent<'_>)) -> WalReport {
    let mut report = WalReport::default();
    let header =
        match SegmentHeader::decode(bytes.get(..PAGE_BYTES).unwrap_or(bytes), Path::new("")) {
            Ok(Some(header)) => header,
            Ok(None) => {
                if bytes.len() < PAGE_BYTES {
                    report
                        .findings
                        .push(Finding::damage(0, "the file is truncated inside its header"));
                } else if bytes[..PAGE_BYTES].iter().any(|byte| *byte != 0) {
                    report.findings.push(Finding::damage(0, "the header page is damaged or torn"));
                }
                return report;
            }
            Err(error) => {
                report.findings.push(Finding::new(8, error.to_string()));
                return report;
            }
        };
    report.uid = Some(header.uid);
    report.generation = header.generation;
    report.before = header.previous_seq;
    report.last = header.previous_seq;
    let mut at = PAGE_BYTES;
    let mut chain = header.compute_chain_seed();
    while let Some((batch, whole)) = decode_batch(bytes, at, &header) {
        let is_next = if report.batches == 0 {
            batch.first > report.last
        } else {
            batch.first.0 == report.last.0 + 1
        };
        if batch.chain != chain || !is_next {
            break;
        }
        read_batch(at as u64, &batch, whole, &mut report, &mut visit);
        chain = batch.crc;
        report.last = batch.last_seq();
        at += batch.disk_len() as usize;
    }
    report.end = at as u64;
    let expected = BatchHeader::predict_successor(&header, chain, report.last);
    check_tail(bytes, at, &header, &expected, &mut report);
    report
}

/// The intact batch at `at`, with all of its bytes.
fn decode_batch<'a>(
    bytes: &'a [u8],
    at: usize,
    segment: &SegmentHeader,
) -> Option<(BatchHeader, &'a [u8])> {
    let rest = bytes.get(at..)?;
    let batch = BatchHeader::decode(rest, segment)?;
    let whole = rest.get(..BATCH_HEADER_BYTES + batch.len as usize)?;
    batch.has_valid_checksum(whole).then_some((batch, whole))
}

fn read_batch(
    at: u64,
    batch: &BatchHeader,
    whole: &[u8],
    report: &mut WalReport,
    visit: &mut impl FnMut(WalContent<'_>),
) {
    visit(WalContent::Item(WalItem::Batch {
        offset: at,
        first: batch.first,
        count: batch.count,
        synced_to: batch.synced_to,
    }));
    let mut found = 0;
    for record in Records::new(&whole[BATCH_HEADER_BYTES..]) {
        match record {
            Ok(Record { keyspace, change }) => {
                let seq = Seq(batch.first.0 + found);
                visit(match change {
                    RecordChange::Entry { kind, key, value } => {
                        WalContent::Item(WalItem::Record { keyspace, seq, kind, key, value })
                    }
                    RecordChange::Addition(Addition { group, slot, delta }) => {
                        WalContent::Item(WalItem::Addition { keyspace, seq, group, slot, delta })
                    }
                    RecordChange::Patch { key, patch } => {
                        WalContent::Patch { keyspace, seq, key, patch }
                    }
                });
            }
            Err(offset) => {
                let at = at + (BATCH_HEADER_BYTES + offset) as u64;
                report.findings.push(Finding::damage(at, "WAL record cannot be decoded"));
                break;
            }
        }
        found += 1;
    }
    if found != u64::from(batch.count) {
        let what = format!("WAL batch has {found} records, its header says {}", batch.count);
        report.findings.push(Finding::damage(at, &what));
    }
    report.batches += 1;
    report.records += found;
}

/// Finds damage after the intact batches. A crash can tear only what was not synced, so a later
/// batch that was written after a sync of this position proves that it was intact before.
fn check_tail(
    bytes: &[u8],
    end: usize,
    segment: &SegmentHeader,
    expected: &BatchHeader,
    report: &mut WalReport,
) {
    report.has_torn_tail = bytes.get(end..).is_some_and(|rest| expected.is_torn_in(rest));
    for at in (end..bytes.len()).step_by(PAGE_BYTES) {
        let later = decode_batch(bytes, at, segment);
        if later.is_some_and(|(batch, _)| batch.synced_to > end as u64) {
            let what = format!("WAL batch is damaged, an intact one follows at {at}");
            report.findings.push(Finding::damage(end as u64, &what));
            return;
        }
    }
    if !bytes.len().is_multiple_of(PAGE_BYTES) {
        let what = format!("the file is truncated inside a page of {PAGE_BYTES} bytes");
        report.findings.push(Finding::damage(bytes.len() as u64, &what));
    }
}
