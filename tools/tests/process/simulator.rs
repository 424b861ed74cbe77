//! `coronet sim` and `coronet prove` find the program `coronet-sim`, or say how to build it.

use std::path::Path;
use std::process::Command;

use crate::support::locate_program;
use crate::{expect_failure, run_line, split_words, start_node};

#[test]
fn arguments_output_and_exit_code_pass_through() {
    let line = "load --nodes 1 --keys 10 --millis 1 --json";
    let direct = Command::new(locate_program("coronet-sim")).args(split_words(line)).output();
    let output = run_line("", &format!("sim {line}"));
    assert!(output.contains("\"calm\"") && output.as_bytes() == direct.unwrap().stdout, "{output}");
    assert!(run_line("", "sim --help").contains("--seeds <A..B>"));
    assert!(run_line("", "sim load -h").contains("Usage: coronet sim load"));
    expect_failure("", "sim --seed 1 --keyspace carts", 2, "unexpected argument");
    expect_failure("", "sim --seeds 7", 2, "is not a range");
}

#[test]
fn simulator_is_found_on_the_path_and_missed_before_a_proof_starts() {
    let (_scratch, server) = start_node();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let lone = dir.path().join("coronet");
    std::fs::hard_link(env!("CARGO_BIN_EXE_coronet"), &lone).unwrap();
    let run = |line, path: &Path| {
        let mut command = Command::new(&lone);
        command.args(split_words(line)).env("PATH", path).env("CORONET_ADDR", &server.addr);
        command.current_dir(&dir).output().unwrap()
    };
    assert!(run("sim --help", locate_program("coronet-sim").parent().unwrap()).status.success());
    for line in ["sim --seed 1", "prove --yes --data 64KiB --seconds 0.02"] {
        let output = run(line, dir.path());
        let is_explained = String::from_utf8_lossy(&output.stderr).contains("--bin coronet-sim");
        assert!(output.status.code() == Some(1) && is_explained, "{output:?}");
    }
    assert!(run_line(&server.addr, "stats --json").contains("\"node.puts\":0,"));
}
