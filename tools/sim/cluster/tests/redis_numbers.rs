//! Numbers that SET or HSET has written, beside increments and changes of expiry on other nodes.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_probe::Bug;
use futures_util::future::join;

use crate::script::{START_TIME, Script, check_trap, cut_link};

#[test]
fn first_increment_retains_a_simultaneous_change_of_expiry() {
    let script = Script::start_without_stale_nodes();
    let env = script.client_env();
    script.redis(0, "SET probe 1");
    let start = env.now();
    script.redis(0, "INCR probe");
    let span = env.now().since(start);
    for round in 0..60_u32 {
        let (change, expected) = match round % 3 {
            0 => (format!("PERSIST {round}"), "-1"),
            1 => (format!("EXPIREAT {round} 3000000000"), "3000000000"),
            _ => (format!("GETEX {round} EXAT 4000000000"), "4000000000"),
        };
        script.redis(0, &format!("SET {round} 10 EXAT 3500000000"));
        let change = async {
            env.sleep(span * round / 100).await;
            script.send_redis(1, &change).await
        };
        let increment = format!("INCR {round}");
        let replies = script.block_on(join(script.send_redis(0, &increment), change));
        assert_eq!(replies.0, "11");
        assert_eq!(script.redis(2, &format!("EXPIRETIME {round}")), expected, "round {round}");
    }
}

#[test]
fn last_node_changes_the_expiry_of_a_number() {
    let mut script = Script::start_with_available_quorums();
    script.redis(0, "SET k 10");
    isolate(&mut script, 0);
    assert_eq!(script.redis(0, "EXPIREAT k 3000000000"), "1");
    assert_eq!(script.redis(0, "EXPIRETIME k"), "3000000000");
}

#[test]
fn change_of_expiry_in_a_minority_follows_its_number_into_a_counter() {
    const LONGER: &str = "EXPIREAT # 4000000000";
    let cases = [
        ["SET # 10 EX 40", LONGER, "INCR #;INCR #", "12 4000000000"],
        ["SET # 10 EX 40", "PERSIST #", "INCR #", "11 -1"],
        ["SET # 10", "EXPIREAT # 4100000000;EXPIREAT # 3000000000", "INCR #", "11 3000000000"],
        ["SET # 10", "EXPIRE # 40", "INCR #", "$-1 -2"],
        ["SET # 10", "PEXPIRE # 300", "INCR #", "1 -1"],
        ["SET # 10", LONGER, "INCR #;EXPIREAT # 3000000000", "11 3000000000"],
        ["SET # 10", LONGER, "SET # 10;INCR #", "11 -1"],
        ["SET # 10", LONGER, "INCR #;DEL #", "$-1 -2"],
        ["SET # 10", LONGER, "INCR #;DEL #;INCR #", "1 -1"],
    ];
    check_partition(Bug::ConversionDropsTouch, &cases);
}

#[test]
fn deletion_in_a_minority_removes_the_number_from_its_counter() {
    let cases = [
        ["SET # 10", "DEL #", "INCR #;INCR #", "2 -1"],
        ["SET # 10", "SET # text;DEL #;DEL #", "INCR #", "1 -1"],
        ["SET # 10", "DEL #;INCRBY # 5", "INCR #", "6 -1"],
        ["SET # 10", "DEL #;INCRBY # 5;EXPIREAT # 4000000000", "INCR #", "6 4000000000"],
        ["SET # 10", "DEL #;INCRBY # 5;DEL #", "INCR #", "1 -1"],
        ["SET # 10", "DEL #", "SET # 20;INCR #", "21 -1"],
        ["SET # 10", "DEL #;INCRBY # 5", "SET # 20;INCR #", "26 -1"],
        ["SET # 10;INCR #", "INCRBY # 5", "INCR #", "17 -1"],
    ];
    check_partition(Bug::ConversionRetainsDeleted, &cases);
}

/// Each key has the number, and beside it a counter with 500 from before and 3 from after the SET.
fn start_with_increments_beside(number: i64, keys: usize) -> Script {
    let mut script = Script::start_with_available_quorums();
    isolate(&mut script, 0);
    let steps = [(1, "INCRBY", 500), (0, "SET", number), (1, "INCRBY", 1), (1, "INCRBY", 2)];
    for (host, command, operand) in steps {
        (0..keys).for_each(|key| drop(script.redis(host, &format!("{command} {key} {operand}"))));
        script.world.run_for(Duration::from_secs(1));
    }
    script.heal();
    script
}

#[test]
fn minority_ends_a_number_with_the_increments_beside_it() {
    let cases = [
        ("DEL #", 0),
        ("SET # text;DEL #", 0),
        ("DEL #;SET # 7;DEL #", 0),
        ("SET # text;DEL #;INCRBY # 1000", 1000),
        ("PEXPIRE # 300", 0),
        ("EXPIRE # 9000", 13),
    ];
    // After 32 further increments, the first ones are part of a share.
    let found = [1, 40].map(|increments| {
        let mut script = start_with_increments_beside(10, cases.len());
        isolate(&mut script, 0);
        for (key, (commands, _)) in cases.iter().enumerate() {
            for command in commands.replace('#', &key.to_string()).split(';') {
                script.redis(0, command);
            }
            script.world.run_for(Duration::from_secs(1));
            for count in 14..14 + increments {
                assert_eq!(script.redis(1, &format!("INCR {key}")), count.to_string());
            }
        }
        script.heal();
        std::array::from_fn(|key| {
            let [read, next] = ["GET", "INCR"].map(|command| {
                script.redis(0, &format!("{command} {key}")).parse::<i64>().unwrap()
            });
            assert_eq!(next, read + 1);
            read - increments
        })
    });
    assert_eq!(found, [cases.map(|(_, left)| left); 2]);
}

#[test]
fn change_of_expiry_applies_to_a_number_and_to_the_counter_beside_it() {
    let mut script = start_with_increments_beside(10, 2);
    for command in ["EXPIRE 0 5", "EXPIRE 1 5", "PERSIST 1"] {
        assert_eq!(script.redis(0, command), "1");
    }
    script.settle();
    let commands = ["GET 0", "INCR 0", "GET 1", "INCR 1"];
    assert_eq!(commands.map(|it| script.redis(1, it)), ["$-1", "1", "13", "14"]);
}

#[test]
fn deletion_in_a_minority_removes_a_number_at_the_bound() {
    for (number, reply, left) in [(i64::MAX - 3, ":", "-1"), (i64::MAX - 1, "-ERR", "$-1")] {
        let mut script = start_with_increments_beside(number, 1);
        isolate(&mut script, 0);
        script.redis(0, "DEL 0");
        let decrement = script.try_redis(1, "DECR 0");
        script.heal();
        assert_eq!(script.redis(0, "GET 0"), left);
        assert!(decrement.starts_with(reply), "{decrement}");
    }
}

#[test]
fn extended_counter_retains_a_number_that_has_expired_in_a_minority() {
    let mut script = Script::start_with_available_quorums();
    script.redis(0, "SET k 10 EX 40");
    isolate(&mut script, 0);
    assert_eq!(["INCR k", "PERSIST k"].map(|command| script.redis(1, command)), ["11", "1"]);
    script.world.run_for(Duration::from_secs(40));
    assert_eq!(script.redis(0, "INCRBY k 5"), "5");
    script.heal();
    script.settle();
    assert_eq!(script.redis(0, "GET k"), "16");
}

/// A case has commands on all nodes, in the minority and in the majority; then the value and its expiry.
fn check_partition(bug: Bug, cases: &[[&str; 4]]) {
    let run_column = |script: &Script, host: usize, column: usize| {
        for (key, case) in cases.iter().enumerate() {
            for command in case[column].split(';') {
                script.redis(host, &command.replace('#', &key.to_string()));
            }
        }
    };
    check_trap(bug, |script| {
        script.alter_default_keyspace(&[("r", "available"), ("w", "available")]);
        run_column(script, 0, 0);
        isolate(script, 0);
        run_column(script, 0, 1);
        script.world.run_for(Duration::from_secs(1));
        run_column(script, 1, 2);
        script.heal();
        script.settle();
        (0..3).for_each(|host| isolate(script, host));
        (0..3).all(|host| {
            cases.iter().enumerate().all(|(key, case)| {
                let read = |command| script.redis(host, &format!("{command} {key}"));
                let found = ["GET", "EXPIRETIME"].map(read).join(" ");
                println!("host {host}, {case:?}: {found}");
                found == case[3]
            })
        })
    });
}

fn isolate(script: &mut Script, host: usize) {
    script.world.run_for(Duration::from_secs(1));
    script.isolate(host);
}

#[test]
fn converted_counter_renews_only_the_time_to_live_of_its_keyspace() {
    check_trap(Bug::DefaultExpiryFrozen, |script| {
        script.alter_default_keyspace(&[("ttl", "100s")]);
        for command in ["SET default 1", "SET own 1 EX 100", "SET later 1", "EXPIRE later 100"] {
            script.redis(0, command);
        }
        (0..2).all(|_| {
            script.world.run_for(START_TIME);
            let is_renewed = |key| {
                let before = script.redis(1, &format!("PEXPIRETIME {key}"));
                script.redis(1, &format!("INCR {key}"));
                script.redis(1, &format!("PEXPIRETIME {key}")) > before
            };
            ["default", "own", "later"].map(is_renewed) == [true, false, false]
        })
    });
}

#[test]
fn increments_that_have_missed_an_earlier_set_count() {
    check_trap(Bug::LaterIncrementsHidden, |script| {
        script.alter_default_keyspace(&[("r", "1"), ("w", "1")]);
        script.redis(0, "INCRBY counter 500");
        script.redis(0, "SET string 500");
        isolate(script, 0);
        let keys = ["absent", "counter", "string"];
        script.redis(1, "INCRBY counter 70");
        for (host, command, number) in [(0, "SET", 10), (1, "INCRBY", 3), (2, "DECRBY", 1)] {
            script.world.run_for(Duration::from_secs(1));
            for key in keys {
                script.redis(host, &format!("{command} {key} {number}"));
            }
        }
        script.heal();
        keys.iter().all(|key| {
            let replies = ["GET", "INCR", "GET"].map(|command| {
                script.world.run_for(Duration::from_millis(200));
                script.redis(0, &format!("{command} {key}"))
            });
            replies == ["12", "13", "13"]
        })
    });
}

#[test]
fn assignment_removes_the_increments_that_a_read_of_the_keyspace_would_miss() {
    crate::order::check_trap("N=3", Bug::RedisIsPlain, |script| {
        script.alter_default_keyspace(&[("r", "1"), ("w", "2")]);
        cut_link(&script.world, 1, 0);
        script.world.run_for(START_TIME * 3);
        script.redis(1, "HINCRBY k f 5");
        script.redis(0, "HSET k f 100");
        script.heal();
        script.redis(2, "HGET k f") == "100"
    });
}
