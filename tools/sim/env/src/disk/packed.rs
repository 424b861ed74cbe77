//! A finished file in compressed form. The disks of hundreds of cores then fit into one memory,
//! because the values of a simulated load are all equal.

use std::ops::Range;

/// A read decompresses whole chunks.
const CHUNK_BYTES: usize = 16 << 10;

#[derive(Debug, Clone)]
pub(super) struct PackedFile {
    len: usize,
    chunks: Vec<Box<[u8]>>,
}

impl PackedFile {
    pub fn new(content: &[u8]) -> Self {
        let chunks = content.chunks(CHUNK_BYTES).map(|it| lz4_flex::block::compress(it)[..].into());
        PackedFile { len: content.len(), chunks: chunks.collect() }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The range must lie within the file.
    pub fn read(&self, range: Range<usize>) -> Vec<u8> {
        let chunks = &self.chunks[range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)];
        let mut bytes = vec![0; chunks.len() * CHUNK_BYTES];
        for (chunk, into) in chunks.iter().zip(bytes.chunks_mut(CHUNK_BYTES)) {
            assert!(
                lz4_flex::block::decompress_into(chunk, into).is_ok(),
                "a packed file is damaged"
            );
        }
        bytes.drain(..range.start % CHUNK_BYTES);
        bytes.truncate(range.len());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_reads_as_before() {
        let content = Vec::from_iter((0..2 * CHUNK_BYTES + 100).map(|at| (at % 251) as u8));
        let packed = PackedFile::new(&content);
        let bounds = [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES, content.len()];
        for (at, start) in bounds.into_iter().enumerate() {
            for end in &bounds[at..] {
                assert_eq!(packed.read(start..*end), content[start..*end]);
            }
        }
    }
}
