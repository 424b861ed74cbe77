//! Rehearses `docs/using/MOVING_FROM_REDIS.md`, and the comparison that it uses.

use std::path::Path;
use std::process::Command;

use super::valkey::{VALKEY, run_commands, start_valkey};
use super::{SAMPLES, assert_contains, export_sorted, import};
use crate::support::{Server, find_free_addresses};
use crate::{run_line, start_node};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/using/MOVING_FROM_REDIS.md");

#[test]
fn commands_of_the_page_move_a_database() {
    let scratch = tempfile::tempdir().unwrap();
    let Some((_valkey, source, mut old)) = start_valkey(scratch.path(), &[]) else { return };
    run_commands(
        &mut old,
        "SET moved no,SET session 1 EX 9999,HSET cart eggs 6,SADD tags a,LLEN q",
    );
    let [resp] = find_free_addresses();
    let node = Server::start_with(&scratch.path().join("data"), &[("CORONET_LISTEN_RESP", &resp)]);
    let [coronet, valkey] =
        [env!("CARGO_BIN_EXE_coronet"), VALKEY].map(|it| Path::new(it).parent().unwrap().display());
    let page = std::fs::read_to_string(PAGE).unwrap();
    let mut blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let mut run_next = |expected: &str| {
        let output = Command::new("bash")
            .args(["-euo", "pipefail", "-c", blocks.next().unwrap()])
            .env("PATH", format!("{coronet}:{valkey}:{}", std::env::var("PATH").unwrap()))
            .env("OLD", format!("redis://default:secret@{source}/0"))
            .env("NEW", format!("redis://{resp}/0"))
            .env("CORONET_ADDR", &node.addr)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        assert_contains(&text, expected);
        text
    };
    assert_eq!(run_next("missing"), "missing: llen\n");
    run_next("checked 4 keys");
    run_next("imported 4 keys");
    redis::cmd("DEL").arg("tags").exec(&mut old).unwrap_err();
    assert_contains(&run_next("matched 4 keys"), "\n4\n4\n");
    run_next("OK\nyes\n");
    run_next("OK");
    run_commands(&mut old, "SET late 1");
    assert_contains(&run_next("imported 1 key"), "4 existing kept");
    assert_eq!(run_line(&node.addr, "get moved"), "yes");
    run_next("redis_version");
    assert_eq!(blocks.next(), None);
}

#[test]
fn comparison_names_each_difference_and_writes_nothing() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    import(addr, "", SAMPLES, 0);
    assert_contains(&import(addr, "--compare", SAMPLES, 0), "matched 12 keys");
    let rows = "key,value,type,ttl\nnew,1,,\n007,2,,\nzero,0,,\nempty,,,1h\ntwo,z,,\n";
    let text = import(addr, "--compare --json", rows, 8);
    for part in [
        "line 2 is missing",
        "line 3 has another value",
        "line 4 has another value",
        "line 5 has another expiry",
        "line 6 has a further value",
        r#""different":5"#,
    ] {
        assert_contains(&text, part);
    }
    let with_rejected = format!("{rows}bad,x,counter,\n");
    assert_contains(&import(addr, "--compare", with_rejected, 8), "also differs in 5 keys");
    assert_eq!(export_sorted(addr, ""), SAMPLES);
}
