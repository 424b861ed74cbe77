//! The floor of a replicated store, on [`bare_ring`]: what a quorum costs without an index, versions
//! or recovery. `coronet bench --raw` drives it; see `perf/peers`.
//!
//!     bare_replica read|write PORT REQUEST_BYTES REPLY_BYTES [PEER_PORT PEER_PORT]
//!
//! Every request is checksummed, and its reply starts with that CRC-32C. A write is appended to the
//! file `wal` in the working directory, forwarded to both peers, and acknowledged once two of the
//! three have synced it. A read is answered once the first peer has replied. A peer is the same
//! program without peers and with replies of 4 bytes; start it first.
//!
//! Limits: a process serves one kind of request. What a stalled peer has not confirmed is buffered
//! without a bound.
#![allow(unsafe_code)]

#[allow(dead_code)]
#[path = "../support/bare_ring.rs"]
mod bare_ring;
mod log;
mod replica;

use std::io;
use std::net::TcpListener;

use replica::{CHECKSUM_BYTES, Settings};

const USAGE: &str = "usage: bare_replica read|write PORT REQUEST_BYTES REPLY_BYTES \
    [PEER_PORT PEER_PORT], with requests of 1 to 65535 bytes and replies of 4 to 65535";

fn main() -> io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((port, settings)) = parse_arguments(&arguments) else {
        eprintln!("{USAGE}");
        std::process::exit(2);
    };
    replica::serve(TcpListener::bind(("127.0.0.1", port))?, &settings)
}

fn parse_arguments(arguments: &[String]) -> Option<(u16, Settings)> {
    let (operation, numbers) = arguments.split_first()?;
    let numbers: Vec<u16> = numbers.iter().map(|text| text.parse().ok()).collect::<Option<_>>()?;
    let (&[port, request_bytes, reply_bytes], peer_ports) = numbers.split_first_chunk()?;
    let settings = Settings {
        log_path: match operation.as_str() {
            "write" => Some("wal".into()),
            "read" => None,
            _ => return None,
        },
        request_bytes: request_bytes.into(),
        reply_bytes: reply_bytes.into(),
        peer_ports: peer_ports.to_vec(),
    };
    let has_valid_sizes = request_bytes > 0 && settings.reply_bytes >= CHECKSUM_BYTES;
    (has_valid_sizes && matches!(peer_ports.len(), 0 | 2)).then_some((port, settings))
}

#[cfg(test)]
mod tests;
