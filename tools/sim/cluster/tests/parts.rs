//! Redis commands that touch a part of a large value, on three nodes (decision 0081).

use std::collections::BTreeSet;

use coronet_lsm::inspect::{WalContent, check_segment_contents};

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
