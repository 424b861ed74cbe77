//! Headers that change the meaning of a write in a way that the node cannot honor (RFC 9110).
//!
//! `Range`, `If-Range` and `If-Modified-Since` are absent: the RFC has writes ignore them.

use super::refusal::Refusal;

const USE_IF_MATCH: &str = "send the ETag of your read in If-Match";

/// Each name, with advice.
const REFUSED_HEADERS: [(&str, &str); 2] =
    [("If", USE_IF_MATCH), ("Content-Range", "send the whole value")];

/// Codings that leave the body as it is. Some clients put their character set into the header.
const PLAIN_CODINGS: [&[u8]; 4] = [b"", b"identity", b"utf-8", b"utf8"];

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UnsupportedHeaders {
    refused: Option<&'static (&'static str, &'static str)>,
    has_content_coding: bool,
    has_date_condition: bool,
}

impl UnsupportedHeaders {
    pub(super) fn record_header(&mut self, name: &str, value: &[u8]) {
        if name.eq_ignore_ascii_case("content-encoding") {
            let coding = value.trim_ascii();
            self.has_content_coding |=
                !PLAIN_CODINGS.iter().any(|plain| coding.eq_ignore_ascii_case(plain));
        } else if name.eq_ignore_ascii_case("if-unmodified-since") {
            self.has_date_condition = true;
        } else if self.refused.is_none() {
            self.refused = REFUSED_HEADERS.iter().find(|(it, _)| name.eq_ignore_ascii_case(it));
        }
    }

    #[inline]
    pub(super) fn check_write(self, body: &[u8], has_if_match: bool) -> Result<(), Refusal> {
        match self.refused {
            Some((name, advice)) => Err(refuse_header(400, name, advice)),
            // `If-Match` takes the place of the date (RFC 9110, 13.1.4).
            None if self.has_date_condition && !has_if_match => {
                Err(refuse_header(400, "If-Unmodified-Since", USE_IF_MATCH))
            }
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
