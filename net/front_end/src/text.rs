//! Text encodings of quorums, causal contexts, cursors and numbers.

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use core::fmt::NumBuffer;
use coronet_wire::Quorum;

/// Encodes causal contexts and cursors, which must be safe in URLs.
const OPAQUE_ENCODING: GeneralPurpose = URL_SAFE_NO_PAD;

/// Parses `one`, `quorum`, `all`, `available` or a number of replicas.
pub(super) fn parse_quorum(text: &str) -> Option<Quorum> {
    match text {
        "one" => Some(Quorum(1)),
        "quorum" => Some(Quorum::MAJORITY),
        "all" => Some(Quorum::ALL),
        "available" => Some(Quorum::AVAILABLE),
        _ => text.parse().ok().filter(|n| (1..Quorum::AVAILABLE.0).contains(n)).map(Quorum),
    }
}

pub(super) fn encode_opaque(bytes: &[u8]) -> impl std::fmt::Display {
    Base64Display::new(bytes, &OPAQUE_ENCODING)
}

pub(super) fn decode_opaque(text: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    OPAQUE_ENCODING.decode(text).ok()
}

/// Appends the same text as [`encode_opaque`], without an intermediate string.
pub(super) fn write_opaque(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let len = OPAQUE_ENCODING.encode_slice(bytes, &mut out[start..]).unwrap_or_default();
    out.truncate(start + len);
}

#[inline]
pub(super) fn write_decimal(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
}
