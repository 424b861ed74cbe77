//! The instruction `crc32` takes three cycles, and one can start in each. So three *lanes* of equal
//! length run side by side, and a carry-less multiplication moves each result past the later lanes.

use std::arch::x86_64::{
    _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64, _mm_cvtsi64_si128,
    _mm_cvtsi128_si64,
};

/// Castagnoli's, with the coefficient of x^0 in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const STEP_BYTES: usize = 64;
const MAX_LANE_STEPS: usize = 32;

/// By the number of steps to skip: x^(their bits - 33). Multiplication and reduction add the 33.
static FACTORS: [u32; 2 * MAX_LANE_STEPS + 1] = {
    let mut factors = [0; 2 * MAX_LANE_STEPS + 1];
    let (mut power, mut bits) = (1 << 31, 33);
    while bits < factors.len() * STEP_BYTES * 8 {
        if bits % (STEP_BYTES * 8) == 0 {
            factors[bits / (STEP_BYTES * 8)] = power;
        }
        power = (power >> 1) ^ ((power & 1) * POLYNOMIAL);
        bits += 1;
    }
    factors
};

#[target_feature(enable = "sse4.2,pclmulqdq")]
pub(super) fn append_bytes(crc: u32, bytes: &[u8]) -> u32 {
    let mut crc = u64::from(!crc);
    let (mut steps, mut tail) = bytes.as_chunks::<STEP_BYTES>();
    while steps.len() >= 3 {
        let len = (steps.len() / 3).min(MAX_LANE_STEPS);
        let (first, rest) = steps.split_at(len);
        let (second, rest) = rest.split_at(len);
        let (third, rest) = rest.split_at(len);
        let (mut a, mut b, mut c) = (crc, 0, 0);
        for ((x, y), z) in first.iter().zip(second).zip(third) {
            (a, b, c) = (append_words(a, x), append_words(b, y), append_words(c, z));
        }
        crc = _mm_crc32_u64(0, skip_steps(a, 2 * len) ^ skip_steps(b, len)) ^ c;
        steps = rest;
    }
    for step in steps {
        crc = append_words(crc, step);
    }
    for len in [32, 16, 8] {
        if let Some(words) = tail.split_off(..len) {
            crc = append_words(crc, words);
        }
    }
    let mut crc = crc as u32; // the instruction clears the upper half
    if let Some((half, rest)) = tail.split_first_chunk() {
        (crc, tail) = (_mm_crc32_u32(crc, u32::from_le_bytes(*half)), rest);
    }
    for byte in tail.iter().take(3) {
        crc = _mm_crc32_u8(crc, *byte);
    }
    !crc
}

#[inline]
#[target_feature(enable = "sse4.2")]
fn append_words(mut crc: u64, bytes: &[u8]) -> u64 {
    for word in bytes.as_chunks().0 {
        crc = _mm_crc32_u64(crc, u64::from_le_bytes(*word));
    }
    crc
}

/// The result is not reduced yet.
#[inline]
#[target_feature(enable = "pclmulqdq")]
fn skip_steps(crc: u64, steps: usize) -> u64 {
    let factor = _mm_cvtsi64_si128(FACTORS[steps].into());
    let product = _mm_clmulepi64_si128::<0>(_mm_cvtsi64_si128(crc.cast_signed()), factor);
    _mm_cvtsi128_si64(product).cast_unsigned()
}
