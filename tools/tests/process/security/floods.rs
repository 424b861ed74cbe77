//! Clients without a login cannot displace others, and leave a trace in the audit log.

use std::net::TcpStream;

use coronet_peer::HandshakeError;
use coronet_ring::NodeId;
use coronet_server::security::FairQueue;

use super::peers::claim_node_id;
use super::{ADMIN, Site};
use crate::cluster::wait_until;
use crate::support::find_free_addresses;

#[test]
fn idle_connections_do_not_close_the_peer_port() {
    let site = Site::create();
    let [peers] = find_free_addresses();
    let settings = [
        ("CORONET_LISTEN_PEERS", peers.as_str()),
        ("CORONET_CLUSTER_INITIAL_NODES", &peers),
        ("CORONET_LIMITS_CONNECTIONS", "30"),
    ];
    let _node = site.start_node(&site.addr, &settings);
    let idle: Vec<_> = (0..300).map(|_| TcpStream::connect(&peers).unwrap()).collect();
    let reply = claim_node_id(&site, &peers, "node-127.0.0.1.crt", NodeId(1));
    assert_eq!(reply, Some(HandshakeError::NotCertified));
    drop(idle);
    let ping = format!("ping {ADMIN}");
    site.wait_for_success("evicted handshakes no longer count as connections", &ping);
}

#[test]
fn flooding_source_loses_its_own_items_and_waits_for_its_turn() {
    let mut queue = FairQueue::new(4);
    let sources = ["early", "flood", "flood", "flood", "flood", "late"];
    let evicted = sources.iter().zip(0..).filter_map(|(source, item)| queue.push(source, item));
    assert_eq!(evicted.collect::<Vec<_>>(), [1, 2]);
    assert_eq!(std::iter::from_fn(|| queue.pop()).collect::<Vec<_>>(), [0, 3, 5, 4]);
    assert!(queue.is_empty());
}

#[test]
fn requests_without_a_login_are_audited_in_all_protocols() {
    let site = Site::create();
    let [http, resp] = find_free_addresses();
    let settings = [("CORONET_LISTEN_HTTP", http.as_str()), ("CORONET_LISTEN_RESP", &resp)];
    let node = site.start_node(&site.addr, &settings);
    site.exchange_bytes(&http, None, "GET /livez HTTP/1.1\r\n\r\n");
    assert!(site.exchange_bytes(&http, None, "GET /kv/a HTTP/1.1\r\n\r\n").contains("401"));
    assert!(site.exchange_bytes(&resp, None, "\n".repeat(100)).contains("before AUTH"));
    assert!(site.exchange_bytes(&site.addr, None, [0xff; 40]).contains("16384"));
    let count_lines = || node.read_log().matches("requests without a login").count();
    wait_until("each refused client has a line", || count_lines() >= 3);
    assert_eq!(count_lines(), 3);
}

#[test]
fn client_above_the_connection_limit_is_told_over_tls() {
    let site = Site::create();
    let _node = site.start_node(&site.addr, &[("CORONET_LIMITS_CONNECTIONS", "2")]);
    wait_until("a client is refused with the reason", || {
        let _idle = [(); 2].map(|()| TcpStream::connect(&site.addr).unwrap());
        let output = site.run_command(&format!("ping {ADMIN}"));
        String::from_utf8_lossy(&output.stderr).contains("limits.connections")
    });
}

/// A core would wait for the locks of such a thread for as long as a busy CPU does not run it.
#[test]
fn no_thread_has_a_lower_priority_than_the_cores() {
    let site = Site::create();
    let node = site.start_node(&site.addr, &[]);
    site.expect_success(&format!("ping {ADMIN}"));
    let mut names = String::new();
    let mut priorities = std::collections::BTreeSet::new();
    for thread in std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap() {
        let Ok(stat) = std::fs::read_to_string(thread.unwrap().path().join("stat")) else {
            continue;
        };
        let (name, rest) = stat.rsplit_once(") ").unwrap();
        let fields: Vec<_> = rest.split(' ').collect();
        let [niceness, policy] = [16, 38].map(|field| fields[field].to_owned());
        priorities.insert((niceness, policy));
        names += name;
    }
    assert!(["(prefault", "(tls", "(logins"].iter().all(|name| names.contains(name)), "{names}");
    assert_eq!(priorities.len(), 1, "{priorities:?}");
}
