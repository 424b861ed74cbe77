//! Encodes bytes as text: keys and values for JSON, causal contexts and cursors for arguments.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coronet_net::client::Sibling;
use coronet_text::TypedJson;
use coronet_text::escape_controls;
use serde::Serialize;

pub use crate::common::json_bytes::JsonBytes;

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum ValueJson {
    Plain(JsonBytes),
    Typed(TypedJson),
}

impl ValueJson {
    pub fn of(sibling: &Sibling) -> ValueJson {
        match &sibling.typed {
            Some(typed) => ValueJson::Typed(typed.into()),
            None => ValueJson::Plain(JsonBytes::of(&sibling.value)),
        }
    }

    /// The value on one line.
    pub fn to_escaped(&self) -> String {
        match self {
            ValueJson::Plain(bytes) => bytes.to_escaped(),
            ValueJson::Typed(typed) => escape_controls(typed.value.to_string().as_bytes()),
        }
    }
}

/// Encodes an opaque token as an argument.
pub fn encode_token(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// An opaque token given as an argument: base64url, with or without padding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token(pub Vec<u8>);

impl std::str::FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Token, String> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
        bytes.map(Token).map_err(|e| format!("not base64url: {e}; copy the whole token"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_token_parses_to_the_same_bytes() {
        for bytes in [&b""[..], b"\xff\xfe\xfd", b"a"] {
            assert_eq!(encode_token(bytes).parse(), Ok(Token(bytes.to_vec())));
        }
        assert!("**".parse::<Token>().is_err());
        assert_eq!("YQ==".parse(), Ok(Token(b"a".to_vec())));
    }
}
