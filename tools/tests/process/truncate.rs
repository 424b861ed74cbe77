//! `coronet truncate`.

use crate::{expect_failure, run_line, start_node};

#[test]
fn truncate_empties_only_the_named_keyspace_which_stays_usable() {
    let (scratch, server) = start_node();
    let addr = &server.addr;
    let path = scratch.path().join("keys.jsonl");
    let lines: Vec<_> = (0..2500).map(|n| format!(r#"{{"key":"k{n}","value":"v"}}"#)).collect();
    std::fs::write(&path, lines.join("\n") + "\n").unwrap();
    run_line(addr, "keyspace create trial");
    run_line(addr, &format!("--keyspace trial import {}", path.display()));
    run_line(addr, "put other v");
    expect_failure(addr, "truncate trial", 2, "--yes");
    assert_eq!(run_line(addr, "truncate trial --yes"), "deleted 2500 keys of trial\n");
    run_line(addr, "--keyspace trial put k7 again");
    assert_eq!([run_line(addr, "--keyspace trial ls"), run_line(addr, "ls")], ["k7\n", "other\n"]);
}
