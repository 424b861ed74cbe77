//! Output and exit codes of the `coronet` commands.

use std::io::Write;
use std::process::Stdio;

use crate::support::{Random, build_command, expect_success, find_free_addresses, run_coronet};
use crate::{run_json, start_node, try_line};

fn parse_json(bytes: &[u8]) -> serde_json::Value {
    serde_json::from_slice(bytes).expect("JSON")
}

fn put_value_from_stdin(addr: &str, key: &str, value: &[u8]) {
    let mut child = build_command(addr, &["put", key, "-"]).stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(value).unwrap();
    assert!(child.wait().unwrap().success());
}

#[test]
fn get_reflects_puts_and_deletes_and_foreign_context_is_refused() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;

    expect_success(addr, &["put", "greeting", "hello world"]);
    assert_eq!(expect_success(addr, &["get", "greeting"]), b"hello world");

    // Values from standard input may be binary or empty.
    let binary = Random(3).draw_bytes(100_000);
    put_value_from_stdin(addr, "binary", &binary);
    assert_eq!(expect_success(addr, &["get", "binary"]), binary);
    put_value_from_stdin(addr, "empty", b"");
    assert_eq!(expect_success(addr, &["get", "empty"]), b"");

    let reply = parse_json(&expect_success(addr, &["get", "--json", "greeting"]));
    assert_eq!(reply["siblings"].as_array().unwrap().len(), 1);
    assert_eq!(reply["siblings"][0]["value"], "hello world");
    assert_eq!(reply["siblings"][0]["encoding"], "utf-8");

    // A context is valid for the next write of its key only.
    let context = reply["context"].as_str().unwrap();
    expect_success(addr, &["put", "greeting", "second", "--context", context]);
    assert_eq!(expect_success(addr, &["get", "greeting"]), b"second");
    let forged = try_line(addr, "put greeting third --context AAAAAAAAAAAAAAAAAAAA");
    assert!(!forged.status.success());
    let foreign = run_coronet(addr, &["put", "other", "x", "--context", context]);
    assert!(!foreign.status.success(), "a context is bound to its key");
    assert_eq!(expect_success(addr, &["get", "greeting"]), b"second");

    expect_success(addr, &["delete", "greeting"]);
    let gone = run_coronet(addr, &["get", "greeting"]);
    assert_eq!(gone.status.code(), Some(3));
    assert_eq!(gone.stdout.len(), 0);
    let gone = run_coronet(addr, &["get", "--json", "greeting"]);
    assert_eq!(gone.status.code(), Some(3));
    assert_eq!(parse_json(&gone.stdout)["siblings"].as_array().unwrap().len(), 0);

    expect_success(addr, &["put", "buffered", "x", "--durability", "buffered"]);
    assert_eq!(expect_success(addr, &["get", "buffered"]), b"x");
    assert!(server.stop().success());
}

#[test]
fn listing_is_complete_and_resumes_at_cursor() {
    let (scratch, server) = start_node();
    let addr = &server.addr;
    let tree = scratch.path().join("tree");
    std::fs::create_dir(&tree).unwrap();
    let mut expected: Vec<String> = (0..500).map(|number| format!("list/{number:04}")).collect();
    for number in 0..500 {
        std::fs::write(tree.join(format!("{number:04}")), format!("value {number}")).unwrap();
    }
    expect_success(addr, &["put", "lisp", "not listed"]);
    expect_success(addr, &["load", "--quiet", "--prefix", "list/", tree.to_str().unwrap()]);
    let verify = ["verify", "--quiet", "--json", "--prefix", "list/", tree.to_str().unwrap()];
    assert_eq!(parse_json(&expect_success(addr, &verify))["files"], 500);

    let listed = String::from_utf8(expect_success(addr, &["ls", "list/"])).unwrap();
    let mut listed: Vec<&str> = listed.lines().collect();
    listed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(listed, expected);
    assert_eq!(expect_success(addr, &["ls", "nothing/"]), b"");

    // Pages that continue at the cursor of the previous one contain each key once.
    let mut paged = Vec::new();
    let mut cursor: Option<String> = None;
    loop {
        let mut arguments = vec!["ls", "list/", "--json", "--limit", "77"];
        if let Some(cursor) = &cursor {
            arguments.extend(["--cursor", cursor]);
        }
        let page = String::from_utf8(expect_success(addr, &arguments)).unwrap();
        let mut next = None;
        for line in page.lines() {
            let line = parse_json(line.as_bytes());
            match line["key"].as_str() {
                Some(key) => paged.push(key.to_owned()),
                None => next = line["cursor"].as_str().map(str::to_owned),
            }
        }
        match next {
            Some(next) => cursor = Some(next),
            None => break,
        }
    }
    paged.sort_unstable();
    assert_eq!(paged, expected);

    // `verify` reports missing and different values.
    expect_success(addr, &["put", "list/0007", "value 8"]);
    expect_success(addr, &["delete", "list/0008"]);
    let found = run_coronet(addr, &verify);
    assert_eq!(found.status.code(), Some(8));
    let found = parse_json(&found.stdout);
    assert_eq!(found["missing"], 1);
    assert_eq!(found["different"], 1);
    assert!(server.stop().success());
}

#[test]
fn stats_route_and_bench_print_valid_json() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    assert!(parse_json(&expect_success(addr, &["stats", "--json"])).is_object());
    assert!(!expect_success(addr, &["stats"]).is_empty());
    let route = parse_json(&expect_success(addr, &["route", "--json", "some key"]));
    assert!(route["partition"].is_u64(), "{route}");
    assert!(route["core"].is_u64(), "{route}");
    let repeated = parse_json(&expect_success(addr, &["route", "--json", "some key"]));
    assert_eq!(route["partition"], repeated["partition"]);
    let load = "--load --check --keys 500 --requests 3000 --connections 3 --depth 4";
    let bench =
        run_json(addr, &format!("bench --quiet {load} --value-size 100 --distribution zipfian"));
    assert_eq!(bench["requests"], 3000);
    assert_eq!(bench["errors"].as_object().unwrap().len(), 0, "{bench}");
    assert_eq!(bench["get"]["missing"], 0, "{bench}");
    assert!(server.stop().success());
}

#[test]
fn conditional_writes_of_bench_succeed_only_on_stored_keys() {
    let (_scratch, server) = start_node();
    let run_bench = |options: &str| {
        let load = "bench --quiet --json --if-present --keys 50 --requests 200 --connections 2";
        run_coronet(&server.addr, &Vec::from_iter(load.split(' ').chain(options.split(' '))))
    };
    let absent = parse_json(&run_bench("--read-percent 0").stdout);
    assert_eq!(absent["errors"], serde_json::json!({"key-absent": 200}));
    let stored = parse_json(&run_bench("--read-percent 50 --load --check").stdout);
    assert_eq!(stored["errors"], serde_json::json!({}));
    assert!(stored["quorums"].as_str().unwrap().ends_with(", if present"), "{stored}");
    assert!(stored["put"]["count"].as_u64() > Some(0) && stored["get"]["missing"] == 0, "{stored}");
    for options in ["--w 1", "--resp 127.0.0.1:1", "--workload c", "--workload d"] {
        assert_eq!(run_bench(options).status.code(), Some(2), "{options}");
    }
    assert!(server.stop().success());
}

#[test]
fn unreachable_server_exits_with_5_and_bad_usage_with_2() {
    let [unused] = find_free_addresses();
    assert_eq!(run_coronet(&unused, &["get", "x"]).status.code(), Some(5));
    assert_eq!(run_coronet(&unused, &["ping"]).status.code(), Some(5));
    assert_eq!(run_coronet(&unused, &["no-such-verb"]).status.code(), Some(2));
    assert_eq!(run_coronet(&unused, &["put", "k", "v", "--context", "***"]).status.code(), Some(2));
    assert_eq!(run_coronet(&unused, &["load", "/nonexistent/tree"]).status.code(), Some(8));
    let help = String::from_utf8(expect_success(&unused, &["--help"])).unwrap();
    assert!(help.contains("3  the key has no value"), "{help}");
}

#[test]
fn doctor_recognizes_a_running_node() {
    let (_scratch, server) = start_node();
    let run_doctor = |address: &str| {
        let found = run_coronet("127.0.0.1:1", &["doctor", "--listen", address]);
        (found.status.code(), String::from_utf8(found.stdout).unwrap())
    };
    let (code, report) = run_doctor(&server.addr);
    assert_eq!(code, Some(0), "{report}");
    assert!(report.contains("a Coronet node already serves"), "{report}");
    for role in ["as standalone", "in a cluster"] {
        let line = report.lines().find(|line| line.contains(role)).expect(role);
        assert!(line.contains("data core") && line.contains("control core"), "{line}");
    }

    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (code, report) = run_doctor(&other.local_addr().unwrap().to_string());
    assert_eq!(code, Some(78), "{report}");
}

#[test]
fn doctor_checks_the_resources_of_the_settings() {
    let scratch = tempfile::tempdir().unwrap();
    let [clients, peers] = find_free_addresses();
    let listener = std::net::TcpListener::bind(&peers).unwrap();
    let file = scratch.path().join("node.toml");
    let data = scratch.path().join("data");
    let settings = format!(
        "data_dir = {data:?}\n[listen]\nclients = '{clients}'\npeers = '{peers}'\n[cores]\ndata = 1\n\
         [limits]\nconnections = 50\n[cluster]\ninitial_nodes = ['{peers}']\nadvertise_address = '{peers}'\n"
    );
    std::fs::write(&file, settings).unwrap();
    let run_doctor = |file: &std::path::Path| {
        run_coronet("127.0.0.1:1", &["doctor", "--config", file.to_str().unwrap()])
    };
    let found = run_doctor(&file);
    let stdout = String::from_utf8(found.stdout).unwrap();
    assert_eq!(found.status.code(), Some(78), "{stdout}{:?}", String::from_utf8(found.stderr));
    let find_line = |of: &str| stdout.lines().find(|line| line.contains(of)).expect(of).to_owned();
    assert!(find_line("peer port").contains("fix:"), "{stdout}");
    assert!(find_line(&clients).contains("is free"), "{stdout}");
    assert!(find_line(data.to_str().unwrap()).contains("is not in use"), "{stdout}");
    assert!(find_line("layout").contains("1 data core on CPU"), "{stdout}");
    assert!(!data.exists(), "{stdout}");
    drop(listener);
    let freed = run_doctor(&file);
    assert_eq!(freed.status.code(), Some(0), "{}", String::from_utf8_lossy(&freed.stdout));

    std::fs::write(&file, "no_such_setting = 1\n").unwrap();
    let unknown = run_doctor(&file);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(String::from_utf8(unknown.stderr).unwrap().contains("no_such_setting"));
}
