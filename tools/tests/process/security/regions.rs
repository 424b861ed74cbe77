//! A relay between two regions that have TLS and users.

use super::{ADMIN, SHOP, Site};
use crate::cluster::wait_until;
use crate::support::{Background, Server, build_command, find_free_addresses};

fn start_region(site: &Site, addr: &str) -> Server {
    let [peers] = find_free_addresses();
    let settings = [
        ("CORONET_LISTEN_PEERS", peers.as_str()),
        ("CORONET_CLUSTER_INITIAL_NODES", &peers),
        ("CORONET_PARTITIONS", "16"),
        ("CORONET_CLUSTER_REPAIR_INTERVAL", "3s"),
    ];
    site.start_node(addr, &settings)
}

#[test]
fn relay_with_rights_fetches_values_and_exports_tombstones() {
    let site = Site::create();
    let east = start_region(&site, &site.addr);
    let west = start_region(&site, &find_free_addresses::<1>()[0]);
    for (home, other) in [(&east.addr, &west.addr), (&west.addr, &east.addr)] {
        let add = format!("region add other {other} --yes --addr {home} {ADMIN}");
        site.wait_for_success("the topology log has a leader", &add);
    }
    site.expect_failure(&format!("region relay {SHOP}"), 7, "lacks the right");
    let mut relay = build_command(&west.addr, &["region", "relay"]);
    let _relay = Background::start(relay.args(ADMIN.split(' ')).current_dir(&site.dir));
    site.expect_success(&format!("put shop/a hello {SHOP}"));
    let get = format!("get shop/a --addr {} {ADMIN}", west.addr);
    wait_until("the value arrives", || site.run_command(&get).stdout.starts_with(b"hello"));

    // The first region has no relay, so only the export can bring it the tombstone.
    site.expect_success(&format!("delete shop/a --addr {} {ADMIN}", west.addr));
    let get = format!("get shop/a {ADMIN}");
    wait_until("the tombstone arrives", || site.run_command(&get).status.code() == Some(3));
}

#[test]
fn relay_waits_for_a_node_and_for_a_renewed_certificate() {
    let site = Site::create();
    site.expect_success("certs create . --client admin --days 0");
    let relay = Background::start(&mut site.build_command(&format!("region relay {ADMIN}")));
    wait_until("the relay waits", || relay.read_log().contains("retrying"));
    // A certificate is valid through the second of its expiry.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let node = start_region(&site, &site.addr);
    super::wait_for_log(&node, "has expired");
    site.expect_success("certs create . --client admin");
    wait_until("the relay connects", || relay.read_log().contains("connected to this region"));
}
