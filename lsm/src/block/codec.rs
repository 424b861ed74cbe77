//! Compression of data blocks.
//!
//! Each level has its own codec ([`crate::Options::compression`]). Readers take the codec from the
//! frame header, so a table may mix compressed and plain blocks.

use super::{Damage, read_u32};
use crate::env::AlignedBuf;
use std::cell::RefCell;

/// Largest payload that is compressed. A reader rejects a frame that claims more before it
/// allocates.
const MAX_UNCOMPRESSED_BYTES: usize = 32 << 20;
/// Bytes before the compressed data: the length of the uncompressed payload.
const LENGTH_BYTES: usize = 4;
/// A block stays uncompressed unless compression saves 1/8 of it: every read that misses the cache
/// pays for decompression.
const MIN_SAVED_DIVISOR: usize = 8;
/// Each payload in a row that does not shrink doubles the number that are skipped, up to this.
const MAX_SKIPPED_PAYLOADS: u32 = 64;
/// Compresses at about three times the cost of LZ4, into a fifth less space.
const ZSTD_LEVEL: i32 = 3;

/// Compression of data blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
pub enum Codec {
    /// No compression.
    #[default]
    None = 0,
    /// LZ4 block format: cheap to decompress.
    Lz4 = 1,
    /// Zstandard: smaller and slower, for levels that are rarely read.
    Zstd = 2,
}

impl Codec {
    /// Decodes the codec byte of a frame header.
    pub fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Codec::None),
            1 => Some(Codec::Lz4),
            2 => Some(Codec::Zstd),
            _ => None,
        }
    }

    /// The name used in settings and reports.
    pub fn name(self) -> &'static str {
        match self {
            Codec::None => "none",
            Codec::Lz4 => "lz4",
            Codec::Zstd => "zstd",
        }
    }
}

impl std::str::FromStr for Codec {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let codecs = [Codec::None, Codec::Lz4, Codec::Zstd];
        codecs
            .into_iter()
            .find(|codec| codec.name() == name)
            .ok_or_else(|| format!("unknown compression `{name}`, use none, lz4 or zstd"))
    }
}

/// Compresses payloads with one codec. Reuses its memory from block to block.
pub(crate) struct Compressor {
    codec: Codec,
    zstd: Option<zstd::bulk::Compressor<'static>>,
    output: Vec<u8>,
    /// Payloads to skip now, and after the next one that does not shrink.
    skips_left: u32,
    next_skips: u32,
}

impl Compressor {
    pub fn new(codec: Codec) -> Self {
        // If zstd cannot allocate its tables, blocks stay uncompressed.
        let zstd =
            (codec == Codec::Zstd).then(|| zstd::bulk::Compressor::new(ZSTD_LEVEL).ok()).flatten();
        Compressor { codec, zstd, output: Vec::new(), skips_left: 0, next_skips: 0 }
    }

    pub fn codec(&self) -> Codec {
        self.codec
    }

    /// Returns `header_len` zero bytes followed by the compressed payload, or `None` if that saves
    /// less than 1/8, or the last payloads saved less.
    pub fn compress_payload(&mut self, header_len: usize, payload: &[u8]) -> Option<&mut Vec<u8>> {
        if self.codec == Codec::None || payload.len() > MAX_UNCOMPRESSED_BYTES {
            return None;
        }
        if self.skips_left > 0 {
            self.skips_left -= 1;
            return None;
        }
        self.output.clear();
        self.output.resize(header_len, 0);
        self.output.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        let start = self.output.len();
        let bound = match self.codec {
            Codec::None => 0,
            Codec::Lz4 => lz4_flex::block::get_maximum_output_size(payload.len()),
            Codec::Zstd => zstd::zstd_safe::compress_bound(payload.len()),
        };
        self.output.resize(start + bound, 0);
        let target = &mut self.output[start..];
        let len = match self.codec {
            Codec::None => None,
            Codec::Lz4 => lz4_flex::block::compress_into(payload, target).ok(),
            Codec::Zstd => self.zstd.as_mut()?.compress_to_buffer(payload, target).ok(),
        }?;
        self.output.truncate(start + len);
        let max_len = payload.len() - payload.len().div_ceil(MIN_SAVED_DIVISOR);
        if LENGTH_BYTES + len > max_len {
            self.skips_left = self.next_skips;
            self.next_skips = (2 * self.next_skips).clamp(1, MAX_SKIPPED_PAYLOADS);
            return None;
        }
        self.next_skips = 0;
        Some(&mut self.output)
    }
}

thread_local! {
    /// Zstd's working memory: allocating it takes longer than decompressing a block.
    static ZSTD: RefCell<Option<zstd::bulk::Decompressor<'static>>> = const { RefCell::new(None) };
}

pub(super) fn decompress_payload(codec: Codec, payload: &[u8]) -> Result<AlignedBuf, Damage> {
    let len = read_u32(payload, 0).ok_or("compressed block is shorter than its header")? as usize;
    if len > MAX_UNCOMPRESSED_BYTES {
        return Err("compressed block claims more than 32 MiB");
    }
    let mut output = AlignedBuf::with_capacity(len);
    output.set_len(len);
    let compressed = &payload[LENGTH_BYTES..];
    let written = match codec {
        Codec::None => None,
        Codec::Lz4 => lz4_flex::block::decompress_into(compressed, &mut output).ok(),
        Codec::Zstd => decompress_zstd(compressed, &mut output),
    };
    match written {
        Some(written) if written == len => Ok(output),
        _ => Err("compressed block cannot be decompressed"),
    }
}

fn decompress_zstd(compressed: &[u8], output: &mut [u8]) -> Option<usize> {
    ZSTD.with_borrow_mut(|decompressor| {
        if decompressor.is_none() {
            *decompressor = zstd::bulk::Decompressor::new().ok();
        }
        decompressor.as_mut()?.decompress_to_buffer(compressed, output).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn compress_payload(codec: Codec, payload: &[u8]) -> Option<Vec<u8>> {
        Compressor::new(codec).compress_payload(20, payload).map(|bytes| bytes[20..].to_vec())
    }

    proptest! {
        #[test]
        fn compressed_payload_round_trips(
            seed in prop::collection::vec(any::<u8>(), 1..60), times in 1usize..400,
            is_zstd in any::<bool>(),
        ) {
            let codec = if is_zstd { Codec::Zstd } else { Codec::Lz4 };
            let payload = seed.repeat(times);
            if let Some(bytes) = compress_payload(codec, &payload) {
                prop_assert!(bytes.len() * 8 <= payload.len() * 7);
                let decompressed = decompress_payload(codec, &bytes).unwrap();
                prop_assert_eq!(&*decompressed, payload.as_slice());
                prop_assert!(decompress_payload(codec, &bytes[..bytes.len() - 1]).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..200), is_zstd in any::<bool>(),
            raw in 0u32..5000,
        ) {
            let codec = if is_zstd { Codec::Zstd } else { Codec::Lz4 };
            let _ = decompress_payload(codec, &bytes);
            let _ = decompress_payload(codec, &[&raw.to_le_bytes()[..], &bytes].concat());
        }
    }

    #[test]
    fn payload_stays_uncompressed_unless_it_saves_an_eighth() {
        for codec in [Codec::Lz4, Codec::Zstd] {
            assert!(compress_payload(codec, &[7; 10_000]).is_some());
            assert!(compress_payload(codec, &[7; 8]).is_none(), "too short to shrink");
            assert!(compress_payload(codec, &[]).is_none());
            let mut state = 1u64;
            let mut noise: Vec<u8> = std::iter::repeat_with(|| {
                state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                (state >> 56) as u8
            })
            .take(16_000)
            .collect();
            assert!(compress_payload(codec, &noise).is_none());
            noise[..1500].fill(7);
            assert!(compress_payload(codec, &noise).is_none(), "saves less than an eighth");
            noise[..2500].fill(7);
            assert!(compress_payload(codec, &noise).is_some());
        }
        assert!(compress_payload(Codec::None, &[7; 10_000]).is_none());
    }

    #[test]
    fn payloads_are_skipped_after_several_that_did_not_shrink() {
        for (failures, skipped) in [(1, 0), (2, 1), (4, 2), (1000, 45)] {
            let mut compressor = Compressor::new(Codec::Lz4);
            (0..failures).for_each(|_| assert!(compressor.compress_payload(0, &[7; 8]).is_none()));
            let first = (0..100).position(|_| compressor.compress_payload(0, &[7; 1000]).is_some());
            assert_eq!(first, Some(skipped), "{failures}");
        }
    }

    #[test]
    fn oversized_length_is_rejected_before_allocation() {
        let bytes = [&u32::MAX.to_le_bytes()[..], b"xxxx"].concat();
        let error = |codec, bytes: &[u8]| decompress_payload(codec, bytes).map(drop);
        assert_eq!(error(Codec::Zstd, &bytes), Err("compressed block claims more than 32 MiB"));
        assert_eq!(
            error(Codec::Lz4, &bytes[..3]),
            Err("compressed block is shorter than its header")
        );
    }

    #[test]
    fn codec_names_round_trip() {
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
            assert_eq!(codec.name().parse(), Ok(codec));
            assert_eq!(Codec::from_byte(codec as u8), Some(codec));
        }
        assert!("gzip".parse::<Codec>().is_err());
        assert_eq!(Codec::from_byte(3), None);
    }
}
