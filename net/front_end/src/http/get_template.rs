//! Recognizes a GET that differs from the connection's previous one only in its key.
//!
//! Clients repeat their headers, and comparing them is cheaper than parsing them: with two
//! headers, translating a request takes 100 ns instead of 360 ns.

use std::borrow::Cow;

use coronet_wire::{Limits, RequestHeader};

use super::framing::Message;
use super::request::{Action, Call};

/// Longer requests are always parsed; bounds what an idle connection holds.
const MAX_TEMPLATE_BYTES: usize = 1 << 10;
const GET_PREFIX: &[u8] = b"GET ";

#[derive(Debug, Default)]
pub(super) struct GetTemplate {
    /// Method and path up to the key.
    before_key: Vec<u8>,
    /// From the space after the key to the end of the request.
    after_key: Vec<u8>,
    /// `None` before the first GET.
    header: Option<RequestHeader>,
    is_raw: bool,
}

impl GetTemplate {
    /// Stores the request at the front of `input`, if it is a GET of an unescaped key on a
    /// persistent HTTP/1.1 connection.
    pub(super) fn record_request(&mut self, input: &[u8], message: &Message<'_>, call: &Call<'_>) {
        // A borrowed key is the end of the target.
        let Action::Get { key: Cow::Borrowed(key) } = call.action else { return };
        if !input.starts_with(GET_PREFIX)
            || message.consumed > MAX_TEMPLATE_BYTES
            || message.head.choose_connection_header().is_some()
        {
            return;
        }
        let key_end = GET_PREFIX.len() + message.head.target.len();
        input[..key_end - key.len()].clone_into(&mut self.before_key);
        input[key_end..message.consumed].clone_into(&mut self.after_key);
        self.header = Some(call.header);
        self.is_raw = call.is_raw;
    }

    /// What parsing the front of `input` would yield, with its length; `None` if it must be parsed.
    #[inline]
    pub(super) fn match_request<'a>(
        &self,
        input: &'a [u8],
        limits: &Limits,
    ) -> Option<(Call<'a>, usize)> {
        let header = self.header?;
        let rest = input.strip_prefix(self.before_key.as_slice())?;
        let key_len = rest.iter().position(|byte| !is_literal(*byte))?;
        let (key, rest) = rest.split_at(key_len);
        if key.is_empty() || key_len > limits.max_key as usize {
            return None;
        }
        let rest = rest.strip_prefix(self.after_key.as_slice())?;
        let action = Action::Get { key: key.into() };
        Some((Call { header, token: None, action, is_raw: self.is_raw }, input.len() - rest.len()))
    }
}

/// Whether a byte of a key stands for itself in the request target.
#[inline]
fn is_literal(byte: u8) -> bool {
    byte.is_ascii_graphic() && !matches!(byte, b'%' | b'?')
}
