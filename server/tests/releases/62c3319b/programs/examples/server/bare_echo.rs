//! Echo server on [`bare_ring`]: `bare_echo [PORT]`. See `perf/seam`.
#![allow(unsafe_code)]

#[path = "support/bare_ring.rs"]
mod bare_ring;
#[path = "support/responder.rs"]
mod responder;

use bare_ring::BareRing;
use responder::{Responder, parse_argument};

fn main() -> std::io::Result<()> {
    let port = u16::try_from(parse_argument(1, 4790)).unwrap_or(4790);
    let listener = std::net::TcpListener::bind(("127.0.0.1", port))?;
    let mut ring = BareRing::new(Some(listener))?;
    let echo = Responder::new(0, 0);
    ring.run(None, |_, bytes, output| echo.respond(&mut 0, bytes, output))
}
