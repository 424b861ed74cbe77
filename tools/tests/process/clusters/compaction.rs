//! `coronet compact`.

use serde_json::Value;

use crate::cluster::{Cluster, wait_until, with_all_replicas};
use crate::support::{Random, expect_success, run_coronet};

#[test]
fn compact_frees_the_space_of_one_node_or_of_all() {
    let mut cluster = Cluster::start::<3>(3);
    let addr = &cluster.addresses()[0];
    expect_success(addr, &["cluster", "upgrade", "--yes"]);
    let client = cluster.connect_client(0);
    let compact = |flags: &[&str]| {
        let output = expect_success(addr, &[&["compact", "default", "--json"], flags].concat());
        let result = &serde_json::from_slice::<Value>(&output).unwrap()[0];
        ["bytes_before", "bytes_after"].map(|name| result[name].as_u64().unwrap() >> 20)
    };
    let value = Random(1).draw_bytes(512 << 10);
    for key in 0..8 {
        client.put_with(&[key], &value, &with_all_replicas()).unwrap();
    }
    assert_eq!(compact(&["--all-nodes"])[1], 12);
    for key in 0..6 {
        client.delete_with(&[key], &with_all_replicas()).unwrap();
    }
    assert_eq!(compact(&[]), [4, 1]);
    assert_eq!(compact(&["--all-nodes"]), [9, 3]);
    assert_eq!(client.get(&[7]).unwrap().value().unwrap(), Some(&value[..]));

    let fail = |args: &[&str], words: &str| {
        let output = run_coronet(addr, args);
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(words)
    };
    assert!(fail(&["compact", "absent"], "no keyspace \"absent\""));
    assert!(fail(&["compact", "--keyspace", "absent"], "no keyspace \"absent\""));
    expect_success(addr, &["keyspace", "create", "other"]);
    let list =
        |args: &[&str]| String::from_utf8(expect_success(addr, args)).unwrap().lines().count();
    assert_eq!([list(&["compact"]), list(&["compact", "--keyspace", "other"])], [2, 1]);
    cluster.kill_node(2);
    wait_until("the silent node is named", || {
        fail(&["compact", "--all-nodes"], "does not respond")
    });
    assert!(String::from_utf8_lossy(&expect_success(addr, &["compact"])).starts_with("default: "));

    cluster.stop_node(1);
    let dir = cluster.data_dir(1);
    let verified = expect_success(addr, &["datadir", "verify", "--json", dir.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&verified).contains(".sum"));
}
