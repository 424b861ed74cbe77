//! A trace file: magic, the body of one TRACE reply with all records, CRC-32C of that body.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use coronet_net::codec::{TraceBatch, TraceRecord, TracedOp};
use coronet_net::limits::{MAX_LIST_PAGE_ENTRIES, MAX_VALUE_LIMIT_BYTES};

use crate::lab::LabError;

pub const MAX_RECORDS: u64 = 20_000_000;
const MAGIC: &[u8] = b"CORTRC02";
/// Version 1 has only the fields of a record up to its operation.
const FIRST_MAGIC: &[u8] = b"CORTRC01";
const FIRST_RECORD_BYTES: usize = 25;
const MAX_LIFETIME_MILLIS: u64 = 36_500 * 86_400_000;
const MAX_FILE_BYTES: u64 = 2 * MAX_RECORDS * TraceRecord::BYTES as u64 + 20;
const MAX_KEY_BYTES: u32 = 64 << 10;

#[derive(Debug)]
pub struct Trace {
    /// Never empty, and sorted by time, which starts at 0. Keys are numbered as they first appear.
    pub records: Vec<TraceRecord>,
    /// The writes that store what the keys had before their first request, where that is known.
    pub stored: Vec<TraceRecord>,
    pub dropped: u64,
    pub checksum: u32,
}

/// Orders the requests, keeps the oldest `max_requests`, numbers their keys and fields, and limits
/// their sizes to what a request can have. Returns them and the first stored value of each key.
fn normalize_records(mut records: Vec<TraceRecord>, max_requests: usize) -> [Vec<TraceRecord>; 2] {
    records.sort_by_key(|record| record.micros);
    let mut stored: Vec<_> = records.extract_if(.., |record| record.is_stored).collect();
    records.truncate(max_requests);
    let start = records.first().map_or(0, |first| first.micros);
    let mut keys = HashMap::new();
    for record in &mut records {
        let next = keys.len() as u64;
        record.key_id = *keys.entry(record.key_id).or_insert(next);
        record.micros -= start;
    }
    let mut first_lookups = vec![None; keys.len()];
    stored.retain_mut(|record| {
        let Some(&key) = keys.get(&record.key_id) else { return false };
        let micros = std::mem::take(&mut record.micros);
        record.key_id = key;
        *first_lookups[key as usize].get_or_insert(micros) == micros
    });
    let mut fields = HashMap::from([(0, 0)]);
    for record in records.iter_mut().chain(&mut stored) {
        let next = fields.len() as u32;
        record.field_id = *fields.entry(record.field_id).or_insert(next);
        record.key_bytes = record.key_bytes.min(MAX_KEY_BYTES);
        record.lifetime_millis = record.lifetime_millis.min(MAX_LIFETIME_MILLIS);
        record.size = record.size.min(match record.op {
            TracedOp::List => MAX_LIST_PAGE_ENTRIES,
            op if op.has_value() || op == TracedOp::SetField => MAX_VALUE_LIMIT_BYTES,
            _ => 0,
        });
    }
    [records, stored]
}

/// Encodes only the oldest `max_requests` requests.
pub fn encode(batch: TraceBatch, max_requests: usize) -> Vec<u8> {
    let mut records = normalize_records(batch.records, max_requests).concat();
    records.truncate(2 * MAX_RECORDS as usize);
    let mut bytes = MAGIC.to_vec();
    TraceBatch { records, ..batch }.write(&mut bytes);
    bytes.extend(coronet_crc::crc32c(&bytes[MAGIC.len()..]).to_le_bytes());
    bytes
}

/// Gives the records of version 1 the fields that they lack.
fn widen_records(body: &[u8]) -> Vec<u8> {
    let (dropped, records) = body.split_at(body.len().min(8));
    let padding = &[0; TraceRecord::BYTES - FIRST_RECORD_BYTES];
    let records = records.chunks(FIRST_RECORD_BYTES).flat_map(|record| [record, padding]);
    std::iter::once(dropped).chain(records).flatten().copied().collect()
}

fn describe_damage(cause: impl std::fmt::Display) -> String {
    format!("it is damaged or incomplete ({cause}); copy or record it again")
}

/// The magic ends with the format version, in two digits. There is none before the first.
fn describe_other_magic(bytes: &[u8]) -> String {
    let digits = bytes.strip_prefix(b"CORTRC").and_then(|rest| str::from_utf8(rest.get(..2)?).ok());
    match digits.and_then(|digits| digits.parse::<u8>().ok()) {
        Some(found @ 3..) => format!(
            "it has format version {found}, this release reads 1 and 2; a newer release wrote \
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
        let rest = bytes.strip_prefix(MAGIC).or(bytes.strip_prefix(FIRST_MAGIC));
        let rest = rest.ok_or_else(|| describe_other_magic(bytes))?;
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
        let widened = bytes.starts_with(FIRST_MAGIC).then(|| widen_records(body));
        let batch =
            TraceBatch::decode(widened.as_deref().unwrap_or(body)).map_err(describe_damage)?;
        // Another program may have written the file.
        let [records, stored] = normalize_records(batch.records, usize::MAX);
        if records.is_empty() {
            return Err(
                "it has no requests; record while clients use the node and the keyspace".into()
            );
        }
        Ok(Trace { records, stored, dropped: batch.dropped, checksum })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{pin_bytes, read_pinned_bytes};

    fn encode_example() -> Vec<u8> {
        let record = |micros, key_id, op, size| TraceRecord {
            micros,
            key_id,
            key_bytes: 9,
            size,
            op,
            ..TraceRecord::default()
        };
        let records = vec![
            record(30, u64::MAX, TracedOp::Put, 70),
            record(10, u64::MAX, TracedOp::Get, 0),
            record(40, 5, TracedOp::Get, 0),
            record(20, 77, TracedOp::Delete, 0),
            TraceRecord {
                is_stored: true,
                lifetime_millis: 9,
                ..record(11, u64::MAX, TracedOp::Put, 50)
            },
            TraceRecord { is_stored: true, ..record(31, u64::MAX, TracedOp::Put, 60) },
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
        assert_eq!(data, [(0, 50), (1, 50)]);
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
        assert!(Trace::decode(b"CORTRC03").unwrap_err().contains("a newer release"));
        assert!(Trace::decode(b"CORTRCxy").unwrap_err().contains("not a file of"));
    }

    #[test]
    fn file_of_version_1_is_read() {
        let old = Trace::decode(&read_pinned_bytes("trace_file")).unwrap();
        assert_eq!(old.records, Trace::decode(&encode_example()).unwrap().records);
    }

    #[test]
    fn file_has_fixed_bytes() {
        assert_eq!(
            Trace::decode(&pin_bytes("trace_file2", &encode_example())).unwrap().records.len(),
            3
        );
    }
}
