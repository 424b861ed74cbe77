//! Headers that change the meaning of a write in a way that the node cannot honor (RFC 9110).
//!
//! `Range`, `If-Range` and `If-Modified-Since` are absent: the RFC has writes ignore them.

use super::refusal::Refusal;

const NO_CONDITIONS: &str = "writes have no conditions; send the context of your read instead";

/// Each name, with advice. A condition is refused with 400, because 412 says that it is false: a
/// client would read again and retry without end.
const REFUSED_HEADERS: [(&str, &str); 5] = [
    ("If-Match", NO_CONDITIONS),
    ("If-None-Match", NO_CONDITIONS),
    ("If-Unmodified-Since", NO_CONDITIONS),
    ("If", NO_CONDITIONS),
    ("Content-Range", "send the whole value"),
];

/// Codings that leave the body as it is. Some clients put their character set into the header.
const PLAIN_CODINGS: [&[u8]; 4] = [b"", b"identity", b"utf-8", b"utf8"];

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UnsupportedHeaders {
    refused: Option<&'static (&'static str, &'static str)>,
    has_content_coding: bool,
}

impl UnsupportedHeaders {
    pub(super) fn record_header(&mut self, name: &str, value: &[u8]) {
        if name.eq_ignore_ascii_case("content-encoding") {
            let coding = value.trim_ascii();
            self.has_content_coding |=
                !PLAIN_CODINGS.iter().any(|plain| coding.eq_ignore_ascii_case(plain));
        } else if self.refused.is_none() {
            self.refused = REFUSED_HEADERS.iter().find(|(it, _)| name.eq_ignore_ascii_case(it));
        }
    }

    #[inline]
    pub(super) fn check_write(self, body: &[u8]) -> Result<(), Refusal> {
        match self.refused {
            Some((name, advice)) => Err(refuse_header(400, name, advice)),
            None if self.has_content_coding && !body.is_empty() => {
                let advice = "decode the body, or omit the header to store the bytes as they are";
                Err(refuse_header(415, "Content-Encoding", advice))
            }
            None => Ok(()),
        }
    }
}

#[cold]
fn refuse_header(status: u16, name: &str, advice: &str) -> Refusal {
    Refusal::new(status, format!("header {name} is unsupported, nothing was written: {advice}"))
}
