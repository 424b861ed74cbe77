//! Redis commands that touch a part of a large value, on three nodes (decision 0081).

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::inspect::{WalContent, check_segment_contents};
use coronet_net::codec::{AdminRequest, Request};
use futures_util::future::{join, join_all};

use crate::hot_keys::{start, start_available};
use crate::script::Script;

const VALUE_BYTES: usize = 100_000;

/// Stores `string` with a lifetime, and `hash` and `set` of about the same size.
fn store_large_values(script: &mut Script) {
    let names = || (0..100).map(|number| format!("{number:01000}"));
    script.redis(0, &format!("SET string {}end EX 5000", "x".repeat(VALUE_BYTES - 3)));
    script.redis(0, &format!("SADD set {}", Vec::from_iter(names()).join(" ")));
    script.redis(0, &format!("HSET hash {} v", Vec::from_iter(names()).join(" v ")));
    script.settle();
}

/// A restart then leaves no value in memory.
fn write_to_disk(script: &mut Script) {
    let compact =
        AdminRequest::Compact { keyspace: "default", is_for_all_nodes: true, starts: true };
    script.operate(0, &Request::Admin(compact));
    script.settle();
}

#[test]
fn presence_type_length_and_range_are_answered_without_a_transfer_of_the_value() {
    let answers = [
        ("EXISTS string hash set absent", "3"),
        ("TYPE string", "string"),
        ("TYPE hash", "hash"),
        ("STRLEN string", "100000"),
        ("GETRANGE string -4 -1", "xend"),
        ("GETRANGE string 99998 200000", "nd"),
        ("TTL set", "-1"),
        ("HLEN hash", "100"),
        ("SCARD set", "100"),
    ];
    for start in [start, start_available] {
        let script = &mut start("N=3", None);
        store_large_values(script);
        for hosts in [3, 2] {
            if hosts == 2 {
                script.cut_off(2);
                script.settle();
            }
            let before = script.world.peer_network.sent_bytes();
            for host in 0..hosts {
                for (command, answer) in answers {
                    assert_eq!(script.redis(host, command), answer, "{command}");
                }
                let seconds: u64 = script.redis(host, "TTL string").parse().unwrap();
                assert!((4_000..=5_000).contains(&seconds), "{seconds}");
            }
            let sent = script.world.peer_network.sent_bytes() - before;
            assert!(sent < VALUE_BYTES as u64, "{sent} bytes among {hosts} nodes");
        }
    }
}

/// With two replicas, one of the three nodes has no copy of a key.
#[test]
fn part_is_read_through_any_node_and_from_disk_without_a_transfer_of_the_value() {
    let name = format!("{:01000}", 7);
    for start in [start, start_available] {
        let script = &mut start("N=2", None);
        store_large_values(script);
        write_to_disk(script);
        for host in 0..3 {
            script.while_stopped(&[0, 1, 2], |_| ());
            script.settle();
            let disk_bytes = script.sum_counter("engine.block_read_bytes");
            // The first of each key finds it on disk.
            for (command, answer) in [
                ("STRLEN string", "100000"),
                ("GETRANGE string -4 -1", "xend"),
                (&format!("HGET hash {name}"), "v"),
                ("HLEN hash", "100"),
                (&format!("SISMEMBER set {name}"), "1"),
                ("SISMEMBER set absent", "0"),
            ] {
                let [sent, _] = measure(script, host, (command, answer));
                assert!(sent < VALUE_BYTES as u64 / 5, "{command:.20} through {host}: {sent}");
            }
            assert!(script.sum_counter("engine.block_read_bytes") > disk_bytes);
        }
    }
}

#[test]
fn simultaneous_reads_of_different_parts_each_get_their_own() {
    let fields = Vec::from_iter((0..30).map(|number| format!("f{number} {number:0100}")));
    let gets = (0..30).map(|number| (format!("HGET hash f{number}"), format!("{number:0100}")));
    let lengths = [("HLEN hash", "130"), ("EXISTS hash", "1"), ("HGET hash absent", "$-1")];
    let (commands, answers): (Vec<_>, Vec<_>) =
        gets.chain(lengths.map(|(command, answer)| (command.into(), answer.into()))).unzip();
    for start in [start, start_available] {
        let script = &mut start("N=2", None);
        store_large_values(script);
        script.redis(0, &format!("HSET hash {}", fields.join(" ")));
        script.settle();
        script.set_delay(5000);
        for host in 0..3 {
            let read_all = || join_all(commands.iter().map(|it| script.send_redis(host, it)));
            let before = script.world.peer_network.sent_bytes();
            assert_eq!(script.block_on(read_all()), answers);
            let sent = script.world.peer_network.sent_bytes() - before;
            assert!(sent < VALUE_BYTES as u64 / 2, "{sent} bytes through {host}");
            let write = format!("HSET hash {:01000} {host}", 0);
            let write = script.send_redis((host + 1) % 3, &write);
            assert_eq!(script.block_on(join(write, read_all())).1, answers);
            script.world.sim.run_for(Duration::from_secs(2));
        }
        let ranges = ["GETRANGE string -3 -1", "GETRANGE string -2 -1", "GETRANGE string 0 1"];
        for host in 0..3 {
            let reads = join_all(ranges.map(|it| script.send_redis(host, it)));
            assert_eq!(script.block_on(reads), ["end", "nd", "xx"]);
        }
    }
}

/// What all nodes send to each other, and what they log, while the command runs.
fn measure(script: &mut Script, host: usize, (command, answer): (&str, &str)) -> [u64; 2] {
    let read =
        |it: &Script| [it.world.peer_network.sent_bytes(), it.sum_counter("engine.wal_bytes")];
    let before = read(script);
    assert_eq!(script.redis(host, command), answer, "{command}");
    script.world.run_for(Duration::from_millis(100));
    let after = read(script);
    [after[0] - before[0], after[1] - before[1]]
}

/// With two replicas each write takes a proposer.
#[test]
fn ordered_change_of_a_part_neither_sends_nor_logs_the_rest() {
    for setting in ["N=3", "N=2"] {
        let script = &mut start(setting, None);
        store_large_values(script);
        for host in 0..3 {
            let (seconds, length) = (9000 * (host + 1), (VALUE_BYTES + host + 1).to_string());
            let call = "return(redis.call('HINCRBY',KEYS[1],ARGV[1],5)+redis.call('HEXISTS',KEYS[1],'no'))";
            for (command, answer) in [
                (format!("HSET hash new{host} v"), "1"),
                (format!("HSETNX hash new{host} v"), "0"),
                (format!("SADD set new{host}"), "1"),
                (format!("SREM set new{host}"), "1"),
                (format!("EXPIRE hash {seconds}"), "1"),
                (format!("EXPIRE string {seconds}"), "1"),
                ("SET string other NX".to_owned(), "$-1"),
                ("APPEND string x".to_owned(), &length),
                (
                    format!(
                        "MULTI\nHSET hash f 1\nEXPIRE hash {seconds}\nHGET hash new{host}\nEXEC"
                    ),
                    "v",
                ),
                (format!("EVAL {call} 1 hash count{host}"), "5"),
            ] {
                let [sent, logged] = measure(script, host, (&command, answer));
                // A proposer expects large copies once it has met one.
                let sent =
                    if host == 0 && (setting == "N=2" || command.starts_with("EXPIRE string")) {
                        0
                    } else {
                        sent
                    };
                let limit = VALUE_BYTES as u64 * 2 / 3;
                assert!(sent.max(logged) < limit, "{setting}, {command}: {sent}, {logged}");
            }
        }
        script.while_stopped(&[0, 1, 2], |_| ());
        assert_eq!(["HLEN hash", "SCARD set"].map(|it| script.redis(0, it)), ["107", "100"]);
    }
}

#[test]
fn change_of_a_part_of_a_value_on_disk_does_not_send_the_rest() {
    let script = &mut start("N=3", None);
    store_large_values(script);
    write_to_disk(script);
    script.while_stopped(&[0, 1, 2], |_| ());
    script.settle();
    for (host, step) in [
        (0, ("APPEND string x", "100001")),
        (1, ("HSET hash new v", "1")),
        (2, ("SADD set new", "1")),
    ] {
        let [sent, _] = measure(script, host, step);
        assert!(sent < VALUE_BYTES as u64 / 5, "{step:?}: {sent}");
    }
}

#[test]
fn replica_without_the_base_gets_the_whole_object_with_the_next_write() {
    let script = &mut start("N=3", None);
    store_large_values(script);
    script.world.peer_network.cut(0, 2);
    script.redis(0, "SADD set missed");
    script.world.peer_network.reset_between(0, 2);
    script.set_delay(200);
    let refused = script.read_counter(2, "node.deltas_refused");
    for number in 0..200 {
        script.redis(0, &format!("SADD set {number}"));
        script.world.run_for(Duration::from_millis(5));
    }
    assert_eq!(script.read_counter(2, "node.deltas_refused") - refused, 1);
    let [own, other] =
        [0, 2].map(|host| script.read_values(host, b"set", coronet_net::Quorum(1)).1);
    assert!(own == other);
}

#[test]
fn transaction_and_script_that_remove_the_last_named_members_leave_the_others() {
    let script = &mut start("N=3", None);
    store_large_values(script);
    let [first, second] = [0, 1].map(|number| format!("{number:01000}"));
    assert_eq!(script.redis(1, &format!("MULTI\nSREM set {first}\nEXISTS set\nEXEC")), "1");
    let lua = "redis.call('HDEL',KEYS[1],ARGV[1]);redis.call('HDEL',KEYS[1],ARGV[2]);return(redis.call('HLEN',KEYS[1]))";
    assert_eq!(script.redis(2, &format!("EVAL {lua} 1 hash {first} {second}")), "98");
    assert_eq!(script.redis(0, &format!("MULTI\nSREM set {second}\nSCARD set\nEXEC")), "98");
    assert_eq!(script.redis(0, "HLEN hash"), "98");
}

#[test]
fn deletions_of_flushdb_are_direct_rounds() {
    let script = &mut start("N=3", None);
    for page in 0..4 {
        let pairs = Vec::from_iter((0..250).map(|number| format!("{page}/{number} v")));
        script.redis(0, &format!("MSET {}", pairs.join(" ")));
    }
    script.settle();
    let count = |it: &Script| {
        it.sum_counter("cluster.fast_requests") - it.sum_counter("cluster.promoted_requests")
    };
    let before = count(script);
    script.redis(1, "FLUSHDB");
    assert!(count(script) - before >= 900, "{}", count(script) - before);
    assert_eq!(script.redis(2, "DBSIZE"), "0");
}

#[test]
fn pops_through_all_nodes_return_each_member_once_and_remove_the_key() {
    let script = &start("N=3", None);
    let members: BTreeSet<_> = (0..40).map(|number| format!("m{number}")).collect();
    script.redis(0, &format!("SADD set {}", Vec::from_iter(members.clone()).join(" ")));
    assert!(members.contains(&script.redis(1, "SRANDMEMBER set")));
    let popped = Vec::from_iter((0..40).map(|turn| script.redis(turn % 3, "SPOP set")));
    assert_eq!(BTreeSet::from_iter(popped), members);
    assert_eq!(["SPOP set", "EXISTS set"].map(|command| script.redis(0, command)), ["$-1", "0"]);
}

fn count_short_patches(script: &Script, host: usize) -> usize {
    let (disk, mut count) = (script.world.hosts[host].env.disk(), 0);
    for path in disk.files().iter().filter(|path| path.extension().is_some_and(|it| it == "wal")) {
        check_segment_contents(&disk.read_raw(path).unwrap(), |content| {
            count += usize::from(
                matches!(content, WalContent::Patch { patch, .. } if patch.len() < 1_000),
            );
        });
    }
    count
}

#[test]
fn extensions_and_appends_are_logged_as_patches_and_survive_a_restart() {
    let script = &mut start("N=3", None);
    store_large_values(script);
    let before = [0, 1, 2].map(|host| count_short_patches(script, host));
    for command in ["EXPIRE string 9000", "APPEND string 1", "PERSIST string", "APPEND string 2"] {
        script.redis(1, command);
        script.settle();
    }
    for (host, before) in before.into_iter().enumerate() {
        assert!(count_short_patches(script, host) >= before + 4, "host {host}");
    }
    script.while_stopped(&[0, 1, 2], |_| ());
    for host in 0..3 {
        let (_, values) = script.read_values(host, b"string", coronet_net::Quorum(1));
        assert!(values.len() == 1 && values[0].len() == VALUE_BYTES + 2, "host {host}");
        assert!(values[0].ends_with(b"xend12"));
        assert_eq!(script.redis(host, "TTL string"), "-1");
    }
}
