//! Redis commands on several keys: transactions and RENAME.

use std::time::Duration;

use coronet_lsm::env::Env;
use futures_util::future::join_all;

use crate::order::start;
use crate::script::Script;

/// The reply to EXEC, with spaces for its line ends.
fn execute(script: &Script, commands: &str) -> String {
    let lines = format!("MULTI\n{}\nEXEC", commands.replace("; ", "\n"));
    script.try_redis(0, &lines).trim_end().replace("\r\n", " ")
}

#[test]
fn repeatable_transaction_has_the_replies_of_redis() {
    let script = &start("N=3", None);
    let histories = [
        ("MSET a 1 b 2; EXPIRE a 100; EXPIRE b 200; TTL b", "*4 +OK :1 :1 :200"),
        (
            "MSET a 1 b 2; MGET b none a b; PING; DEL a absent b; EXISTS a b a; SET a 3",
            "*6 +OK *4 $1 2 $-1 $1 1 $1 2 +PONG :2 :0 +OK",
        ),
        (
            "DEL s; SADD s x y; SADD t y; SINTER s t; SREM s y; SINTER s t",
            "*6 :0 :2 :1 *1 $1 y :1 *0",
        ),
        (
            "SADD a x; MGET s a; EXISTS s s t",
            "*3 -WRONGTYPE Operation against a key holding the wrong kind of value *2 $-1 $1 3 :3",
        ),
        ("SET c 1; FLUSHDB; SET d 1; DBSIZE", "*4 +OK +OK +OK :1"),
    ];
    for (commands, replies) in histories {
        assert_eq!(execute(script, commands), replies, "{commands}");
    }
}

#[test]
fn transaction_that_cannot_be_sent_again_is_refused_before_it_changes_anything() {
    let script = &start("N=3", None);
    let commands = [
        "DECRBY b 1",
        "HINCRBY b f 1",
        "SET b v NX",
        "GETDEL b",
        "EXPIRE b 9 GT",
        "RENAME b c",
        "EVAL return 1 b",
    ];
    for command in commands {
        let reply = execute(script, &format!("SET a v; {command}"));
        let name = command.split(' ').next().unwrap();
        assert!(
            reply.starts_with("-EXECABORT") && reply.contains(name) && reply.contains("one key"),
            "{reply}"
        );
    }
    assert_eq!(script.redis(1, "DBSIZE"), "0");
}

#[test]
fn transaction_stops_at_its_first_failure_and_leaves_no_value_without_its_lifetime() {
    let script = &mut start("N=1", None);
    let keys = Vec::from_iter((0..30).map(|key| format!("key{key:02}")));
    let values = String::from_iter(keys.iter().map(|key| format!(" {key} v")));
    let lifetimes = String::from_iter(keys.iter().map(|key| format!("; EXPIRE {key} 1000")));
    let mut applied = Vec::new();
    for away in [1, 2] {
        script.redis(0, "FLUSHDB");
        script.cut_off(away);
        script.settle();
        let reply = execute(script, &format!("MSET{values}{lifetimes}"));
        script.heal();
        let ttls = Vec::from_iter(keys.iter().map(|key| script.redis(1, &format!("TTL {key}"))));
        let written = ttls.iter().take_while(|ttl| !ttl.starts_with('-')).count();
        assert!(ttls[written..].iter().all(|ttl| ttl == "-2"), "{ttls:?}");
        let start = match written {
            0 => "-NOREPLICAS not enough replicas, not applied",
            _ => "-INDOUBT ERR not enough replicas, possibly applied to some keys",
        };
        assert!(reply.starts_with(start), "{reply}");
        applied.push(written);
    }
    assert!(applied.iter().any(|keys| *keys > 0));
}

#[test]
fn of_simultaneous_renames_one_succeeds_and_the_others_leave_their_new_keys_as_they_were() {
    let script = &start("N=3", None);
    let env = &script.client_env();
    for turn in 0..30 {
        script.redis(0, "DEL to0\nSET to1 mine EX 1000\nDEL to2\nSADD to2 mine\nSET job work");
        let renames = join_all((0..3).map(async |client| {
            env.sleep(Duration::from_micros(turn * 40 * ((client + turn) % 3))).await;
            script.exchange_redis(client as usize, &format!("RENAME job to{client}")).await
        }));
        let replies = script.block_on(renames);
        assert_eq!(replies.iter().filter(|it| it.starts_with("+OK")).count(), 1, "{replies:?}");
        let earlier = [("EXISTS", "0"), ("GET", "mine"), ("SMEMBERS", "mine")];
        for (client, (reply, (read, found))) in replies.iter().zip(earlier).enumerate() {
            let (read, found) =
                if reply == "-ERR no such key\r\n" { (read, found) } else { ("GET", "work") };
            assert_eq!(script.redis(1, &format!("{read} to{client}")), found, "{replies:?}");
        }
        assert_eq!(script.redis(1, "TTL to1") == "-1", replies[1].starts_with("+OK"));
    }
}

#[test]
fn renames_in_opposite_directions_both_succeed() {
    let script = &start("N=3", None);
    script.set_delay(200);
    for _ in 0..20 {
        script.redis(0, "MSET a 1 b 2");
        let renames = ["RENAME a b", "RENAME b a"].map(|it| script.send_redis(0, it));
        script.block_on(join_all(renames));
        assert_eq!(script.redis(1, "EXISTS a b"), "1");
    }
}

#[test]
fn simultaneous_renames_to_one_key_leave_the_value_there() {
    let script = &start("N=3", None);
    for _ in 0..20 {
        script.redis(0, "DEL to\nSET job work");
        let renames = (0..3).map(|host| script.exchange_redis(host, "RENAME job to"));
        let replies = script.block_on(join_all(renames));
        assert_eq!(replies.iter().filter(|it| it.starts_with("+OK")).count(), 1, "{replies:?}");
        assert_eq!(script.redis(1, "GET to"), "work");
    }
}
