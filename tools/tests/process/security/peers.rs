//! A node's certificate is bound to its id and to the hosts that it advertises.

use std::process::Command;

use coronet_peer::{Frame, FrameKind, HandshakeError, PeerHandshake};
use coronet_ring::{Epoch, Incarnation, NodeId};
use coronet_server::data_dir::Identity;
use coronet_server::node::access::NodeName;

use super::{ADMIN, Site, wait_for_log};
use crate::support::{Server, find_free_addresses, locate_coronetd};

fn read_node_id(site: &Site, addr: &str) -> NodeId {
    Identity::parse(&std::fs::read(site.path(addr).join("node")).unwrap()).unwrap().node_id
}

/// Claims the id for another cluster, so that the node refuses the link in any case.
pub fn claim_node_id(site: &Site, addr: &str, cert: &str, id: NodeId) -> Option<HandshakeError> {
    let handshake = PeerHandshake::new(0, id, Incarnation(1), Epoch(1));
    let mut frame = Vec::new();
    Frame::write(FrameKind::Handshake, &mut frame, |body| handshake.write(body));
    HandshakeError::from_u8(*site.exchange_bytes(addr, Some(cert), frame).as_bytes().last()?)
}

/// Returns the error of `coronetd check-config` for the site's first node as a member of a cluster.
fn find_config_error(site: &Site, setting: &str) -> String {
    let text = format!(
        "data_dir = '{}'\ncluster.join = '127.0.0.1:1'\ntls.ca = 'ca.crt'\n\
         tls.cert = 'node-db1.crt'\ntls.key = 'node-db1.key'\n{setting}",
        site.addr
    );
    std::fs::write(site.path("node.toml"), text).unwrap();
    let mut command = Command::new(locate_coronetd());
    command.args(["check-config", "node.toml"]).env_clear().current_dir(&site.dir);
    let output = command.output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn nodes_with_host_names_link_only_under_their_own_ids() {
    let site = Site::create();
    let [second, peers @ ..] = find_free_addresses::<3>();
    assert!(Server::start_at(&site.addr, &site.path(&site.addr), &[]).stop().success());
    let id_before_tls = read_node_id(&site, &site.addr);
    site.expect_success("certs create . --node db1 --node db2");
    let fix = format!("--node-id {id_before_tls}");
    assert!(find_config_error(&site, "").contains(&fix));
    site.expect_success(&format!("certs create . --node db1 {fix}"));

    let use_name = |addr: &str| addr.replace("127.0.0.1", "localhost");
    let start = |name: &str, addr: &str, peer: &str| {
        let cert = site.path(&format!("node-{name}.crt"));
        let key = cert.with_extension("key");
        let settings = [
            ("CORONET_TLS_CERT", cert.to_str().unwrap()),
            ("CORONET_TLS_KEY", key.to_str().unwrap()),
            ("CORONET_LISTEN_PEERS", peer),
            ("CORONET_CLUSTER_INITIAL_NODES", &use_name(&peers.join(","))),
            ("CORONET_CLUSTER_ADVERTISE_ADDRESS", &use_name(peer)),
            ("CORONET_CLUSTER_ADVERTISE_CLIENT_ADDRESS", &use_name(addr)),
        ];
        site.start_node(addr, &settings)
    };
    let node = start("db1", &site.addr, &peers[0]);
    let _second = start("db2", &second, &peers[1]);
    site.wait_for_success("both replicas store", &format!("put a 1 --w 2 --strict {ADMIN}"));

    let second_id = read_node_id(&site, &second);
    for (cert, id, error) in [
        ("node-db2.crt", second_id, HandshakeError::ClusterMismatch),
        ("node-db2.crt", id_before_tls, HandshakeError::NotCertified),
        ("node-db1.crt", second_id, HandshakeError::NotCertified),
    ] {
        assert_eq!(claim_node_id(&site, &peers[0], cert, id), Some(error), "{cert} as {id}");
    }
    wait_for_log(&node, "event=impersonation");
    site.expect_failure("keyspace create a --ca ca.crt --cert node-db2.crt", 7, "lacks the right");
    site.expect_success("certs create . --node db1");
    wait_for_log(&node, &fix);
}

#[test]
fn certificate_without_an_advertised_host_is_refused() {
    let site = Site::create();
    site.expect_success("certs create . --node db1");
    for setting in ["cluster.advertise_address", "cluster.advertise_client_address"] {
        let error = find_config_error(&site, &format!("{setting} = 'db2:1'"));
        assert!(error.contains("host of db2:1") && error.contains(setting), "{error}");
    }
}

#[test]
fn derived_id_is_stable_and_depends_on_every_bit() {
    let name = NodeName("db1".to_owned());
    let id = name.derive_id(7);
    assert_eq!(id.to_string(), "0000000720348106afbefe0607545628");
    assert!(name.can_act_as(id));
    assert!((0..u128::BITS).all(|bit| !name.can_act_as(NodeId(id.0 ^ 1 << bit))));
}
