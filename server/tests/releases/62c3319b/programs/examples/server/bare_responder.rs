//! Responder on [`bare_ring`]: `bare_responder [PORT] [REQUEST BYTES] [REPLY BYTES]`. See
//! `perf/seam`.
//!
//! The defaults are the frame sizes of a GET of a 1 KiB value and its reply.
#![allow(unsafe_code)]

#[path = "support/bare_ring.rs"]
mod bare_ring;
#[path = "support/responder.rs"]
mod responder;

use bare_ring::BareRing;
use responder::{Responder, parse_argument};

fn main() -> std::io::Result<()> {
    let port = u16::try_from(parse_argument(1, 4791)).unwrap_or(4791);
    let responder = Responder::new(parse_argument(2, 80), parse_argument(3, 1126));
    let listener = std::net::TcpListener::bind(("127.0.0.1", port))?;
    let mut ring = BareRing::new(Some(listener))?;
    let mut partial = Vec::new();
    ring.run(None, move |connection, bytes, output| {
        if partial.len() <= connection {
            partial.resize(connection + 1, 0);
        }
        responder.respond(&mut partial[connection], bytes, output);
    })
}
