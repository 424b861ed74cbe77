//! The round trips of listings in each protocol, and `ls --sorted`.

use crate::cluster::{Cluster, wait_until, with_all_replicas};
use crate::support::{find_free_addresses, run_coronet};
use crate::{exchange_text, expect_failure, run_line, start_node};

#[test]
fn few_keys_cost_one_request_per_core_in_each_protocol() {
    let mut cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    let cores = u64::from(cluster.connect_client(0).layout().cores());
    wait_until("there is one request for each core of 2 replicas", || {
        let steps = run_coronet(addr, &["ls", "--explain"]).stderr;
        String::from_utf8_lossy(&steps).matches("list a partition").count() as u64 == 2 * cores
    });
    let [http, resp] = find_free_addresses().map(|address| &*address.leak());
    cluster.stop_node(0);
    cluster.settings = vec![("CORONET_LISTEN_HTTP", http), ("CORONET_LISTEN_RESP", resp)];
    cluster.restart_and_connect(0);

    let clients = [0, 1, 2].map(|node| cluster.connect_client(node));
    let count_scans = || -> u64 {
        clients.iter().map(|it| it.stats().unwrap().get("keyspace.0.scans").unwrap()).sum()
    };
    // Each request is one scan, and each copy of the key another. Background jobs scan, too.
    let check = |expected: &str, list: &dyn Fn() -> String| {
        wait_until("a listing needs few scans", || {
            clients[0].put_with(b"only", b"v", &with_all_replicas()).unwrap();
            let before = count_scans();
            let reply = list();
            assert!(reply.contains(expected), "{reply}");
            count_scans() - before <= 2 * (cores + 1)
        });
    };
    check("only\n", &|| run_line(addr, "ls on"));
    check("only", &|| exchange_text(http, "GET /kv HTTP/1.1\r\nConnection: close\r\n\r\n"));
    for (command, expected) in
        [("SCAN 0", "only"), ("KEYS o*", "only"), ("DBSIZE", ":1\r"), ("FLUSHDB", "+OK\r\n+OK")]
    {
        check(expected, &|| exchange_text(resp, &format!("{command}\r\nQUIT\r\n")));
    }
}

#[test]
fn sorted_listing_continues_at_its_own_cursors_only() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    for key in ["k4", "k10", "other", "k2", "k1", "k3"] {
        run_line(addr, &format!("put {key} v"));
    }
    let all = "k1\nk10\nk2\nk3\nk4\n";
    assert_ne!(run_line(addr, "ls k"), all);
    assert_eq!(run_line(addr, "list k --sorted"), all);
    let find_cursor = |flags: &str| {
        let page = run_line(addr, &format!("ls k --json {flags}"));
        let last: serde_json::Value = serde_json::from_str(page.lines().last().unwrap()).unwrap();
        last["cursor"].as_str().map(|cursor| format!("--cursor {cursor}"))
    };
    assert_eq!(find_cursor("--sorted --limit 5"), None);
    let start = find_cursor("--sorted --limit 0").unwrap();
    let sorted = find_cursor(&format!("--sorted --limit 2 {start}")).unwrap();
    assert_eq!(run_line(addr, &format!("ls k --sorted --limit 2 {sorted}")), "k2\nk3\n");
    expect_failure(addr, &format!("ls k {sorted}"), 2, "add --sorted");
    expect_failure(addr, &format!("ls o --sorted {sorted}"), 2, "prefix");
    let unsorted = find_cursor("--limit 2").unwrap();
    expect_failure(addr, &format!("ls k --sorted {unsorted}"), 2, "no sorted listing");
}
