//! What users of a release rely on: its stored samples, the code of the manual, and the fixed bytes
//! of public formats.
#![allow(clippy::unwrap_used, clippy::expect_used)] // helpers of tests

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
#[path = "../support/proxies.rs"]
mod proxies;
#[path = "../support/mod.rs"]
mod support;

mod cluster_bytes;
mod newer_files;
mod operator_bytes;
mod peer_bytes;
mod stored_bytes;

use std::process::Command;

/// Pins what `write` appends to an empty buffer.
#[track_caller]
fn pin_written(name: &str, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    fixed_bytes::pin_bytes(name, &bytes)
}

fn run_python(args: &[&str]) {
    let output = Command::new("python3")
        .arg("-B")
        .args(args)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/release"))
        .output()
        .expect("cannot run python3: install Python 3.15 or newer");
    let report = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&report));
}

fn run_on_programs(script: &str, args: &[&str]) {
    let coronetd = std::path::absolute(support::locate_coronetd()).unwrap();
    let command = [script, env!("CARGO_BIN_EXE_coronet"), coronetd.to_str().unwrap()];
    run_python(&[&command[..], args].concat());
}

#[test]
fn samples_are_unedited() {
    run_python(&["checksums.py", "check"]);
}

#[test]
fn samples_hold_with_todays_programs() {
    run_on_programs("check.py", &[]);
}

#[test]
#[ignore = "restarts each sample cluster many times"]
fn samples_hold_after_crashes_during_the_raise() {
    run_on_programs("check_raise.py", &[]);
}

/// `.ci/test-python` also runs the programs in Python.
#[test]
fn code_of_the_manual_runs_as_shown() {
    run_on_programs("../tests/releases/manual/run.py", &["--no-python"]);
}
