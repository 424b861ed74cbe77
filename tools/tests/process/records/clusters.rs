//! Imports beside an application, while nodes pause, and before an upgrade is complete.

use std::io::Write;
use std::time::Duration;

use coronet_net::{Mutation, TypedValue};

use super::{SAMPLES, assert_contains, export_sorted, import, start_import, wait_for_exit};
use crate::cluster::{Cluster, wait_until, with_all_replicas};
use crate::files::copy_tree;
use crate::run_line;
use crate::support::Server;

#[test]
fn simultaneous_writes_of_an_application_are_kept() {
    let cluster = Cluster::start::<3>(3);
    let client = cluster.connect_client(1);
    let mut child = start_import(&cluster.addresses()[0], "--keep-existing");
    let contents = [
        r#""value":"old""#,
        r#""value":[{"value":"older"},{"value":"old"}],"type":"siblings""#,
        r#""value":{"f":"old","n":1},"type":"map""#,
    ];
    let keys = || (0..240).map(|n| (n, format!("k{n}")));
    for (n, key) in keys() {
        let line = format!("{{\"key\":\"{key}\",{}}}\n", contents[n % 3]);
        child.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
        // The write meets each step of the import.
        std::thread::sleep(Duration::from_micros(n as u64 % 40 * 100));
        match n % 3 {
            2 => drop(client.mutate(key.as_bytes(), &Mutation::assign("new").at(["f"])).unwrap()),
            _ => drop(client.put(key.as_bytes(), b"new").unwrap()),
        }
    }
    wait_for_exit(child, 0);
    for (_, key) in keys() {
        let found = client.get_with(key.as_bytes(), &with_all_replicas().last_write_wins(true));
        let found = found.unwrap();
        let field = found
            .typed_value()
            .unwrap()
            .and_then(|it| it.get_field("f"))
            .and_then(TypedValue::to_bytes);
        assert_eq!(field.as_deref().or(found.value().unwrap()), Some(&b"new"[..]), "{key}");
    }
}

#[test]
fn pause_of_a_majority_is_awaited() {
    let cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    let client = cluster.connect_client(0);
    let mut child = start_import(addr, "--deadline-ms 80000");
    let (first, rest) = SAMPLES.split_once('\n').unwrap();
    writeln!(child.stdin.as_mut().unwrap(), "{first}").unwrap();
    wait_until("the import runs", || client.get(b"\xff\0").is_ok_and(|found| found.exists()));
    cluster.nodes[1..].iter().flatten().for_each(Server::pause);
    let (early, late) = rest.split_at(rest.len() / 2);
    write!(child.stdin.as_mut().unwrap(), "{early}").unwrap();
    wait_until("the nodes count as down", || {
        client.topology().unwrap().unwrap().nodes.iter().filter(|node| node.alive).count() == 1
    });
    write!(child.stdin.as_mut().unwrap(), "{late}").unwrap();
    std::thread::sleep(Duration::from_secs(5));
    cluster.nodes[1..].iter().flatten().for_each(Server::resume);
    wait_for_exit(child, 0);
    assert_eq!(export_sorted(addr, "--r all"), SAMPLES);
}

#[test]
fn repeated_import_of_counters_changes_only_their_expiry() {
    let cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    let fields = Vec::from_iter((0..500).map(|n| format!("\"{n:0>1000}\":{n}"))).join(",");
    for ttl in ["", "", "1h", "3h", "2h", "1h", "2h", "1h", ""] {
        let record = format!(r#"{{"key":"k","type":"map","ttl":"{ttl}","value":{{{fields}}}}}"#);
        import(addr, "", &record, 0);
        import(addr, "--compare", &record, 0);
    }
}

#[test]
fn records_arrive_in_a_directory_of_an_earlier_release() {
    let sample =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/releases/62c3319b/stored/node");
    let scratch = tempfile::tempdir().unwrap();
    copy_tree(sample.as_ref(), &scratch.path().join("node"));
    let node = Server::start(&scratch.path().join("node"));
    let addr = &node.addr;
    run_line(addr, "keyspace create k");
    import(addr, "--keyspace k", SAMPLES, 0);
    assert_eq!(export_sorted(addr, "--keyspace k"), SAMPLES);
    assert_contains(&import(addr, "--keyspace k --keep-existing", SAMPLES, 0), "12 existing kept");
}
