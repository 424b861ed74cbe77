//! CRC-32C of frames, WAL batches and blocks.
//!
//! On x86-64 it runs about half of the instructions of the package `crc32c`, which serves other CPUs
//! (`perf/counts/run.py`; decision 0003).

#[cfg(target_arch = "x86_64")]
mod x86_64;

#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// `crc`: the checksum of the preceding bytes.
#[inline]
#[allow(unsafe_code)]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq") {
        // SAFETY: the CPU has both features that the function enables.
        return unsafe { x86_64::append_bytes(crc, bytes) };
    }
    crc32c::crc32c_append(crc, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_and_alignment_has_the_checksum_of_the_package() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        let bytes: Vec<_> =
            (0..20_000_u32).map(|at| crc32c::crc32c(&at.to_le_bytes()) as u8).collect();
        let mut crc = 0;
        for len in 0..bytes.len() - 13 {
            let piece = &bytes[len % 13..][..len];
            let expected = crc32c::crc32c_append(crc, piece);
            crc = crc32c_append(crc, piece);
            assert_eq!(crc, expected, "{len} bytes");
        }
    }
}
