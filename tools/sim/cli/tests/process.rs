//! Runs `coronet-sim`. Because this test program exists, `cargo test --workspace` builds the
//! simulator, which the tests of the same name in `tools/tests` need too.

use std::process::Command;

#[test]
fn seed_passes_with_the_same_trace_in_each_process() {
    let [first, second] = [(); 2].map(|()| {
        let line = "--seed 1 --nodes 1 --clients 1 --seconds 0.2";
        let mut command = Command::new(env!("CARGO_BIN_EXE_coronet-sim"));
        let text = String::from_utf8(command.args(line.split(' ')).output().unwrap().stdout);
        let text = text.unwrap();
        assert!(text.lines().last().unwrap().starts_with("passed: 1 seed"), "{text}");
        text.rsplit_once("; trace ").unwrap().1.to_owned()
    });
    assert_eq!(first, second);
}
