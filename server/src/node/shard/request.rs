//! A request of a client, as the components pass it on.

use coronet_lsm::env::Nanos;
use coronet_net::codec::{Request, SelectiveGet};
use coronet_net::{FrameSource, Limits, ParseOutcome, RequestFlags, RequestFrame, RequestHeader};
use coronet_ring::Token;

use crate::node::monitor::Viewer;

/// Bounds the time for which copying one reply delays the other requests of the core.
pub(super) const MAX_CHECKPOINT_READ_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct DecodedRequest<'a> {
    pub header: &'a RequestHeader,
    pub token: Option<&'a Token>,
    pub body: Request<'a>,
    /// The whole frame, to be forwarded or queued.
    pub frame: &'a [u8],
    /// When execution started.
    pub now: Nanos,
    /// Set for a REPORT on the core of its connection.
    pub viewer: Option<&'a Viewer>,
}

impl<'a> DecodedRequest<'a> {
    /// The encoded selection of a GET; empty if it asks for the whole value.
    #[inline]
    pub fn selection(&self) -> &'a [u8] {
        match self.header.flags.contains(RequestFlags::SELECTION) {
            true => find_selection(self.frame).unwrap_or_default(),
            false => &[],
        }
    }
}

/// The frame has passed the limits of the node, and [`Request::Get`] has only its key.
fn find_selection(frame: &[u8]) -> Option<&[u8]> {
    let parsed = RequestFrame::parse_from(FrameSource::ThisProcess, frame, u32::MAX);
    let Ok(ParseOutcome::Frame { frame, .. }) = parsed else { return None };
    Some(SelectiveGet::decode(frame.body, &Limits::default()).ok()?.selection)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyState {
    /// The reply is in the output.
    Written,
    /// The reply follows through `Connections::send_reply`.
    Pending,
}
