//! The settings that a restore gives keyspaces in clusters of other sizes.

use std::collections::BTreeMap;

use super::{connect, start_with_repository};
use crate::cluster::Cluster;
use crate::{expect_failure, run_line, start_node};

type Definitions = BTreeMap<String, BTreeMap<String, String>>;

const SETTINGS: &[(&str, &str)] = &[("CORONET_PARTITIONS", "16")];

fn read_definitions(addr: &str) -> Definitions {
    let keyspaces = connect(addr).keyspaces().unwrap().into_iter();
    keyspaces.map(|keyspace| (keyspace.name, keyspace.settings.into_iter().collect())).collect()
}

/// N, R and W of each keyspace, as in `carts=3/2/2`.
fn format_quorums(definitions: &Definitions) -> String {
    let lines =
        definitions.iter().map(|(name, it)| format!("{name}={}/{}/{}", it["n"], it["r"], it["w"]));
    Vec::from_iter(lines).join(" ")
}

fn without_quorums(mut definitions: Definitions) -> Definitions {
    for settings in definitions.values_mut() {
        settings.retain(|name, _| !["n", "r", "w"].contains(&name.as_str()));
    }
    definitions
}

#[test]
fn capped_n_follows_the_target_and_all_chosen_settings_return() {
    let (_scratch, single, repository) = start_with_repository(&[]);
    for line in [
        "keyspace create carts --lww --ttl 7d --feed 1MiB --compaction tiered --filter-bits 12",
        "keyspace create logs --compaction fifo(ttl=1d) --w available",
        "keyspace create locks --linearizable",
        "keyspace set default --ttl 1d",
        "put key value",
        &format!("backup create {repository}"),
    ] {
        run_line(&single.addr, line);
    }
    let cluster = Cluster::start_with::<3>(3, SETTINGS);
    let addr = &cluster.addresses()[0];
    run_line(addr, &format!("restore {repository}"));
    let grown = read_definitions(addr);
    assert_eq!(format_quorums(&grown), "carts=3/2/2 default=3/2/2 locks=3/2/2 logs=3/2/available");
    assert_eq!(without_quorums(grown), without_quorums(read_definitions(&single.addr)));

    run_line(addr, "keyspace create cache --n 1");
    run_line(addr, "keyspace create reads --r 1 --w all");
    run_line(addr, &format!("backup create {repository} --new-cluster"));
    let saved = read_definitions(addr);
    for name in ["cache", "reads"] {
        let line = format!("restore {repository} --only {name} --into {name}-copy");
        expect_failure(addr, &line, 3, "has no key");
        assert_eq!(read_definitions(addr)[&format!("{name}-copy")], saved[name]);
    }
    drop(cluster);

    let (_data, small) = start_node();
    run_line(&small.addr, &format!("restore {repository}"));
    let shrunk = read_definitions(&small.addr);
    assert!(shrunk.values().all(|settings| settings["n"] == "1"), "{shrunk:?}");
    assert_eq!(without_quorums(shrunk), without_quorums(saved));

    // With `cluster.replicas = 1`, `default` has fewer replicas than this pair can store.
    let pair = Cluster::start_with::<2>(1, SETTINGS);
    let addr = &pair.addresses()[0];
    let restore = format!("restore {repository} --only default,cache,reads");
    expect_failure(addr, &restore, 2, "--replicas default=2");
    run_line(addr, "keyspace set default --r quorum");
    run_line(addr, &restore);
    assert_eq!(format_quorums(&read_definitions(addr)), "cache=1/1/1 default=1/1/1 reads=2/1/2");
}
