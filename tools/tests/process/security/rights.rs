//! Logins and rights in the binary protocol.

use std::collections::HashMap;

use coronet_net::codec::{
    AdminRequest, CheckpointAction, CheckpointRequest, ClusterRequest, KeyListBuf, PutBody, Request,
};
use coronet_net::{ErrorCode, RequestHeader};
use coronet_ring::{CoreId, KeyspaceId, NodeId};
use coronet_server::node::access::{Grant, Scope, User};
use coronet_server::security::users_file::parse_users;

use super::{ADMIN, SHOP, Site, wait_for_log};
use crate::cluster::wait_until;
use crate::support::Random;

#[test]
fn client_without_a_login_gets_one_error() {
    let site = Site::create();
    let node = site.start_node(&site.addr, &[]);
    std::fs::write(site.path("wrong"), "not the password").unwrap();
    // The first round hashes the password, the second compares its digest.
    for _ in 0..2 {
        for user in ["shop", "admin", "stranger"] {
            let line = format!("ping --ca ca.crt --user {user} --password-file wrong");
            site.expect_failure(&line, 7, "wrong user or password");
        }
        site.expect_success(&format!("ping {SHOP}"));
    }
    site.expect_failure("ping", 7, "requires TLS");
    site.expect_failure("ping --ca ca.crt", 7, "log in");
    for (request, error) in [(Request::Ping(b""), "log in"), (Request::Stats, "must be HELLO")] {
        let mut frame = Vec::new();
        request.encode(&RequestHeader::new(request.op(), 1), None, &mut frame);
        let replies = site.exchange_bytes(&site.addr, None, frame.repeat(3));
        assert_eq!(replies.matches(error).count(), 1);
    }
    wait_for_log(&node, "user=\"stranger\"");
    assert!(!node.read_log().contains("not the password"));
}

#[test]
fn user_reaches_only_what_is_granted() {
    let site = Site::create();
    let node = site.start_node(&site.addr, &[]);
    site.expect_success(&format!("keyspace create carts {ADMIN}"));
    site.expect_success(&format!("put shop/a 1 {SHOP}"));
    assert_eq!(site.expect_success(&format!("ls shop/ {SHOP}")), "shop/a\n");
    site.expect_failure(&format!("status {SHOP}"), 0, "only readiness is checked");
    let on_keys = ["get a", "put a secret", "delete a", "ls shop", "get shop/a --keyspace carts"];
    for line in
        on_keys.into_iter().chain(["stats", "checkpoint ls", "keyspace create other", "compact"])
    {
        site.expect_failure(&format!("{line} {SHOP}"), 7, "lacks the right");
    }
    site.expect_success(&format!("compact carts {ADMIN}"));
    wait_for_log(&node, "user=\"admin\" detail=\"ADMIN Compact { keyspace: \\\"carts");
    wait_for_log(&node, "user=\"admin\" detail=\"KEYSPACE Create carts");
    let key = site.mask_key("a");
    wait_for_log(&node, &format!("user=\"shop\" detail=\"PUT {key} in"));
    assert!(!node.read_log().contains("secret"));

    // Library and benchmark must handle values that span TLS records: 3 MiB and 100 KiB.
    let client = site.connect_shop();
    let value = Random(1).draw_bytes(3 << 20);
    client.put(b"shop/large", &value).unwrap();
    assert!(client.get(b"shop/large").unwrap().value().unwrap() == Some(&value[..]));
    let load = "--keys 8 --value-size 100KiB --connections 2 --requests 50 --load --check";
    site.expect_success(&format!("bench {load} --prefix shop/ {SHOP}"));
}

#[test]
fn watch_needs_the_rights_to_list_and_read_its_prefix() {
    let site = Site::create();
    site.expect_success("user grant shop list:default/listed/");
    site.expect_success("user grant shop read:default/read/");
    let _node = site.start_node(&site.addr, &[]);
    site.expect_success(&format!("keyspace set default --feed 1MiB {ADMIN}"));
    site.expect_success(&format!("put shop/a 1 {ADMIN}"));
    site.expect_success(&format!("put shopping 2 {ADMIN}"));
    let watch = |prefix| format!("watch {prefix} --oldest --once {SHOP}");
    assert_eq!(site.expect_success(&watch("shop/")), "put\tshop/a\t1\n");
    for prefix in ["shop", "listed/", "read/"] {
        site.expect_failure(&watch(prefix), 7, "lacks the right");
    }
}

#[test]
fn backup_and_restore_need_the_admin_right_and_that_for_the_data() {
    let action = CheckpointAction::List { skip: 0 };
    let backup = Request::Checkpoint(CheckpointRequest { name: "a", core: CoreId(0), action });
    let restore = Request::Restore(PutBody { key: b"a", context: b"", value: b"" });
    for (grants, expected) in [
        ("read,write", [false, false]),
        ("admin", [false, false]),
        ("admin read:default read:*/a write:other", [false, false]),
        ("admin read", [true, false]),
        ("admin write:default", [false, true]),
    ] {
        let user = User {
            grants: grants.split(' ').map(|text| text.parse().unwrap()).collect(),
            ..User::default()
        };
        for (request, is_allowed) in [&backup, &restore].into_iter().zip(expected) {
            let result = user.check_request(Scope::Keyspace("default"), request);
            assert_eq!(result.is_ok(), is_allowed, "{grants}: {request:?}");
        }
    }
}

#[test]
fn changed_users_apply_to_open_connections() {
    let site = Site::create();
    let node = site.start_node(&site.addr, &[]);
    let client = site.connect_shop();
    let read = || client.get(b"a").err().map(|error| error.code());
    assert_eq!(read(), Some(Some(ErrorCode::Denied)));
    site.expect_success("user grant shop read");
    wait_until("the grant applies", || read().is_none());
    site.expect_success("user revoke shop read");
    wait_until("the grant ends", || read() == Some(Some(ErrorCode::Denied)));
    site.expect_success("user passwd shop");
    wait_until("the old password ends", || read() == Some(Some(ErrorCode::Unauthenticated)));
    std::fs::write(site.path("users.toml"), "").unwrap();
    wait_for_log(&node, "the previous contents stay in use");
    site.expect_success(&format!("ping {ADMIN}"));
}

#[test]
fn request_outside_the_scope_of_a_grant_is_denied() {
    let mut keys = KeyListBuf::new();
    assert!(keys.push(b"eu-1") && keys.push(b"us-1"));
    let repair = |keyspace| Request::Admin(AdminRequest::Repair { keyspace, is_full: false });
    let mutate = Request::Mutate(PutBody { key: b"eu-1", context: b"", value: b"" });
    let relay = Request::Cluster(ClusterRequest::Relay { node: NodeId(1), message: b"" });
    for (request, enough, too_little) in [
        (Request::MultiGet(keys.as_list()), "read:carts", "read:carts/eu-"),
        (Request::Get { key: b"eu-1" }, "all:*/eu-", "write,list,monitor,admin"),
        (mutate, "read,write:carts/eu-", "write"),
        (mutate, "read,write", "read"),
        (repair("carts"), "admin:carts", "all:carts/eu-"),
        (repair(""), "admin", "all:carts"),
        (relay, "monitor,read,write,list", "admin"),
        (Request::Stats, "monitor", "all:carts"),
        (Request::Cluster(ClusterRequest::Change(b"")), "admin", "read,write,list,monitor"),
    ] {
        let check = |grant: &str| {
            let user = User { grants: vec![grant.parse().unwrap()], ..User::default() };
            user.check_request(Scope::Keyspace("carts"), &request)
        };
        assert!(check(enough).is_ok() && check(too_little).is_err(), "{request:?}");
    }
    for text in ["", "reed", "read:", "read:/a", "monitor:carts", "admin:carts/a"] {
        assert!(text.parse::<Grant>().is_err(), "{text}");
    }
    for text in ["[a]", "[a]\npassword = 'plain'", "['node:a']\ncertificate = true"] {
        assert!(parse_users(text).is_err(), "{text}");
    }
}

/// Finds two keyspace names whose ids collide, in about 80,000 tries.
fn find_names_with_one_id() -> (String, String) {
    let mut seen = HashMap::new();
    let mut names = (0..u32::MAX).map(|number| format!("tenant{number}"));
    names
        .find_map(|name| Some((seen.insert(KeyspaceId::of(&name).0, name.clone())?, name)))
        .unwrap()
}

#[test]
fn grant_does_not_cover_another_keyspace_with_the_same_id() {
    let (granted, other) = find_names_with_one_id();
    let site = Site::create();
    site.expect_success(&format!("user grant shop all:{granted}"));
    let _node = site.start_node(&site.addr, &[]);
    site.expect_success(&format!("keyspace create {other} {ADMIN}"));
    for line in [format!("get a --keyspace {granted}"), format!("keyspace set {other} --r 1")] {
        site.expect_failure(&format!("{line} {SHOP}"), 7, "lacks the right");
    }
}

#[test]
fn generators_on_hosts_get_the_login_without_files_or_arguments() {
    let site = Site::create();
    let _node = site.start_node(&site.addr, &[]);
    let hosts = crate::bench_hosts::Hosts::create();
    for login in [ADMIN, SHOP] {
        let load = "--keys 8 --connections 2 --load-only --prefix shop/";
        let report = site.expect_success(&format!("bench {load} {} {login}", hosts.options));
        assert!(report.contains("(8 requests") && !report.contains("errors"), "{report}");
        assert!(!hosts.read_arguments().contains(&site.password));
    }
}

#[test]
fn grant_that_cannot_match_is_refused_but_stops_no_node() {
    let site = Site::create();
    for (grant, cause) in [
        ("read:carts,orders", "a grant for each keyspace"),
        ("read:cart*", "a grant for each keyspace"),
        ("read:carts/eu-*", "no pattern"),
        ("read:carts/", "is empty"),
    ] {
        site.expect_failure(&format!("user grant shop {grant}"), 2, cause);
        site.expect_failure(&format!("user add ann --grant {grant}"), 2, cause);
    }
    let add_user = |name: &str| {
        let text = std::fs::read_to_string(site.path("users.toml")).unwrap();
        let user = format!("[{name}]\ncertificate = true\ngrants = ['read:carts,orders']\n");
        std::fs::write(site.path("users.toml"), text + &user).unwrap();
    };
    add_user("old");
    let node = site.start_node(&site.addr, &[]);
    wait_for_log(&node, "user old has the grant read:carts,orders");
    site.expect_failure("user ls", 8, "user old has the grant");
    add_user("new");
    wait_for_log(&node, "users.toml: user new has the grant");
    site.expect_success("user revoke new read:carts,orders");
    wait_for_log(&node, "user=\"new\"");
}
