//! Keyspaces of a standalone node: isolation, settings, restarts, compaction policies.

use std::time::Duration;

use crate::stepped::support::{Conn, Received, TestNode, decode_context, decode_values};
use coronet_net::codec::{
    KeyListBuf, KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, ListBody, ListPage,
    Request, Settings,
};
use coronet_net::{ErrorCode, RequestHeader, Status};
use coronet_ring::KeyspaceId;
use coronet_server::node::BlindWrites;

fn send_keyspace_request(
    conn: &Conn<'_>,
    action: KeyspaceAction,
    name: &str,
    settings: &[(&str, &str)],
) -> Result<Vec<KeyspaceInfo>, ErrorCode> {
    let mut buffer = Vec::new();
    let settings = Settings::encode(settings.iter().copied(), &mut buffer);
    let request = Request::Keyspace(KeyspaceRequest { action, name, settings });
    conn.send(&conn.header(), &request);
    conn.node.settle_and_tick();
    let reply = conn.take_replies().pop().expect("a reply");
    match reply.status() {
        Status::Error(code) => Err(code),
        _ => Ok(KeyspaceReply::decode(&reply.body).unwrap().keyspaces),
    }
}

fn create_keyspace(node: &TestNode, name: &str, settings: &[(&str, &str)]) {
    let conn = node.connect_client(0);
    let made = send_keyspace_request(&conn, KeyspaceAction::Create, name, settings).unwrap();
    assert_eq!(made.len(), 1);
    assert_eq!(made[0].name.as_str(), name);
}

fn send_request(conn: &Conn<'_>, keyspace: &str, request: &Request<'_>) -> Received {
    let header = RequestHeader { keyspace: KeyspaceId::of(keyspace), ..conn.header() };
    conn.call_with(&header, request)
}

fn put_value(conn: &Conn<'_>, keyspace: &str, key: &[u8], value: &[u8]) -> Received {
    put_with_context(conn, keyspace, key, value, b"")
}

#[track_caller]
fn store_value(conn: &Conn<'_>, keyspace: &str, key: &[u8], value: &[u8]) {
    assert_eq!(put_value(conn, keyspace, key, value).status(), Status::Ok);
}

fn put_with_context(
    conn: &Conn<'_>,
    keyspace: &str,
    key: &[u8],
    value: &[u8],
    context: &[u8],
) -> Received {
    let put = coronet_net::codec::PutBody { key, context, value };
    send_request(conn, keyspace, &Request::Put(put))
}

fn get_value(conn: &Conn<'_>, keyspace: &str, key: &[u8]) -> Received {
    send_request(conn, keyspace, &Request::Get { key })
}

fn list_keys(conn: &Conn<'_>, keyspace: &str) -> Vec<Vec<u8>> {
    list_keys_with_prefix(conn, keyspace, b"", 7)
}

/// Lists all keys with a prefix, `page_limit` per page.
fn list_keys_with_prefix(
    conn: &Conn<'_>,
    keyspace: &str,
    prefix: &[u8],
    page_limit: u32,
) -> Vec<Vec<u8>> {
    let mut cursor = Vec::new();
    let mut found = Vec::new();
    loop {
        let list = ListBody { page_limit, credit: 1, prefix, cursor: &cursor };
        let reply = send_request(conn, keyspace, &Request::List(list));
        assert_eq!(reply.status(), Status::Ok);
        let page = ListPage::decode(&reply.body).unwrap();
        found.extend(page.entries().map(|entry| entry.key.to_vec()));
        cursor = page.cursor().to_vec();
        if cursor.is_empty() {
            found.sort();
            return found;
        }
    }
}

#[test]
fn keyspaces_have_separate_keys() {
    let node = TestNode::new(2);
    let conn = node.connect_client(0);
    let unknown = put_value(&conn, "carts", b"k", b"v");
    assert_eq!(unknown.status(), Status::Error(ErrorCode::UnknownKeyspace));
    create_keyspace(&node, "carts", &[]);
    create_keyspace(&node, "users", &[("compaction", "tiered"), ("compression", "lz4")]);
    let keyspaces = ["default", "carts", "users"];
    for core in 0..2 {
        for keyspace in keyspaces {
            let key = node.find_key(core, 1);
            store_value(&conn, keyspace, &key, keyspace.as_bytes());
        }
    }
    for core in 0..2 {
        for keyspace in keyspaces {
            let reply = get_value(&conn, keyspace, &node.find_key(core, 1));
            assert_eq!(decode_values(&reply), [keyspace.as_bytes()]);
        }
    }
    store_value(&conn, "carts", b"only here", b"v");
    assert_eq!(get_value(&conn, "users", b"only here").status(), Status::NotFound);
    assert_eq!(list_keys(&conn, "carts").len(), 3);
    assert_eq!(list_keys(&conn, "users").len(), 2);
    let delete = coronet_net::codec::DeleteBody { key: b"only here", context: b"" };
    assert_eq!(send_request(&conn, "carts", &Request::Delete(delete)).status(), Status::Ok);
    assert_eq!(list_keys(&conn, "carts").len(), 2);
    let mut list = KeyListBuf::new();
    assert!(list.push(&node.find_key(0, 1)) && list.push(&node.find_key(1, 1)));
    let many = send_request(&conn, "users", &Request::MultiGet(list.as_list()));
    assert_eq!(many.status(), Status::Ok);
    let missing = send_request(&conn, "missing", &Request::MultiGet(list.as_list()));
    assert_eq!(missing.status(), Status::Error(ErrorCode::UnknownKeyspace));
}

#[test]
fn context_and_cursor_are_bound_to_their_keyspace() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    create_keyspace(&node, "carts", &[]);
    for keyspace in ["default", "carts"] {
        for n in 0..20_u8 {
            put_value(&conn, keyspace, &[b'k', n], b"v");
        }
    }
    let seen = decode_context(&get_value(&conn, "carts", b"k\x01"));
    let foreign = put_with_context(&conn, "default", b"k\x01", b"w", &seen);
    assert_eq!(foreign.status(), Status::Error(ErrorCode::BadContext));
    assert_eq!(put_with_context(&conn, "carts", b"k\x01", b"w", &seen).status(), Status::Ok);
    let list = ListBody { page_limit: 3, credit: 1, prefix: b"", cursor: b"" };
    let page = send_request(&conn, "carts", &Request::List(list));
    let cursor = ListPage::decode(&page.body).unwrap().cursor().to_vec();
    let list = ListBody { cursor: &cursor, ..list };
    let foreign = send_request(&conn, "default", &Request::List(list));
    assert_eq!(foreign.status(), Status::Error(ErrorCode::BadCursor));
    assert_eq!(send_request(&conn, "carts", &Request::List(list)).status(), Status::Ok);
}

#[test]
fn restart_preserves_keyspaces_and_their_data() {
    let node = TestNode::new(2);
    create_keyspace(&node, "lasting", &[("conflicts", "lww"), ("ttl", "365d")]);
    put_value(&node.connect_client(0), "lasting", b"k", b"v");
    let node = node.restart();
    node.settle_and_tick();
    let conn = node.connect_client(0);
    assert_eq!(decode_values(&get_value(&conn, "lasting", b"k")), [b"v"]);
    let listed = send_keyspace_request(&conn, KeyspaceAction::List, "", &[]).unwrap();
    let names: Vec<_> = listed.iter().map(|keyspace| keyspace.name.as_str()).collect();
    assert_eq!(names, ["default", "lasting"]);
    assert!(listed[1].settings.contains(&("ttl".to_owned(), "365d".to_owned())));
    let again = send_keyspace_request(&conn, KeyspaceAction::Create, "lasting", &[]);
    assert_eq!(again, Err(ErrorCode::InvalidArgument), "with other settings");
    create_keyspace(&node, "lasting", &[("conflicts", "lww"), ("ttl", "365d")]);
}

#[test]
fn invalid_keyspace_settings_are_refused() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let try_create =
        |name, settings: &[_]| send_keyspace_request(&conn, KeyspaceAction::Create, name, settings);
    assert_eq!(try_create("three", &[("n", "3")]), Err(ErrorCode::InvalidArgument));
    assert_eq!(try_create("", &[]), Err(ErrorCode::InvalidArgument));
    assert_eq!(try_create("x", &[("compaction", "best")]), Err(ErrorCode::InvalidArgument));
    assert_eq!(try_create("x", &[("filter_prefix", "257")]), Err(ErrorCode::InvalidArgument));
    assert_eq!(try_create("x", &[("color", "red")]), Err(ErrorCode::InvalidArgument));
    let altered = send_keyspace_request(&conn, KeyspaceAction::Alter, "x", &[("r", "1")]);
    assert_eq!(altered, Err(ErrorCode::UnknownKeyspace));
    assert_eq!(send_keyspace_request(&conn, KeyspaceAction::List, "", &[]).unwrap().len(), 1);
}

#[test]
fn last_write_wins_returns_one_sibling() {
    let node = TestNode::configured(1, |config| config.live.blind_writes = BlindWrites::Siblings);
    let conn = node.connect_client(0);
    create_keyspace(&node, "latest", &[("conflicts", "lww")]);
    for keyspace in ["default", "latest"] {
        put_value(&conn, keyspace, b"k", b"1");
        put_value(&conn, keyspace, b"k", b"2");
    }
    assert_eq!(decode_values(&get_value(&conn, "default", b"k")).len(), 2);
    assert_eq!(decode_values(&get_value(&conn, "latest", b"k")), [b"2"]);
}

/// A counter of a keyspace, summed over all cores.
fn read_counter(conn: &Conn<'_>, keyspace: &str, name: &str) -> u64 {
    let name = format!("keyspace.{}.{name}", KeyspaceId::of(keyspace).0);
    conn.fetch_stats().get(&name).expect("the counter is there")
}

#[test]
fn listings_skip_sstables_by_prefix_filter() {
    let node = TestNode::new(2);
    let conn = node.connect_client(0);
    create_keyspace(&node, "users", &[("filter_prefix", "9"), ("compaction", "tiered(fanout=6)")]);
    create_keyspace(&node, "plain", &[]);
    let key = |user: u32, n: u32| format!("user/{user:03}/{n}").into_bytes();
    for n in 0..4 {
        for user in (0..80).step_by(2) {
            for keyspace in ["users", "plain"] {
                store_value(&conn, keyspace, &key(user, n), &[7; 900]);
            }
        }
        node.settle_and_tick();
    }
    let check = |keyspace, page_limit| {
        for user in 0..80 {
            let prefix = format!("user/{user:03}/");
            let found = list_keys_with_prefix(&conn, keyspace, prefix.as_bytes(), page_limit);
            let expected: Vec<_> = (0..4).filter(|_| user % 2 == 0).map(|n| key(user, n)).collect();
            assert_eq!(found, expected, "{keyspace} {user}");
        }
        // This prefix is shorter than the one in the filters.
        assert_eq!(list_keys_with_prefix(&conn, keyspace, b"user/01", 5).len(), 20);
        let read = |name| read_counter(&conn, keyspace, name);
        (read("scan_filter_skips"), read("scan_filter_probes"))
    };
    assert_eq!(check("plain", 3), (0, 0));
    let (skips, probes) = check("users", 3);
    assert!(probes > 0 && skips > probes * 10, "{skips} skipped, {probes} probed");
    check("users", 1);
    check("users", 100);

    // Existing SSTables retain their filters.
    let off = [("filter_prefix", "")];
    let now = send_keyspace_request(&conn, KeyspaceAction::Alter, "users", &off).unwrap();
    assert!(now[0].settings.iter().all(|(name, _)| name != "filter_prefix"));
    check("users", 3);
    let on = [("filter_prefix", "3")];
    let now = send_keyspace_request(&conn, KeyspaceAction::Alter, "users", &on).unwrap();
    assert!(now[0].settings.contains(&("filter_prefix".into(), "3".into())));
    check("users", 3);
}

#[test]
fn compaction_policy_changes_under_writes() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    create_keyspace(&node, "busy", &[("compaction", "leveled")]);
    let policies = ["tiered(fanout=6)", "lazy_leveled", "leveled(fanout=4)"];
    for round in 0..6_usize {
        for keyspace in ["default", "busy"] {
            let policy = policies[round % policies.len()];
            let settings = [("compaction", policy)];
            let now =
                send_keyspace_request(&conn, KeyspaceAction::Alter, keyspace, &settings).unwrap();
            let pair = ("compaction".to_owned(), policy.to_owned());
            assert!(now[0].settings.contains(&pair));
            for n in 0..60_u8 {
                let value = [round as u8; 900];
                store_value(&conn, keyspace, &[n], &value);
            }
        }
    }
    for keyspace in ["default", "busy"] {
        for n in 0..60_u8 {
            assert_eq!(decode_values(&get_value(&conn, keyspace, &[n])), [[5_u8; 900]]);
        }
    }
    let node = node.restart();
    node.settle_and_tick();
    let conn = node.connect_client(0);
    let listed = send_keyspace_request(&conn, KeyspaceAction::List, "busy", &[]).unwrap();
    assert!(listed[0].settings.contains(&("compaction".into(), "leveled(fanout=4)".into())));
    assert_eq!(decode_values(&get_value(&conn, "busy", &[3])), [[5_u8; 900]]);
}

/// The dots of an expired object must not be issued again: contexts of that time still exist.
#[test]
fn context_from_before_the_expiry_does_not_supersede_a_later_value() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    create_keyspace(&node, "short", &[("ttl", "1m")]);
    put_value(&conn, "short", b"k", b"old");
    let before = decode_context(&get_value(&conn, "short", b"k"));
    node.advance_time(Duration::from_secs(70));
    put_value(&conn, "short", b"k", b"new");
    put_with_context(&conn, "short", b"k", b"late", &before);
    assert_eq!(
        decode_values(&get_value(&conn, "short", b"k")),
        [b"new".to_vec(), b"late".to_vec()]
    );
}

#[test]
fn keys_expire_after_the_ttl_of_their_keyspace() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    create_keyspace(&node, "short", &[("ttl", "1m")]);
    put_value(&conn, "short", b"k", b"v");
    put_value(&conn, "default", b"k", b"v");
    node.advance_time(Duration::from_secs(50));
    assert_eq!(get_value(&conn, "short", b"k").status(), Status::Ok);
    node.advance_time(Duration::from_secs(20));
    assert_eq!(get_value(&conn, "short", b"k").status(), Status::NotFound);
    assert!(list_keys(&conn, "short").is_empty());
    assert_eq!(get_value(&conn, "default", b"k").status(), Status::Ok);
}
