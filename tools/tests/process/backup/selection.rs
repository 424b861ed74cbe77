//! A restore that has no key, or more than one meaning, does not succeed.

use super::point_in_time::wait_for_log;
use super::{start_line, start_with_repository};
use crate::cluster::Cluster;
use crate::{expect_failure, run_json, run_line, start_node};

#[test]
fn restore_without_a_key_fails_unless_another_part_has_one() {
    let (_scratch, node, repository) = start_with_repository(&[]);
    let addr = &node.addr;
    run_line(addr, "keyspace create carts");
    run_line(addr, &format!("backup create {repository} empty"));
    for line in ["put kept 1", "put deleted 1", "delete deleted"] {
        run_line(addr, line);
    }
    run_line(addr, &format!("backup create {repository} full"));
    for (selection, code, message) in [
        ("empty", 3, "has no key in carts, default"),
        ("--only carts", 3, "has no key in carts"),
        ("--prefix absent", 3, "no key with the prefix \"absent\""),
        ("--prefix deleted", 3, "no key with the prefix"),
        ("--prefix deleted --part 1/2", 3, "no key with the prefix"),
        ("--only absent", 2, "no keyspace absent"),
        ("absent", 2, "no backup absent"),
    ] {
        expect_failure(addr, &format!("restore {repository} {selection}"), code, message);
    }
    let mut counts = ["1/2", "2/2"].map(|part| {
        run_json(addr, &format!("restore {repository} --part {part}"))["equal"].as_u64()
    });
    counts.sort();
    assert_eq!(counts, [Some(0), Some(1)]);
}

#[test]
fn restore_of_a_backup_with_a_log_needs_a_choice_and_a_time_needs_its_zone() {
    let (_scratch, source, repository) = start_with_repository(&[]);
    let addr = &source.addr;
    run_line(addr, "keyspace set default --feed 1MiB");
    run_line(addr, "put order paid");
    run_line(addr, &format!("backup create {repository} first"));
    // As during a long upload, the follower logs a later write before the second backup appears.
    run_line(addr, &format!("backup create {repository} second"));
    let [listed, hidden] = ["backups/second", "second"].map(|path| format!("{repository}/{path}"));
    std::fs::rename(&listed, &hidden).unwrap();
    let follower = start_line(addr, &format!("backup follow {repository} --interval 1"));
    run_line(addr, "put order shipped");
    wait_for_log(addr, &repository);
    drop(follower);

    let (_data, target) = start_node();
    let addr = &target.addr;
    let restore = format!("restore {repository}");
    for line in [&restore, &format!("{restore} first")] {
        expect_failure(addr, line, 2, "--until latest to restore them too, --until backup");
    }
    expect_failure(addr, &format!("{restore} --until 2027-01-31T12:00:00"), 2, "has no zone");
    run_line(addr, &format!("{restore} --until backup"));
    assert_eq!(run_line(addr, "get order").trim(), "paid");

    std::fs::rename(&hidden, &listed).unwrap();
    for line in [&restore, &format!("{restore} --until latest")] {
        expect_failure(addr, line, 2, "further than the newer backup second");
    }
    run_line(addr, &format!("{restore} first --until latest --overwrite --yes"));
    assert_eq!(run_line(addr, "get order").trim(), "shipped");
}

#[test]
fn backup_that_no_log_can_follow_exists_but_is_no_success() {
    let mut cluster = Cluster::start_with::<2>(1, &[("CORONET_PARTITIONS", "16")]);
    let addr = &cluster.addresses()[0];
    run_line(addr, "keyspace create carts --feed 1MiB");
    cluster.kill_node(1);
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let create = format!("backup create {repository} partial --allow-missing 1");
    expect_failure(addr, &create, 8, "cannot log the changes of carts");
    run_line(addr, &format!("backup verify {repository} partial"));
}
