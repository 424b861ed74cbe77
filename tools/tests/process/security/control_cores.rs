//! Nodes with different numbers of control cores, whose peer links move between cores with TLS.

use coronet_net::Quorum;
use coronet_net::client::blocking::Client;
use coronet_server::rt::executor::available_cpus;

use super::Site;
use crate::cluster::{wait_until, with_strict_quorum};
use crate::support::find_free_addresses;

/// Enough keys to reach every control core.
fn list_keys() -> impl Iterator<Item = Vec<u8>> {
    (0..24).map(|n| format!("shop/{n}").into_bytes())
}

fn write_keys(client: &Client, value: &[u8], w: Quorum) {
    let options = with_strict_quorum().w(w);
    for key in list_keys() {
        wait_until("the write succeeds", || client.put_with(&key, value, &options).is_ok());
    }
}

fn has_requests(site: &Site, http: &str, core: usize, from: &str) -> bool {
    let metrics = site.fetch(http, "admin", "/metrics");
    let name = format!("coronet_control_requests_total{{core=\"{core}\",from=\"{from}\"}} ");
    metrics.lines().filter_map(|line| line.strip_prefix(&name)).any(|count| count != "0")
}

fn is_explained_by_coordinator(client: &Client, key: &[u8]) -> bool {
    let (sender, explanations) = std::sync::mpsc::channel();
    let options =
        with_strict_quorum().r(Quorum::ALL).explain(move |found| drop(sender.send(found)));
    client.get_with(key, &options).is_ok()
        && explanations
            .try_iter()
            .flat_map(|found| found.steps)
            .any(|step| step.event == "response")
}

#[test]
fn all_control_cores_coordinate_serve_peers_and_store_hints() {
    let site = Site::create();
    let cores = available_cpus().len().min(2);
    let clients = find_free_addresses::<2>();
    let peers = find_free_addresses::<2>();
    let http = find_free_addresses::<2>();
    let start_node = |index: usize, control_cores: usize| {
        let settings = [
            ("CORONET_CLUSTER_INITIAL_NODES", &*peers.join(",")),
            ("CORONET_LISTEN_PEERS", &peers[index]),
            ("CORONET_LISTEN_HTTP", &http[index]),
            ("CORONET_CORES_CONTROL", &format!("shared:{control_cores}")),
            // Only hints can bring the missed writes.
            ("CORONET_CLUSTER_REPAIR_RATE", "0"),
        ];
        site.start_node(&clients[index], &settings)
    };
    let connect = |index: usize| {
        Client::connect_with(site.configure_shop().pinned(), clients[index].as_str()).unwrap()
    };
    let first = start_node(0, cores);
    let second = start_node(1, 1);
    let client = connect(0);
    write_keys(&client, b"a", Quorum::ALL);
    write_keys(&connect(1), b"b", Quorum::ALL);
    for core in 0..cores {
        wait_until("the core coordinates", || has_requests(&site, &http[0], core, "client"));
        wait_until("the core serves its peer", || has_requests(&site, &http[0], core, "peer"));
    }

    assert!(second.stop().success());
    write_keys(&client, b"missed", Quorum(1));
    let _second = start_node(1, cores);
    let restarted = connect(1);
    let own_copy = with_strict_quorum().r(Quorum(1));
    for key in list_keys() {
        wait_until("the hint arrives", || {
            restarted
                .get_with(&key, &own_copy)
                .is_ok_and(|found| found.value().unwrap() == Some(b"missed"))
        });
        wait_until("the read is explained", || is_explained_by_coordinator(&restarted, &key));
    }
    assert!(first.stop().success());
}
