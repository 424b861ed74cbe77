//! Which certificates clients and nodes accept, and their renewal.

use coronet_net::client::blocking;
use coronet_net::client::tls::{load_config, load_mutual_config};
use coronet_server::config::Config;
use coronet_server::security::certificate::CertificateInfo;
use coronet_server::security::{NodeTls, TlsFiles};

use super::{ADMIN, Site, wait_for_log};
use crate::cluster::wait_until;
use crate::support::find_free_addresses;

fn is_refused(site: &Site, cert: &str) -> bool {
    !site.run_command(&format!("ping --ca ca.crt --cert {cert}")).status.success()
}

/// Whether a node may listen on all interfaces with only the settings `names`.
fn is_valid(names: &[&'static str]) -> bool {
    let exposed = ("listen.clients", "0.0.0.0:4720".to_owned());
    let flags = names.iter().map(|name| (*name, "true".to_owned())).chain([exposed]);
    Config::load(None, [], flags).is_ok()
}

#[test]
fn only_nodes_of_the_cluster_link_and_join() {
    let site = Site::create();
    let [second, third, peers @ ..] = find_free_addresses::<4>();
    let initial = peers.join(",");
    let start = |addr: &str, peer: &str| {
        let initial = ("CORONET_CLUSTER_INITIAL_NODES", initial.as_str());
        site.start_node(addr, &[initial, ("CORONET_LISTEN_PEERS", peer)])
    };
    let node = start(&site.addr, &peers[0]);
    let _second = start(&second, &peers[1]);
    site.wait_for_success("both replicas store", &format!("put a 1 --w 2 --strict {ADMIN}"));
    let third_node = site.start_node(&third, &[("CORONET_CLUSTER_JOIN", &site.addr)]);
    let [fourth, unlisted] = find_free_addresses();
    for (node, addr) in [(third_node, &third), (start(&fourth, &unlisted), &fourth)] {
        wait_until("the node is a member", || {
            String::from_utf8_lossy(&site.run_command(&format!("status {ADMIN}")).stdout)
                .contains(addr)
        });
        assert!(node.stop().success());
    }

    site.expect_success("certs create . --cluster other --node 127.0.0.2");
    site.expect_success("certs create foreign --node 127.0.0.1");
    for (cert, cause) in [
        (None, "no certificates"),
        (Some("foreign/node-127.0.0.1.crt"), "invalid peer certificate"),
        (Some("user-admin.crt"), "not that of a node"),
        (Some("node-127.0.0.2.crt"), "not that of a node"),
    ] {
        let before = node.read_log().matches(cause).count();
        // The test connects repeatedly, because the node rate-limits its log of rejections.
        wait_until(cause, || {
            assert_eq!(site.exchange_bytes(&peers[0], cert, "x"), "");
            node.read_log().matches(cause).count() > before
        });
    }
}

#[test]
fn wildcard_certifies_each_advertised_host_that_it_covers() {
    let site = Site::create();
    site.expect_success("certs create . --node *.db.example");
    site.expect_failure("certs create . --node *.example", 2, "wildcard");
    for (redis_host, is_valid) in [("b.db.example", true), ("b.example", false)] {
        let settings = format!(
            "data_dir = 'data'\ntls.ca = 'ca.crt'\ntls.cert = 'node-_.db.example.crt'\n\
             tls.key = 'node-_.db.example.key'\ncluster.initial_nodes = 'a.db.example:4721'\n\
             cluster.advertise_address = 'a.db.example:4721'\nlisten.resp = '127.0.0.1:6379'\n\
             resp.advertise_address = '{redis_host}:4720'"
        );
        std::fs::write(site.path("node.toml"), settings).unwrap();
        let mut check = std::process::Command::new(crate::support::locate_coronetd());
        let output =
            check.args(["check-config", "node.toml"]).current_dir(&site.dir).output().unwrap();
        let is_named = String::from_utf8_lossy(&output.stderr).contains("resp.advertise_address");
        assert_eq!([output.status.success(), !is_named], [is_valid; 2], "{output:?}");
    }
}

#[test]
fn only_valid_certificates_of_listed_users_log_in() {
    let site = Site::create();
    let _node = site.start_node(&site.addr, &[]);
    assert!(!is_refused(&site, "user-admin.crt"));
    site.expect_success("certs create foreign --client admin");
    site.expect_failure("ping --ca foreign/ca.crt", 5, "invalid peer certificate");
    assert!(is_refused(&site, "foreign/user-admin.crt"));
    site.expect_success("certs create . --client shop --client stranger");
    assert!(is_refused(&site, "user-shop.crt") && is_refused(&site, "user-stranger.crt"));
    site.expect_success("certs create . --client admin --cluster other");
    assert!(is_refused(&site, "user-admin.crt"));
    site.expect_success("certs create . --client admin --days 0");
    wait_until("the certificate expires", || is_refused(&site, "user-admin.crt"));
    site.expect_failure(&format!("ping {ADMIN}"), 7, "certificate has expired");
    site.expect_failure("certs show user-admin.crt", 8, "");
}

#[test]
fn new_certificates_apply_without_closing_connections() {
    let site = Site::create();
    let node = site.start_node(&site.addr, &[]);
    // The client trusts only the old authority, so it could not reconnect.
    std::fs::copy(site.path("ca.crt"), site.path("old-ca.crt")).unwrap();
    let builder = site.configure_shop().tls(load_config(&site.path("old-ca.crt")).unwrap());
    let client = blocking::Client::connect_with(builder, site.addr.as_str()).unwrap();
    client.put(b"shop/a", b"1").unwrap();
    std::fs::remove_file(site.path("ca.crt")).unwrap();
    std::fs::remove_file(site.path("ca.key")).unwrap();
    site.expect_success("certs create . --node 127.0.0.1 --client admin --days 3");
    wait_for_log(&node, "renew it");
    site.expect_success(&format!("get shop/a {ADMIN}"));
    client.get(b"shop/a").unwrap();
}

#[test]
fn incomplete_or_mismatched_settings_are_refused() {
    assert!(is_valid(&["tls.cert", "tls.key", "tls.ca", "auth.users"]));
    assert!(!is_valid(&["tls.cert", "tls.key", "tls.ca"]) && !is_valid(&["auth.users"]));
    assert!(!is_valid(&["tls.cert", "tls.key", "insecure"]));

    let site = Site::create();
    site.expect_success("certs create foreign");
    for (key, ca, cluster, cause) in [
        ("node-127.0.0.1.key", "ca.crt", "other", "cluster.name"),
        ("node-127.0.0.1.key", "foreign/ca.crt", "coronet", "tls.ca"),
        ("user-admin.key", "ca.crt", "coronet", "user-admin.key"),
    ] {
        let cert = site.path("node-127.0.0.1.crt");
        let files = TlsFiles { cert, key: site.path(key), ca: site.path(ca) };
        let error = NodeTls::load(&files, cluster).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn client_follows_its_files_to_another_authority() {
    let site = Site::create();
    let _node = site.start_node(&site.addr, &[]);
    site.expect_success("certs create old --client admin");
    let names = ["ca.crt", "user-admin.crt", "user-admin.key"];
    let [ca, cert, key] = names.map(|name| site.path("old").join(name));
    let builder = super::Client::builder().tls(load_mutual_config(&ca, &cert, &key).unwrap());
    let builder = builder.connect_timeout(super::READ_TIMEOUT);
    let connect = || blocking::Client::connect_with(builder.clone(), site.addr.as_str()).map(drop);
    for (name, cause) in
        names.into_iter().zip(["not trusted here", "does not trust", "does not trust"])
    {
        let error = connect().unwrap_err().to_string();
        assert!(error.contains(cause), "before {name} is renewed: {error}");
        std::fs::copy(site.path(name), site.path("old").join(name)).unwrap();
    }
    connect().unwrap();
    std::fs::write(&ca, "").unwrap();
    connect().unwrap();
}

#[test]
fn authority_that_has_ended_is_reported() {
    let site = Site::create();
    let read = |name| std::fs::read_to_string(site.path(name)).unwrap();
    let info = CertificateInfo::read_all(&site.path("ca.crt")).unwrap().remove(0);
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, info.cluster);
    params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, info.unit);
    params.distinguished_name.push(rcgen::DnType::CommonName, info.name);
    params.not_after = rcgen::date_time_ymd(2000, 1, 1);
    let expired = params.self_signed(&rcgen::KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap();

    std::fs::write(site.path("ca.key"), read("user-admin.key")).unwrap();
    site.expect_failure("certs create . --client admin", 8, "not the key");
    std::fs::write(site.path("ca.crt"), expired.pem()).unwrap();
    site.expect_failure("certs create . --client admin", 8, "has expired");
    wait_for_log(&site.start_node(&site.addr, &[]), "the authority in tls.ca has expired");
}
