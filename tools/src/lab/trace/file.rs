//! A trace file: magic, the body of one TRACE reply with all records, CRC-32C of that body.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use coronet_net::codec::{TraceBatch, TraceRecord, TracedOp};
use coronet_net::limits::{MAX_LIST_PAGE_ENTRIES, MAX_VALUE_LIMIT_BYTES};

use crate::lab::LabError;

pub const MAX_RECORDS: u64 = 20_000_000;
const MAGIC: &[u8] = b"CORTRC01";
const MAX_FILE_BYTES: u64 = MAX_RECORDS * TraceRecord::BYTES as u64 + 20;
const MAX_KEY_BYTES: u32 = 64 << 10;
/// Value size of the initial data if a trace has no PUT.
const DEFAULT_VALUE_BYTES: u32 = 1024;

#[derive(Debug)]
pub struct Trace {
    /// Never empty, and sorted by time, which starts at 0. Keys are numbered as they first appear.
    pub records: Vec<TraceRecord>,
    pub dropped: u64,
    pub checksum: u32,
}

/// Orders the records, numbers their keys and limits their sizes to what a request can have.
fn normalize_records(records: &mut [TraceRecord]) {
    records.sort_by_key(|record| record.micros);
    let start = records.first().map_or(0, |first| first.micros);
    let mut numbers = HashMap::new();
    for record in records {
        let next = numbers.len() as u64;
        record.key_id = *numbers.entry(record.key_id).or_insert(next);
        record.micros -= start;
        record.key_bytes = record.key_bytes.min(MAX_KEY_BYTES);
        record.size = record.size.min(match record.op {
            TracedOp::Put => MAX_VALUE_LIMIT_BYTES,
            TracedOp::List => MAX_LIST_PAGE_ENTRIES,
            TracedOp::Get | TracedOp::Delete => 0,
        });
    }
}

/// Encodes only the oldest `max_records` records.
pub fn encode(mut batch: TraceBatch, max_records: usize) -> Vec<u8> {
    normalize_records(&mut batch.records);
    batch.records.truncate(max_records);
    let mut bytes = MAGIC.to_vec();
    batch.write(&mut bytes);
    bytes.extend(coronet_crc::crc32c(&bytes[MAGIC.len()..]).to_le_bytes());
    bytes
}

fn describe_damage(cause: impl std::fmt::Display) -> String {
    format!("it is damaged or incomplete ({cause}); copy or record it again")
}

/// The magic ends with the format version, in two digits. There is none before the first.
fn describe_other_magic(bytes: &[u8]) -> String {
    let digits = bytes.strip_prefix(b"CORTRC").and_then(|rest| str::from_utf8(rest.get(..2)?).ok());
    match digits.and_then(|digits| digits.parse::<u8>().ok()) {
        Some(found @ 2..) => format!(
            "it has format version {found}, this release reads version 1; a newer release wrote \
             it: upgrade coronet"
        ),
        _ => "it is not a file of `coronet trace record`; record one".to_owned(),
    }
}

impl Trace {
    pub fn read(path: &Path) -> Result<Trace, LabError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
            .map_err(LabError::file(path))?;
        Trace::decode(&bytes).map_err(|reason| LabError::unusable(path, reason))
    }

    fn decode(bytes: &[u8]) -> Result<Trace, String> {
        let rest = bytes.strip_prefix(MAGIC).ok_or_else(|| describe_other_magic(bytes))?;
        let (body, stored) = rest
            .split_last_chunk()
            .ok_or_else(|| describe_damage(format_args!("only {} bytes", bytes.len())))?;
        let checksum = coronet_crc::crc32c(body);
        let stored = u32::from_le_bytes(*stored);
        if checksum != stored {
            return Err(describe_damage(format_args!(
                "checksum {checksum:08x}, expected {stored:08x}"
            )));
        }
        let mut batch = TraceBatch::decode(body).map_err(describe_damage)?;
        if batch.records.is_empty() {
            return Err(
                "it has no requests; record while clients use the node and the keyspace".into()
            );
        }
        // Another program may have written the file.
        normalize_records(&mut batch.records);
        Ok(Trace { records: batch.records, dropped: batch.dropped, checksum })
    }

    /// The last PUT of each key. Keys without one get the sizes of the trace's PUTs in turn.
    pub fn generate_initial_data(&self) -> Vec<TraceRecord> {
        let puts = self.records.iter().filter(|record| record.op == TracedOp::Put);
        let sizes: Vec<u32> = puts.map(|put| put.size).collect();
        let mut sizes = sizes.iter().copied().cycle();
        let mut by_key: Vec<Option<TraceRecord>> = Vec::new();
        for record in self.records.iter().filter(|record| record.op != TracedOp::List) {
            let key = record.key_id as usize;
            by_key.resize(by_key.len().max(key + 1), None);
            if record.op == TracedOp::Put {
                by_key[key] = Some(*record);
            } else if by_key[key].is_none() {
                let size = sizes.next().unwrap_or(DEFAULT_VALUE_BYTES);
                by_key[key] = Some(TraceRecord { op: TracedOp::Put, size, ..*record });
            }
        }
        by_key.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    fn encode_example() -> Vec<u8> {
        let record =
            |micros, key_id, op, size| TraceRecord { micros, key_id, key_bytes: 9, size, op };
        let records = vec![
            record(30, u64::MAX, TracedOp::Put, 70),
            record(10, u64::MAX, TracedOp::Get, 0),
            record(40, 5, TracedOp::Get, 0),
            record(20, 77, TracedOp::Delete, 0),
        ];
        encode(TraceBatch { dropped: 2, records }, 3)
    }

    #[test]
    fn file_has_the_oldest_records_with_numbers_instead_of_hashes() {
        assert!(!encode_example().windows(8).any(|bytes| bytes == [0xff; 8]));
        let trace = Trace::decode(&encode_example()).unwrap();
        let records: Vec<_> = trace.records.iter().map(|r| (r.micros, r.key_id)).collect();
        assert_eq!(records, [(0, 0), (10, 1), (20, 0)]);
        assert_eq!(trace.dropped, 2);
        let data: Vec<_> =
            trace.generate_initial_data().iter().map(|put| (put.key_id, put.size)).collect();
        assert_eq!(data, [(0, 70), (1, 70)]);
    }

    #[test]
    fn cut_changed_and_empty_files_are_refused() {
        for at in 0..encode_example().len() {
            let mut bytes = encode_example();
            assert!(Trace::decode(&bytes[..at]).is_err());
            bytes[at] ^= 1;
            assert!(Trace::decode(&bytes).is_err());
        }
        assert!(Trace::decode(&encode(TraceBatch::default(), 1)).is_err());
    }

    #[test]
    fn newer_version_is_told_from_a_foreign_file() {
        assert!(Trace::decode(b"CORTRC02").unwrap_err().contains("a newer release"));
        assert!(Trace::decode(b"CORTRCxy").unwrap_err().contains("not a file of"));
    }

    #[test]
    fn file_has_fixed_bytes() {
        assert_eq!(
            Trace::decode(&pin_bytes("trace_file", &encode_example())).unwrap().records.len(),
            3
        );
    }
}
