//! Removal of keyspaces and checkpoints.

use coronet_ring::KeyspaceId;

use crate::cluster::{Cluster, wait_until};
use crate::{expect_failure, expect_warning, run_line, start_node};

fn has_carts_tree(addr: &str) -> bool {
    let prefix = format!("keyspace.{}.", KeyspaceId::of("carts").0);
    run_line(addr, "stats --all").contains(&prefix)
}

#[test]
fn drop_reaches_a_node_that_was_down_and_has_altered_the_keyspace_since() {
    let mut cluster = Cluster::start::<3>(3);
    let nodes = cluster.addresses();
    run_line(&nodes[0], "keyspace create carts");
    run_line(&nodes[0], "put k old --keyspace carts --w all");
    run_line(&nodes[0], "put k kept --w all");
    assert!(has_carts_tree(&nodes[2]));
    cluster.kill_node(2);
    run_line(&nodes[0], "put k hinted --keyspace carts");
    expect_failure(&nodes[0], "keyspace drop carts", 2, "--yes");
    expect_failure(&nodes[0], "keyspace drop default --yes", 2, "cannot be dropped");
    expect_failure(&nodes[0], "keyspace drop crats --yes", 5, "keyspace ls");
    expect_warning(&nodes[0], "keyspace drop carts --yes", "warning: this deletes all data");
    run_line(&nodes[0], "keyspace drop carts --yes");
    assert!(!has_carts_tree(&nodes[0]));
    cluster.kill_node(0);
    cluster.kill_node(1);
    cluster.restart_node(2);
    run_line(&nodes[2], "keyspace set carts --lww --yes");
    cluster.restart_node(0);
    cluster.restart_node(1);
    for (index, addr) in nodes.iter().enumerate() {
        cluster.wait_until_connected(index);
        wait_until("the data is gone", || {
            !has_carts_tree(addr) && !run_line(addr, "keyspace ls").contains("carts")
        });
    }
    expect_failure(&nodes[2], "get k --keyspace carts", 5, "unknown keyspace");
    expect_failure(&nodes[2], "keyspace create carts", 2, "use another name");
    assert_eq!(run_line(&nodes[2], "get k"), "kept");
}

#[test]
fn checkpoints_are_listed_and_removed_without_following_links() {
    let (scratch, server) = start_node();
    let addr = &server.addr;
    let data = scratch.path().join("data");
    assert_eq!(run_line(addr, "checkpoint ls --json"), "");
    run_line(addr, "put k v");
    run_line(addr, "checkpoint create a");
    run_line(addr, "checkpoint b");
    std::fs::remove_file(data.join("checkpoints/b/node")).unwrap();
    let listed = run_line(addr, "checkpoint ls");
    let lines: Vec<_> = listed.lines().collect();
    assert!(lines[1].starts_with("a ") && lines[1].ends_with("iB    complete"), "{listed}");
    assert!(lines[2].starts_with("b ") && lines[2].ends_with("incomplete"), "{listed}");
    for link in ["checkpoints/a/link", "checkpoints/c"] {
        std::os::unix::fs::symlink(&data, data.join(link)).unwrap();
    }
    for name in ["a", "b", "c"] {
        run_line(addr, &format!("checkpoint rm {name}"));
    }
    expect_failure(addr, "checkpoint rm a", 2, "checkpoint ls");
    assert_eq!(std::fs::read_dir(data.join("checkpoints")).unwrap().count(), 0);
    assert!(data.join("node").exists());
    assert_eq!(run_line(addr, "get k"), "v");
}

#[test]
fn loss_is_named_with_and_without_consent_before_connecting() {
    let (_scratch, server) = start_node();
    let addr = &server.addr.clone();
    server.kill9();
    for (line, flag, loss) in [
        ("accept-loss", "--yes", "the quarantined data"),
        ("region remove west", "--yes", "the writes of region west"),
        ("cluster finish", "--force", "the writes that only the leaving nodes have"),
    ] {
        expect_failure(addr, line, 2, loss);
        expect_failure(addr, &format!("{line} {flag}"), 5, loss);
    }
}
