//! Keys in reports and logs.

use coronet_net::client::{Client, blocking};

use super::{ADMIN, SHOP, Site, wait_for_log};
use crate::cluster::{Cluster, wait_until};
use crate::support::{find_free_addresses, mask_key};
use crate::{expect_failure, run_line, start_node, start_node_with};

/// The slow log remembers only the start and the hash of the last two.
const KEYS: [&str; 4] = [
    "shop/s3cr3t",
    "sess:0123s3cr3t",
    "sess:0123s3cr3t-with-more-than-32-bytes-1",
    "sess:0123s3cr3t-with-more-than-32-bytes-2",
];

#[test]
fn reports_and_logs_have_a_key_only_for_who_may_list_it() {
    let site = Site::create();
    site.expect_success("certs create . --client viewer --client clerk");
    site.expect_success("user add viewer --certificate --grant monitor");
    site.expect_success("user add clerk --certificate --grant monitor --grant list:default/shop/");
    let [http] = find_free_addresses();
    let settings = [("CORONET_LISTEN_HTTP", &*http), ("CORONET_MONITOR_SLOW_REQUEST", "1us")];
    let node = site.start_node(&site.addr, &settings);
    let mask = |key| site.mask_key(key);
    for key in KEYS {
        site.expect_success(&format!("put {key} value {ADMIN}"));
    }
    for path in ["/status", "/metrics"] {
        let [viewer, clerk, admin] =
            ["viewer", "clerk", "admin"].map(|user| site.fetch(&http, user, path));
        assert!(!viewer.contains("s3cr3t") && !clerk.contains("0123s"), "{viewer}{clerk}");
        assert!(KEYS.iter().all(|key| viewer.contains(&mask(key))), "{viewer}");
        assert!(clerk.contains(KEYS[0]) && clerk.contains(&mask(KEYS[1])), "{clerk}");
        assert!(KEYS.iter().all(|key| admin.contains(key)), "{admin}");
    }
    let top = site.expect_success("top --rows 9 --ca ca.crt --cert user-viewer.crt");
    assert!(top.contains(&format!("put {}", mask(KEYS[3]))) && !top.contains("s3cr3t"), "{top}");

    site.expect_failure(&format!("get {} {SHOP}", KEYS[1]), 7, "lacks the right");
    wait_for_log(&node, &format!("GET {} in keyspace default", mask(KEYS[1])));
    wait_until("the log has the slow request", || {
        site.expect_success(&format!("put {} value {ADMIN}", KEYS[2]));
        node.read_log().contains(&format!("slow request: put \"{}\"", mask(KEYS[2])))
    });
    assert!(!node.read_log().contains("s3cr3t"), "{}", node.read_log());

    let find = |key, login| format!("debug find-key {} {login}", mask(key));
    assert_eq!(site.expect_success(&find(KEYS[2], ADMIN)), format!("default {}\n", KEYS[2]));
    site.expect_failure(&find("absent", ADMIN), 3, "no key has this hash");
    site.expect_failure(&find(KEYS[1], SHOP), 7, "may not list");
    let found = site.expect_success(&(find(KEYS[0], SHOP) + " --prefix shop/"));
    assert_eq!(found, format!("default {}\n", KEYS[0]));
}

#[test]
fn key_that_is_spelled_like_a_masked_one_repeats_no_label() {
    let site = Site::create();
    let secret = "ab/secret-of-another-user";
    let first_run = site.start_node(&site.addr, &[]);
    let twin = site.mask_key(secret);
    assert!(first_run.stop().success());
    site.expect_success("certs create . --client clerk");
    site.expect_success(&format!(
        "user add clerk --certificate --grant monitor --grant list:default/{twin}"
    ));
    let (_node, http) = site.start_listening("CORONET_LISTEN_HTTP");
    for key in [secret, &twin] {
        site.expect_success(&format!("put {key} value {ADMIN}"));
    }
    let metrics = site.fetch(&http, "clerk", "/metrics");
    let series = format!("coronet_large_value_bytes{{keyspace=\"default\",key=\"{twin}\"}}");
    assert_eq!(metrics.matches(&series).count(), 1, "{metrics}");
}

#[test]
fn masked_name_is_the_same_in_a_cluster_and_means_nothing_to_another() {
    const KEY: &str = "reset:4711";
    let mut cluster = Cluster::start_with::<2>(2, &[("CORONET_MONITOR_SLOW_REQUEST", "1us")]);
    let [first, second] = [0, 1].map(|index| cluster.data_dir(index));
    let mask = |dir| mask_key(dir, "default", KEY);
    wait_until("the nodes have the same secret", || mask(&first) == mask(&second));
    let (name, addresses) = (mask(&first), cluster.addresses());
    // More keys than one request of the search takes.
    let client = cluster.connect_client(0);
    for number in 0..20 {
        client.put(format!("reset:1{number:01000}").as_bytes(), b"").unwrap();
    }
    client.put(KEY.as_bytes(), b"").unwrap();
    for (index, addr) in addresses.iter().enumerate() {
        let client = blocking::Client::connect_with(Client::builder().pinned(), addr).unwrap();
        wait_until("the log has the name", || {
            client.get(KEY.as_bytes()).unwrap();
            cluster.read_log(index).contains(&name)
        });
    }
    cluster.crash_and_restart();
    let find = format!("debug find-key {name}");
    for addr in &addresses {
        assert_eq!(run_line(addr, &find), format!("default {KEY}\n"));
    }
    let (_scratch, stranger) = start_node();
    run_line(&stranger.addr, &format!("put {KEY} guess"));
    expect_failure(&stranger.addr, &find, 3, "no key has this hash");
}

#[test]
fn logs_of_two_clusters_have_different_names_for_one_key() {
    let [first, second] = [(); 2].map(|()| {
        let (_scratch, node) = start_node_with(&[("CORONET_MONITOR_SLOW_REQUEST", "1us")]);
        wait_until("the log has the name", || {
            run_line(&node.addr, "put reset:4711 value");
            node.read_log().contains("…")
        });
        node.read_log().split(['…', '"']).skip_while(|it| *it != "re").nth(1).unwrap().to_owned()
    });
    assert_ne!(first, second);
}
