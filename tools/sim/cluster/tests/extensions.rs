//! Extensions that some replicas miss until the old expiry has passed (decision 0070).

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{PutBody, Request};
use coronet_net::{Op, Quorum, RequestFlags, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::Expiry;
use coronet_ring::causality::context::count_entries;

use crate::script::{START_TIME, Script, check_trap, cut_link};

const KEYS: u32 = 60;

fn interrupt_extensions(script: &Script, command: &str) {
    let replies = script.interrupt_requests(KEYS, async |key| {
        script.exchange_redis(0, &command.replace('#', &key.to_string())).await
    });
    assert!(replies.iter().any(|reply| reply.contains("in doubt")), "{replies:?}");
}

#[test]
fn extension_in_doubt_does_not_bring_a_replaced_value_back() {
    // The last one is within the reservation of the one before.
    for (before, extension) in
        [("GET #", "PERSIST #"), ("GET #", "EXPIRE # 9000"), ("EXPIRE # 200", "EXPIRE # 245")]
    {
        check_trap(Bug::ExtensionNotReserved, |script| {
            for key in 0..=KEYS {
                script.redis(0, &format!("SET {key} old EX 100"));
                script.redis(0, &before.replace('#', &key.to_string()));
            }
            let start = script.world.hosts[0].env.now();
            interrupt_extensions(script, extension);
            script.world.run_for(START_TIME * 3);
            (0..KEYS).for_each(|key| drop(script.redis(1, &format!("SET {key} new EX 1"))));
            let passed = script.world.hosts[0].env.now().since(start);
            script.world.run_for(Duration::from_secs(205) - passed);
            script.heal();
            let back =
                (0..KEYS).filter(|key| script.redis(0, &format!("GET {key}")) != "$-1").count();
            println!("{extension}: {back} values are back");
            back == 0
        });
    }
}

fn put(script: &Script, host: usize, context: &[u8], flags: RequestFlags, seconds: u64) -> Status {
    let expiry = Some(Expiry(script.world.hosts[host].env.wall_micros() / 1000 + seconds * 1000));
    let header = RequestHeader { flags, expiry, ..RequestHeader::new(Op::Put, 0) };
    let request = Request::Put(PutBody { key: b"k", context, value: b"new" });
    script.call(host, &request, &header).header.status
}

/// Only host 1 sees both the reservation of host 0 and the replacement of host 2, and then fails.
fn read_without_common_replica(is_blind: bool, is_replaced_first: bool) -> Vec<Vec<u8>> {
    let mut script = Script::start_configured(None, |host| {
        (host.settings_mut().repair_rate, host.settings_mut().max_hint_bytes) = (0, 0);
    });
    // With a dot of its own, host 2 reads no other replica before a write.
    script.redis(2, "SET k old EX 40");
    script.world.run_for(START_TIME);
    let (context, _) = script.read_values(0, b"k", Quorum::DEFAULT);
    cut_link(&script.world, 0, 2);
    script.world.run_for(START_TIME * 3);
    let mut is_reserved = false;
    for is_replacement in [is_replaced_first, !is_replaced_first] {
        if is_replacement {
            let context = if is_blind { &[] } else { &context[..] };
            assert_eq!(put(&script, 2, context, RequestFlags::NONE, 5), Status::Ok);
        } else {
            let flags = RequestFlags::TOUCH | RequestFlags::IF_UNCHANGED;
            is_reserved = put(&script, 0, &context, flags, 9000) == Status::Ok;
        }
    }
    assert!(is_reserved || is_replaced_first);
    if is_reserved {
        put(&script, 0, &context, RequestFlags::TOUCH, 9000);
    }
    script.world.stop_process(1, false);
    script.world.run_for(Duration::from_secs(40));
    script.heal();
    script.read_values(0, b"k", Quorum::DEFAULT).1
}

#[test]
fn any_majority_retains_the_replacement_of_an_extended_value() {
    let cases = [(true, false), (false, false), (true, true), (false, true)];
    let values =
        cases.map(|(is_blind, is_first)| read_without_common_replica(is_blind, is_first).len());
    assert_eq!(values, [0; 4]);
}

/// Host 0 cannot tell the two keys apart once they have expired.
#[test]
fn write_after_the_old_expiry_ends_a_value_whose_extension_it_does_not_overlap() {
    let keys = ["expired", "replaced"];
    let mut script = Script::start_with_available_quorums();
    keys.iter().for_each(|key| drop(script.redis(0, &format!("SET {key} old EX 20"))));
    script.world.run_for(START_TIME);
    script.isolate(0);
    assert_eq!(keys.map(|key| script.redis(1, &format!("PERSIST {key}"))), ["1"; 2]);
    script.redis(0, "SET replaced other EX 1");
    script.settle();
    for key in keys.map(str::as_bytes) {
        let (context, _) = script.read_values(0, key, Quorum::DEFAULT);
        assert_eq!(count_entries(&context), 0, "no trace is left");
        script.write(0, &Request::Put(PutBody { key, context: &context, value: b"new" }), None);
    }
    script.heal();
    let values = keys.map(|key| script.read_values(0, key.as_bytes(), Quorum::DEFAULT).1);
    assert_eq!(values, [[b"new"]; 2]);
}
