//! Changes of a password, and nodes whose files of users differ.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::thread::Scope;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use coronet_net::ErrorCode;
use coronet_net::client::blocking::Client;
use serde_json::Value;

use super::{ADMIN, SHOP, Site, wait_for_log};
use crate::cluster::wait_until;
use crate::support::{Server, find_free_addresses};

const MANUAL: &str = include_str!("../../../../docs/operating/SECURITY.md");

/// Three nodes, each with its own copy of the users.
struct SecureCluster {
    nodes: [Server; 3],
    http: [String; 3],
    resp: [String; 3],
    site: Site,
}

impl SecureCluster {
    fn start() -> Self {
        let mut site = Site::create();
        let [clients, peers, http, resp] = [(); 4].map(|()| find_free_addresses::<3>());
        site.addr.clone_from(&clients[0]);
        let nodes = [0, 1, 2].map(|at| {
            let users = site.path(&format!("users-{at}"));
            fs::copy(site.path("users.toml"), &users).unwrap();
            site.start_node(
                &clients[at],
                &[
                    ("CORONET_AUTH_USERS", users.to_str().unwrap()),
                    ("CORONET_LISTEN_PEERS", &peers[at]),
                    ("CORONET_LISTEN_HTTP", &http[at]),
                    ("CORONET_LISTEN_RESP", &resp[at]),
                    ("CORONET_CLUSTER_INITIAL_NODES", &peers.join(",")),
                    ("CORONET_PARTITIONS", "64"),
                ],
            )
        });
        let cluster = SecureCluster { nodes, http, resp, site };
        for http in &cluster.http {
            let probe = || cluster.site.exchange_bytes(http, None, "GET /readyz HTTP/1.0\r\n\r\n");
            wait_until("the node is ready", || probe().starts_with("HTTP/1.1 200"));
        }
        cluster
    }

    fn copy_users(&self, nodes: &[usize]) {
        for at in nodes {
            fs::copy(self.site.path("users.toml"), self.site.path("copy")).unwrap();
            fs::rename(self.site.path("copy"), self.site.path(&format!("users-{at}"))).unwrap();
        }
    }

    /// Writes through every node in every protocol, over lasting and new connections, until the
    /// result is dropped. Panics at the first failure.
    fn start_load<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        password: &'s str,
        rounds: &'s AtomicU32,
    ) -> Sender<()> {
        let (running, stop) = channel();
        let settings =
            self.site.configure_shop().password("shop", password).pinned().max_retries(0);
        let connect =
            move |node: &Server| Client::connect_with(settings.clone(), &*node.addr).unwrap();
        let lasting = self.nodes.each_ref().map(&connect);
        let basic = STANDARD.encode(format!("shop:{password}"));
        let put = format!(
            "PUT /kv/shop/h HTTP/1.0\r\nAuthorization: Basic {basic}\r\nContent-Type: a/b\r\n\r\n"
        );
        let set = format!("AUTH shop {password}\r\nSET shop/r 1\r\nQUIT\r\n");
        scope.spawn(move || {
            while stop.try_recv() == Err(TryRecvError::Empty) {
                for (at, client) in lasting.iter().enumerate() {
                    client.put(b"shop/b", b"1").unwrap();
                    connect(&self.nodes[at]).get(b"shop/b").unwrap();
                    let response = self.site.exchange_bytes(&self.http[at], None, &put);
                    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
                    let replies = self.site.exchange_bytes(&self.resp[at], None, &set);
                    assert_eq!(replies, "+OK\r\n".repeat(3));
                }
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        });
        running
    }
}

/// Returns the output.
fn wait_for_status(site: &Site, code: i32, text: &str) -> String {
    let mut printed = String::new();
    wait_until(text, || {
        let output = site.run_command(&format!("status {ADMIN}"));
        printed = String::from_utf8(output.stdout).unwrap();
        output.status.code() == Some(code) && printed.contains(text)
    });
    printed
}

fn wait_for_whole_round(rounds: &AtomicU32) {
    let before = rounds.load(Ordering::Relaxed);
    wait_until("the load goes on", || rounds.load(Ordering::Relaxed) >= before + 2);
}

fn quote_manual(text: &str) -> &str {
    assert!(MANUAL.contains(text), "the manual lacks {text:?}");
    text
}

#[test]
fn password_changes_under_load_as_the_manual_says_and_no_request_fails() {
    let cluster = SecureCluster::start();
    let (site, third) = (&cluster.site, &cluster.nodes[2].addr);
    let new = site.expect_success(quote_manual("user passwd shop --keep-old"));
    let [old_rounds, new_rounds] = [0, 0].map(AtomicU32::new);
    std::thread::scope(|scope| {
        let old_load = cluster.start_load(scope, &site.password, &old_rounds);
        cluster.copy_users(&[0, 1]);
        // The cores of a node adopt the file within a tick, so either line can come first.
        wait_until("only the third node differs", || {
            wait_for_status(site, 5, "two passwords on 2 of 3 nodes")
                .contains(&format!("ATTENTION {third}: its users differ"))
        });
        wait_for_whole_round(&old_rounds);

        // A client that gets the password too early is served by the nodes that know it.
        let early = site.configure_shop().password("shop", new.trim());
        let error = Client::connect_with(early.clone(), third.as_str()).err().unwrap();
        assert!(error.to_string().contains(third), "{error}");
        let early = Client::connect_with(early, site.addr.as_str()).unwrap();
        for key in 0..30 {
            early.put(format!("shop/{key}").as_bytes(), b"1").unwrap();
        }

        cluster.copy_users(&[2]);
        let status =
            wait_for_status(site, 0, quote_manual("shop has two passwords on 3 of 3 nodes"));
        assert!(!status.contains("has 0 connections") && status.contains("last login"), "{status}");
        let _new_load = cluster.start_load(scope, new.trim(), &new_rounds);
        wait_for_whole_round(&old_rounds);
        drop(old_load);
        wait_for_status(site, 0, quote_manual("the old one has 0 connections"));

        site.expect_success(quote_manual("user retire shop"));
        cluster.copy_users(&[0, 1, 2]);
        wait_until("the change ends", || {
            !wait_for_status(site, 0, "3 of 3").contains("two passwords")
        });
        wait_for_whole_round(&new_rounds);
    });
    for node in &cluster.nodes {
        let ping = format!("ping {SHOP} --addr {}", node.addr);
        site.expect_failure(&ping, 7, "wrong user or password");
    }
}

#[test]
fn node_starts_with_two_passwords_and_closes_only_the_connections_of_a_retired_one() {
    let site = Site::create();
    let new = site.expect_success("user passwd shop --keep-old");
    let _node = site.start_node(&site.addr, &[]);
    let connect = |user: &str, password: &str| {
        Client::connect_with(site.configure_shop().password(user, password), site.addr.as_str())
    };
    assert!(connect("shop", "wrong").is_err() && connect("shop:old", &site.password).is_err());
    let old = site.connect_shop();
    let new = connect("shop", new.trim()).unwrap();
    let denial = old.get(b"other").unwrap_err().to_string();
    assert!(denial.contains(&old.layout().node_id().to_string()), "{denial}");
    site.expect_success("user retire shop");
    let read = || old.get(b"shop/a").err().and_then(|error| error.code());
    wait_until("the old password ends", || read() == Some(ErrorCode::Unauthenticated));
    new.get(b"shop/a").unwrap();
}

#[test]
fn second_password_can_be_undone_and_ends_with_a_reset_or_its_user() {
    let site = Site::create();
    let read_file = || fs::read_to_string(site.path("users.toml")).unwrap();
    let before = read_file();
    site.expect_failure("user retire shop", 2, "no old password");
    site.expect_failure("user passwd admin --keep-old", 2, "no password");
    site.expect_success("user passwd shop --keep-old");
    site.expect_failure("user passwd shop --keep-old", 2, "two passwords already");
    site.expect_failure("user rm shop:old", 2, "no user");
    let listing = site.expect_success("user ls");
    assert!(listing.lines().count() == 2 && listing.contains("2-passwords"), "{listing}");
    site.expect_success("user retire shop --new");
    assert_eq!(read_file(), before);
    for (line, hashes) in [("user passwd shop", 1), ("user rm shop", 0)] {
        site.expect_success("user passwd shop --keep-old");
        site.expect_success(line);
        assert_eq!(read_file().matches("$argon2id$").count(), hashes);
    }
}

#[test]
fn status_depends_on_no_password_and_reports_an_unusable_file() {
    let site = Site::create();
    let (node, http) = site.start_listening("CORONET_LISTEN_HTTP");
    let fetch_users = || {
        let response = site.fetch(&http, "admin", "/status");
        let body = response.split_once("\r\n\r\n").unwrap().1;
        serde_json::from_str::<Value>(body).unwrap()["users"].take()
    };
    let before = fetch_users();
    // The hash of another password with the same salt.
    let path = site.path("users.toml");
    let mut text = fs::read_to_string(&path).unwrap();
    let hash_at = text.rfind('$').unwrap() + 1;
    text.replace_range(hash_at..hash_at + 8, "AAAAAAAA");
    fs::write(&path, &text).unwrap();
    wait_for_log(&node, "event=user-changed");
    fs::write(&path, "[shop").unwrap();
    wait_for_status(&site, 5, "the file of users cannot be used");
    assert_eq!(fetch_users(), before);
    fs::write(&path, &text).unwrap();
    site.expect_success("user grant shop read");
    wait_until("a grant changes the fingerprint", || fetch_users() != before);
    wait_for_status(&site, 0, "1 of 1");
}

#[test]
fn password_that_cannot_be_printed_is_not_set() {
    let site = Site::create();
    let read_users = || std::fs::read(site.path("users.toml")).unwrap();
    let before = read_users();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = site.build_command("user passwd shop").stdout(full).output().unwrap();
    assert_eq!((output.status.code(), read_users()), (Some(8), before));
}
