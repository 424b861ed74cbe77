//! Clients and scripts of release 57a38a05.

mod json;
mod switch;
mod wire;

use std::process::Command;

use tempfile::TempDir;

/// Copies a data directory of that release to `data` in a new directory.
fn copy_sample(name: &str) -> TempDir {
    let scratch = tempfile::tempdir().unwrap();
    let sample = format!("{}/../server/tests/releases/57a38a05/{name}", env!("CARGO_MANIFEST_DIR"));
    let copied = Command::new("cp").args(["-r", &sample]).arg(scratch.path().join("data")).status();
    assert!(copied.unwrap().success());
    scratch
}
