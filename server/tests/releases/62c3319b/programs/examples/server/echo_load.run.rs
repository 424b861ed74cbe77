//! Closed-loop load generator: `echo_load PORT CONNECTIONS DEPTH REQUEST REPLY SECONDS`. See
//! `perf/seam`.
//!
//! Maintains DEPTH requests of REQUEST bytes in flight on each connection, expects REPLY bytes for
//! each, and prints requests per second and the number of requests.
#![allow(unsafe_code)]

#[path = "support/bare_ring.rs"]
mod bare_ring;
#[path = "support/responder.rs"]
mod responder;

use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use bare_ring::BareRing;
use responder::{Responder, parse_argument};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let port = u16::try_from(parse_argument(1, 4790))?;
    let connections = parse_argument(2, 50);
    let depth = parse_argument(3, 16);
    let request = parse_argument(4, 64);
    let reply = parse_argument(5, 64);
    let seconds = parse_argument(6, 3);
    let mut ring = BareRing::new(None)?;
    for _ in 0..connections {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        ring.add_connection(OwnedFd::from(stream), vec![7; request * depth]);
    }
    // Each reply triggers the next request.
    let responder = Responder::new(reply, request);
    let mut partial = vec![0; connections];
    let mut bytes = 0u64;
    let started = Instant::now();
    let until = started + Duration::from_secs(seconds as u64);
    ring.run(Some(until), |connection, received, output| {
        bytes += received.len() as u64;
        responder.respond(&mut partial[connection], received, output);
    })?;
    let requests = bytes / reply as u64;
    let rate = requests as f64 / started.elapsed().as_secs_f64();
    println!("{rate:.0} requests/s, {requests} requests");
    Ok(())
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
