//! Builds replies. The tests of the front ends include this file, too.

use coronet_ring::{Expiry, Hlc};
use coronet_wire::codec::ReplySibling;
use coronet_wire::{FrameWriter, ReplyHeader};

pub fn build_sibling(hlc: Hlc, value: &[u8]) -> ReplySibling<'_> {
    ReplySibling { hlc, tombstone: false, typed: false, expiry: Expiry::NEVER, value }
}

pub fn encode_frame(header: &ReplyHeader, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    let mut frame = FrameWriter::reply(&mut out, header);
    body(frame.body());
    frame.finish();
    out
}
