//! Runs the tests of the Python client, which start nodes of their own.

use std::process::Command;

use crate::support::{find_free_addresses, locate_coronetd};

#[test]
fn python_client_passes_its_tests() {
    let output = Command::new("python3")
        // `-S` hides installed packages: the client needs only the standard library.
        .args(["-B", "-S", "-m", "unittest"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../net/python"))
        .env("CORONETD", std::path::absolute(locate_coronetd()).unwrap())
        .env("CORONET", env!("CARGO_BIN_EXE_coronet"))
        .env("NODE_ADDRESSES", find_free_addresses::<5>().join(","))
        .output()
        .expect("cannot run python3: install Python 3.15 or newer");
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    assert!(report.lines().any(|line| line == "OK"), "tests were skipped: {report}");
}
