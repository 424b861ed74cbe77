//! The requests and the memory that records of any shape take.

use std::io::Write;

use super::{assert_contains, import, start_import, wait_for_exit};
use crate::cluster::wait_until;
use crate::{run_line, start_node};

fn join(count: usize, format: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(format)).join(",")
}

#[test]
fn map_of_many_counters_and_sets_appears_whole() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let fields = join(10_000, |n| format!(r#""{n}":{{"n":{n},"s":["m"]}}"#));
    let record = format!("{{\"key\":\"k\",\"type\":\"map\",\"value\":{{{fields}}}}}\n");
    let mut child = start_import(addr, "");
    child.stdin.take().unwrap().write_all(record.as_bytes()).unwrap();
    wait_until("the key exists", || run_line(addr, "ls") == "k\n");
    assert_eq!(run_line(addr, "get k").matches(r#""n":"#).count(), 10_000);
    wait_for_exit(child, 0);
    import(addr, "", &record, 0);
    import(addr, "--compare", &record, 0);
}

#[test]
fn oversized_records_are_rejected_in_bounded_memory() {
    let (_scratch, node) = start_node();
    let nested = join(200_000, |n| format!(r#""{n}":{{"":{{"":{{"":{{"":1}}}}}}}}"#));
    let mut child = start_import(&node.addr, "");
    let pipe = child.stdin.as_mut().unwrap();
    for (name, value) in [
        ("map", format!("{{{nested}}}")),
        ("set", format!("[{}]", join(200_000, |n| format!("\"{n}\"")))),
        ("siblings", format!("[{}]", join(200_000, |_| r#"{"value":1}"#.into()))),
        ("siblings", format!("[\"{}\"]", "x".repeat(10_000))),
        ("counter", "1".into()),
    ] {
        writeln!(pipe, r#"{{"key":"{name}","type":"{name}","value":{value}}}"#).unwrap();
    }
    wait_until("the last record is stored", || run_line(&node.addr, "ls") == "counter\n");
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    let peak = status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap();
    assert!(peak.parse::<u64>().unwrap() < 300 << 10, "{peak} KiB");
    let text = wait_for_exit(child, 8);
    assert_contains(&text, "4 rejected");
    assert!(text.len() < 2000, "{text}");
    let deep = format!("{}1{}", r#"{"a":"#.repeat(9), "}".repeat(9));
    import(&node.addr, "", format!(r#"{{"key":"counter","type":"map","value":{deep}}}"#), 8);
    assert_eq!(run_line(&node.addr, "get counter").trim(), "1");
}
