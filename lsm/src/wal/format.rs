//! Encoding of WAL segment headers and batches (`docs/internals/FORMATS.md`); no I/O.

use crate::env::{AlignedBuf, PAGE_BYTES};
use crate::{Error, Result, Seq};
use std::path::Path;

pub(crate) const FORMAT_VERSION: u32 = 4;
const SEGMENT_MAGIC: [u8; 8] = *b"CRNTLOG\0";
/// Follows the checksum at the start of every batch.
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"CRLB");
/// The records start at this offset of a batch.
pub const BATCH_HEADER_BYTES: usize = 64;

/// The first page of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Random id of this use of the file. Segments are recycled without erasing them; batches with
    /// another uid are never replayed.
    pub uid: u64,
    /// Position of the segment in the WAL, without gaps.
    pub generation: u64,
    /// Last sequence number before this segment; proves that the previous segment is complete.
    pub previous_seq: Seq,
}

impl SegmentHeader {
    pub fn encode(&self) -> AlignedBuf {
        let mut page = AlignedBuf::zeroed(PAGE_BYTES);
        page[..8].copy_from_slice(&SEGMENT_MAGIC);
        put_u32(&mut page, 8, FORMAT_VERSION);
        put_u64(&mut page, 16, self.uid);
        put_u64(&mut page, 24, self.generation);
        put_u64(&mut page, 32, self.previous_seq.0);
        let crc = coronet_crc::crc32c(&page[16..]);
        put_u32(&mut page, 12, crc);
        page
    }

    /// Decodes a header page; `None` if the segment was never used or its header was torn.
    pub fn decode(page: &[u8], path: &Path) -> Result<Option<Self>> {
        if page.len() < PAGE_BYTES || page[..8] != SEGMENT_MAGIC {
            return Ok(None);
        }
        if coronet_crc::crc32c(&page[16..PAGE_BYTES]) != read_u32(page, 12) {
            return Ok(None);
        }
        let found = read_u32(page, 8);
        if found != FORMAT_VERSION {
            return Err(Error::UnknownVersion {
                path: path.to_owned(),
                found,
                supported: FORMAT_VERSION,
            });
        }
        Ok(Some(SegmentHeader {
            uid: read_u64(page, 16),
            generation: read_u64(page, 24),
            previous_seq: Seq(read_u64(page, 32)),
        }))
    }

    /// Recovers uid and generation from a batch of the segment; `previous_seq` stays 0. Returns
    /// `None` unless `bytes` start with a batch header.
    pub fn from_batch(bytes: &[u8]) -> Option<Self> {
        has_batch_magic(bytes).then(|| SegmentHeader {
            uid: read_u64(bytes, 32),
            generation: read_u64(bytes, 24),
            previous_seq: Seq(0),
        })
    }

    /// What the first batch of the segment stores as the checksum of its predecessor.
    pub fn compute_chain_seed(&self) -> u32 {
        coronet_crc::crc32c_append(
            coronet_crc::crc32c(&self.uid.to_le_bytes()),
            &self.generation.to_le_bytes(),
        )
    }
}

/// The header of a batch: the records of one group commit, replayed as a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Length of the records, bytes.
    pub len: u32,
    /// Number of records, at least 1.
    pub count: u32,
    /// Sequence number of the first record; the others follow without gaps.
    pub first: Seq,
    pub generation: u64,
    /// Distinguishes the batch from those of an earlier use of the file.
    pub uid: u64,
    /// Checksum of the previous batch, or [`SegmentHeader::compute_chain_seed`].
    pub chain: u32,
    /// Offset in this segment up to which everything was synced when the batch was written. Damage
    /// below it means that acknowledged writes are lost.
    pub synced_to: u64,
    /// Wall clock when the batch was written, microseconds since the Unix epoch.
    pub written_at: u64,
    /// Checksum of the header and the records.
    pub crc: u32,
}

impl BatchHeader {
    pub fn last_seq(&self) -> Seq {
        Seq(self.first.0 + u64::from(self.count) - 1)
    }

    /// Bytes that the batch occupies in the segment, padding included.
    pub fn disk_len(&self) -> u64 {
        (BATCH_HEADER_BYTES as u64 + u64::from(self.len)).next_multiple_of(PAGE_BYTES as u64)
    }

    /// Writes the header in front of the records that `batch` already holds, pads the batch to
    /// whole pages and returns its checksum.
    pub fn seal_batch(&self, batch: &mut AlignedBuf) -> u32 {
        debug_assert_eq!(batch.len(), BATCH_HEADER_BYTES + self.len as usize);
        batch[..BATCH_HEADER_BYTES].fill(0);
        put_u32(batch, 4, BATCH_MAGIC);
        put_u32(batch, 8, self.len);
        put_u32(batch, 12, self.count);
        put_u64(batch, 16, self.first.0);
        put_u64(batch, 24, self.generation);
        put_u64(batch, 32, self.uid);
        put_u32(batch, 40, self.chain);
        put_u64(batch, 48, self.synced_to);
        put_u64(batch, 56, self.written_at);
        let crc = coronet_crc::crc32c(&batch[4..]);
        put_u32(batch, 0, crc);
        batch.pad_to_page();
        crc
    }

    /// The predictable fields of the batch that follows sequence number `last` and checksum
    /// `chain`. [`BatchHeader::is_torn_in`] recognizes a torn write by them.
    pub fn predict_successor(segment: &SegmentHeader, chain: u32, last: Seq) -> Self {
        BatchHeader {
            len: 0,
            count: 1,
            first: Seq(last.0 + 1),
            generation: segment.generation,
            uid: segment.uid,
            chain,
            synced_to: 0,
            written_at: 0,
            crc: 0,
        }
    }

    /// Whether the invalid batch in `bytes` is a torn write of this batch: at least one of the 4
    /// predictable fields has reached the disk.
    pub fn is_torn_in(&self, bytes: &[u8]) -> bool {
        bytes.len() >= BATCH_HEADER_BYTES
            && (read_u64(bytes, 16) == self.first.0
                || read_u64(bytes, 24) == self.generation
                || read_u64(bytes, 32) == self.uid
                || read_u32(bytes, 40) == self.chain)
            && bytes[..BATCH_HEADER_BYTES].iter().any(|byte| *byte != 0)
    }

    /// Decodes a batch header; `None` if `bytes` are not a batch of this segment.
    pub fn decode(bytes: &[u8], segment: &SegmentHeader) -> Option<Self> {
        if !has_batch_magic(bytes) {
            return None;
        }
        let header = BatchHeader {
            crc: read_u32(bytes, 0),
            len: read_u32(bytes, 8),
            count: read_u32(bytes, 12),
            first: Seq(read_u64(bytes, 16)),
            generation: read_u64(bytes, 24),
            uid: read_u64(bytes, 32),
            chain: read_u32(bytes, 40),
            synced_to: read_u64(bytes, 48),
            written_at: read_u64(bytes, 56),
        };
        let is_ours = header.uid == segment.uid && header.generation == segment.generation;
        let is_valid =
            header.count > 0 && header.first.0.checked_add(u64::from(header.count)).is_some();
        (is_ours && is_valid).then_some(header)
    }

    /// `batch` must consist of the header and the records, without padding.
    pub fn has_valid_checksum(&self, batch: &[u8]) -> bool {
        batch.len() == BATCH_HEADER_BYTES + self.len as usize
            && coronet_crc::crc32c(&batch[4..]) == self.crc
    }
}

fn has_batch_magic(bytes: &[u8]) -> bool {
    bytes.len() >= BATCH_HEADER_BYTES && read_u32(bytes, 4) == BATCH_MAGIC
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn build_segment_header() -> SegmentHeader {
        SegmentHeader { uid: 77, generation: 5, previous_seq: Seq(9) }
    }

    fn seal_batch(records: &[u8], segment: &SegmentHeader) -> (BatchHeader, AlignedBuf) {
        let mut batch = AlignedBuf::with_capacity(0);
        batch.extend_from_slice(&[0xAA; BATCH_HEADER_BYTES]);
        batch.extend_from_slice(records);
        let mut header = BatchHeader {
            len: records.len() as u32,
            count: 3,
            first: Seq(10),
            generation: segment.generation,
            uid: segment.uid,
            chain: segment.compute_chain_seed(),
            synced_to: 4096,
            written_at: 1_234_567,
            crc: 0,
        };
        header.crc = header.seal_batch(&mut batch);
        (header, batch)
    }

    #[test]
    fn torn_or_unknown_segment_header_is_rejected() {
        let path = Path::new("000001.wal");
        let page = build_segment_header().encode();
        assert_eq!(SegmentHeader::decode(&page, path).unwrap(), Some(build_segment_header()));
        assert_eq!(SegmentHeader::decode(&[0; PAGE_BYTES], path).unwrap(), None);
        let mut torn = page.clone();
        torn[30] ^= 1;
        assert_eq!(SegmentHeader::decode(&torn, path).unwrap(), None);
        for version in [FORMAT_VERSION - 1, FORMAT_VERSION + 1] {
            let mut page = page.clone();
            put_u32(&mut page, 8, version);
            assert!(matches!(
                SegmentHeader::decode(&page, path),
                Err(Error::UnknownVersion { found, supported: FORMAT_VERSION, .. })
                    if found == version
            ));
        }
    }

    #[test]
    fn batch_of_an_earlier_use_of_the_file_is_ignored() {
        let (header, batch) = seal_batch(b"records", &build_segment_header());
        assert_eq!(BatchHeader::decode(&batch, &build_segment_header()), Some(header));
        assert_eq!(header.last_seq(), Seq(12));
        for other in [
            SegmentHeader { uid: 78, ..build_segment_header() },
            SegmentHeader { generation: 6, ..build_segment_header() },
        ] {
            assert_eq!(BatchHeader::decode(&batch, &other), None);
        }
    }

    proptest! {
        #[test]
        fn every_flipped_bit_is_detected(
            records in proptest::collection::vec(any::<u8>(), 1..6000),
            at in any::<proptest::sample::Index>(),
            bit in 0..8u8,
        ) {
            let (header, mut batch) = seal_batch(&records, &build_segment_header());
            let whole = BATCH_HEADER_BYTES + records.len();
            prop_assert!(header.has_valid_checksum(&batch[..whole]));
            prop_assert_eq!(batch.len() as u64, header.disk_len());
            let at = at.index(whole);
            batch[at] ^= 1 << bit;
            let detected = BatchHeader::decode(&batch, &build_segment_header())
                .is_none_or(|h| h.len != header.len || !h.has_valid_checksum(&batch[..whole]));
            prop_assert!(detected, "flip of bit {} at {} was not detected", bit, at);
        }

        #[test]
        fn arbitrary_pages_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..5000)) {
            prop_assert!(BatchHeader::decode(&bytes, &build_segment_header()).is_none());
            prop_assert!(SegmentHeader::decode(&bytes, Path::new("x")).unwrap().is_none());
        }
    }
}
