//! Keys and values in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

/// Bytes in JSON: text if they are UTF-8, else base64.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct JsonBytes {
    pub value: String,
    /// `utf-8` or `base64`.
    pub encoding: &'static str,
}

impl JsonBytes {
    pub fn of(bytes: &[u8]) -> JsonBytes {
        match std::str::from_utf8(bytes) {
            Ok(text) => JsonBytes { value: text.to_owned(), encoding: "utf-8" },
            Err(_) => JsonBytes { value: STANDARD.encode(bytes), encoding: "base64" },
        }
    }

    /// The bytes on one line; all but printable ASCII is escaped.
    pub fn to_escaped(&self) -> String {
        let bytes = match self.encoding {
            "base64" => STANDARD.decode(&self.value).unwrap_or_default(),
            _ => self.value.clone().into_bytes(),
        };
        bytes.escape_ascii().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_utf8_is_base64() {
        assert_eq!(JsonBytes::of("grüß".as_bytes()).value, "grüß");
        let binary = JsonBytes::of(b"\xff\x00");
        assert_eq!(binary.value.as_str(), "/wA=");
        assert_eq!(binary.encoding, "base64");
        assert_eq!(binary.to_escaped(), r"\xff\x00");
        assert_eq!(JsonBytes::of(b"a\n").to_escaped(), r"a\n");
    }
}
