//! Imports that would copy something else than was named, or replace values without consent.

use std::fs;

use super::valkey::{run_commands, start_valkey, wait_for_info};
use super::{SAMPLES, assert_contains, export_sorted, import, import_as_given};
use crate::support::find_free_addresses;
use crate::{expect_failure, run_line, split_words, start_node};

#[test]
fn source_without_records_is_no_success() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    for input in ["", "\n\n", "\u{feff}", "key,value\n"] {
        for flags in ["", "--compare", "--dry-run", "--keep-existing"] {
            assert_contains(&import(addr, flags, input, 8), "--allow-empty");
        }
        import(addr, "--allow-empty", input, 0);
    }
    let empty = scratch.path().join("empty");
    fs::create_dir(&empty).unwrap();
    for verb in ["load", "verify"] {
        expect_failure(addr, &format!("{verb} {}", empty.display()), 8, "is empty");
    }
}

#[test]
fn other_value_is_replaced_only_with_consent() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    for _ in 0..2 {
        import_as_given(addr, "", SAMPLES, 0);
    }
    let file = scratch.path().join("rows.csv");
    let line = format!("import {}", file.display());
    fs::write(&file, "key,value\nnew,1\n007,other\n").unwrap();
    expect_failure(addr, &line, 2, "line 3 replaces another value");
    for record in ["007,other,", "two,z,", "zero,0,", "zero,1,counter"] {
        let rows = format!("key,value,type\n{record}\n");
        assert_contains(&import_as_given(addr, "", rows, 2), "--yes");
    }
    assert_eq!(export_sorted(addr, ""), SAMPLES);
    run_line(addr, &format!("{line} --yes"));
    assert_eq!(run_line(addr, "get 007"), "other");
    fs::write(&file, "key,value\n007,other\nnewer,1\nnewer,2\n").unwrap();
    run_line(addr, &line);
    assert_eq!(run_line(addr, "get newer"), "2");
}

#[test]
fn option_of_another_source_or_format_is_refused() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let [unused] = find_free_addresses();
    let of_files = "--format=csv --delimiter=; --encoding=utf-8 --columns=key,value --key-column=k \
                    --value-column=v --ignore-columns=n";
    let of_redis = "--match=a --one-shard --redis-ca=a --redis-cert=a";
    for (command, options) in [
        (&*format!("import redis://{unused}"), of_files),
        ("import a.csv", of_redis),
        ("import --format jsonl", "--delimiter=; --columns=key,value"),
        ("export --format jsonl", "--delimiter=; --plain"),
        ("export", "--plain"),
    ] {
        for option in split_words(options) {
            expect_failure(addr, &format!("{command} {option}"), 2, "does not apply");
        }
    }
}

#[test]
fn url_selects_its_database_or_is_refused() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    let Some((_valkey, source, mut connection)) = start_valkey(scratch.path(), &[]) else { return };
    run_commands(&mut connection, "SET price of-0,SELECT 2,SET price of-2");
    let url = format!("redis://:secret@{source}");
    for end in ["/0?db=2", "?db=2&db=0", "?db=two", "?database=2", "?password=hunter2", "#2"] {
        let text = import(addr, &format!("{url}{end}"), "", 2);
        assert!(text.contains("the URL") && !text.contains("hunter2"), "{text}");
    }
    for end in ["/1", " --match other*", "/1 --compare"] {
        assert_contains(&import(addr, &format!("{url}{end}"), "", 8), "no records");
    }
    assert_eq!(run_line(addr, "ls"), "");
    for end in ["?db=2", "/2?db=2&protocol=3"] {
        import_as_given(addr, &format!("{url}{end}"), "", 0);
        assert_eq!(run_line(addr, "get price"), "of-2");
    }
    assert_contains(&import_as_given(addr, &url, "", 2), "key \"price\" replaces another value");
}

#[test]
fn shard_of_a_redis_cluster_does_not_pass_for_the_whole() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    let [bus] = find_free_addresses().map(|addr| addr.replace("127.0.0.1:", ""));
    let options =
        format!("--cluster-enabled yes --cluster-port {bus} --cluster-require-full-coverage no");
    let Some((_valkey, source, mut shard)) = start_valkey(scratch.path(), &split_words(&options))
    else {
        return;
    };
    run_commands(&mut shard, "CLUSTER ADDSLOTSRANGE 0 8191,ACL SETUSER r on >p ~* +@read");
    wait_for_info(&mut shard, "CLUSTER INFO", "cluster_state:ok");
    run_commands(&mut shard, "SET b 1");
    for login in [":secret", "r:p"] {
        for flag in ["", "--compare", "--dry-run"] {
            let text = import(addr, &format!("redis://{login}@{source} {flag}"), "", 2);
            assert_contains(&text, "--one-shard");
        }
    }
    assert_eq!(run_line(addr, "ls"), "");
    import(addr, &format!("redis://:secret@{source} --one-shard"), "", 0);
    assert_eq!(run_line(addr, "ls"), "b\n");
}
