//! The loads that the packaged server is optimized for.

use std::net::TcpListener;
use std::process::Command;

use crate::support::locate_coronetd;

/// The script uses this many consecutive ports.
const PORTS: u16 = 36;

#[test]
#[ignore = "puts real nodes under a heavy load"]
fn training_loads_succeed_on_all_protocols() {
    // Above the ports of other tests, and below those of outgoing connections.
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut firsts = (30_100..32_700).step_by(PORTS.into());
    let port = firsts.find(|first| (*first..first + PORTS).all(is_free)).unwrap();
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/train.sh"))
        .arg(locate_coronetd())
        .arg(env!("CARGO_BIN_EXE_coronet"))
        .env("REQUESTS", "1000")
        .env("PORT", port.to_string())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}
