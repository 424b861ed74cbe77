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
    for input in ["", "\n\n", "\u{feff}", "key,value\n", "[]", "{\"Items\":[]}"] {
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
    run_line(addr, &format!("{line} --allow-repeats"));
    assert_eq!(run_line(addr, "get newer"), "2");
}

#[test]
fn lifetime_or_siblings_change_only_with_consent() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    let stored = r#"{"key":"a","value":"1"}
        {"key":"b","value":"1","ttl":"1h"}
        {"key":"c","type":"siblings","value":[{"value":"1"},{"value":"2"}]}"#;
    for _ in 0..2 {
        import_as_given(addr, "", stored, 0);
    }
    let file = scratch.path().join("records.jsonl");
    let same = r#"{"key":"a","value":"1"}"#;
    for (records, change) in [
        (r#"{"key":"a","value":"1","ttl":"1h"}"#, "changes the lifetime"),
        (r#"{"key":"b","value":"1"}"#, "changes the lifetime"),
        (r#"{"key":"b","value":"1","ttl":"2h"}"#, "changes the lifetime"),
        (r#"{"key":"a","type":"siblings","value":[{"value":"1"},{"value":"2"}]}"#, "replaces"),
        (r#"{"key":"c","type":"siblings","value":[{"value":"2"},{"value":"1"}]}"#, "newest"),
        (&format!("{same}\n{}", same.replace('1', "2")), "line 2 replaces"),
        (&format!("{same}\n{}", same.replace('}', ",\"expires_at\":1000000000}")), "deletes"),
    ] {
        fs::write(&file, records).unwrap();
        expect_failure(addr, &format!("import {} --allow-repeats", file.display()), 2, change);
        assert_contains(&import_as_given(addr, "--allow-repeats", records, 2), change);
    }
    import(addr, "--compare", stored, 0);

    run_line(addr, "keyspace create k --ttl 1h");
    for _ in 0..2 {
        import_as_given(addr, "--keyspace k", "key,value,ttl\na,1,never\nb,1,\n", 0);
    }
    import_as_given(addr, "--keyspace k", "key,value\na,1\n", 2);
    for _ in 0..2 {
        import_as_given(addr, "--keyspace k", "key,value,type\nc,1,counter\n", 0);
    }
}

#[test]
fn record_that_is_lost_to_a_repeated_key_is_no_success() {
    let (_scratch, node) = start_node();
    let json = "{\"key\":\"a\",\"value\":1}\n{\"key\":\"a\",\"value\":2}";
    for file in ["key,value\na,1\nb,1\na,2\n", "key,value,ttl\na,1,\na,1,1h\n", json] {
        for flags in ["", "--dry-run", "--keep-existing"] {
            assert_contains(&import(&node.addr, flags, file, 8), "drops 1 of the records");
        }
        import(&node.addr, "--allow-repeats", file, 0);
    }
    assert_contains(&import(&node.addr, "", "key,value\na,1\na,1\n", 0), "1 repeated");
}

#[test]
fn selection_that_matches_nothing_is_no_success() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    let file = scratch.path().join("all.jsonl");
    let export = format!("export {}", file.display());
    fs::write(&file, "older").unwrap();
    expect_failure(addr, &export, 8, "the keyspace has no keys");
    for input in ["key,value\na,1\n", r#"{"key":"a","value":1}"#] {
        for option in ["--ignore-columns", "--expiry-column", "--key-column", "--value-column"] {
            import(addr, &format!("{option} absent"), input, 8);
        }
    }
    let expired = "key,value,expires_at\na,1,2001-01-01T00:00:00Z\n";
    assert_contains(&import(addr, "", expired, 8), "all records have expired");
    run_line(addr, "put a 1");
    expect_failure(addr, &format!("{export} --prefix b"), 8, "no key begins with \"b\"");
    assert_eq!(fs::read(&file).unwrap(), b"older");
    run_line(addr, &format!("{export} --prefix b --allow-empty"));
    assert_eq!(fs::read(&file).unwrap(), b"");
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
