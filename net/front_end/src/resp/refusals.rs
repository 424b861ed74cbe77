//! Notes the replies by which a command is refused, so that the node can count them.

use std::collections::BTreeMap;

use super::transaction::ABORT_ERROR;
use super::view::Refusals;

const MAX_ERROR_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct RefusalLog(pub(super) BTreeMap<&'static str, Refusals>);

impl RefusalLog {
    /// Lets `encode` append the reply to the command `name`.
    #[inline(always)] // so that the closure of each reply is inlined as without it
    pub(super) fn observe(
        &mut self,
        name: &'static str,
        out: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let start = out.len();
        encode(out);
        self.record_reply(name, &out[start..]);
    }

    #[inline]
    pub(super) fn record_reply(&mut self, name: &'static str, reply: &[u8]) {
        if let [b'-', error @ ..] = reply {
            self.record_error(name, error.trim_ascii_end());
        }
    }

    #[cold]
    fn record_error(&mut self, name: &'static str, error: &[u8]) {
        // The command that has caused such an abort was counted already.
        let is_abort = error.starts_with(b"EXECABORT") && error != ABORT_ERROR.as_bytes();
        if is_abort || error.starts_with(b"UNSUPPORTED") {
            let first_error =
                String::from_utf8_lossy(&error[..error.len().min(MAX_ERROR_BYTES)]).into();
            Refusals { count: 1, first_error }.add_to(&mut self.0, name);
        }
    }
}
