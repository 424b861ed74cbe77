//! Two regions with their relays: cut apart, healed, and separated for good.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_net::client::RequestOptions;
use coronet_net::client::blocking::Client;

use crate::cluster::{Cluster, wait_until};
use crate::support::{Background, build_command};
use crate::{expect_failure, expect_warning, run_line, wait_for_stdout, wait_for_success};

/// Cycles of garbage collection take 1 s.
const SETTINGS: &[(&str, &str)] =
    &[("CORONET_CLUSTER_REPAIR_INTERVAL", "3s"), ("CORONET_PARTITIONS", "16")];
/// A cluster without partners collects a tombstone within 10 cycles.
const COLLECTION_CYCLES: u64 = 10;

/// Proxies between the regions. Holds their connections, or `None` during a cut.
#[derive(Clone)]
struct WideAreaNetwork(Arc<Mutex<Option<Vec<TcpStream>>>>);

impl WideAreaNetwork {
    /// Returns the addresses at which the other region reaches the cluster.
    fn expose_cluster(&self, cluster: &Cluster) -> String {
        let proxies = cluster.addresses().into_iter().map(|target| self.start_proxy(target));
        proxies.collect::<Vec<_>>().join(",")
    }

    fn start_proxy(&self, target: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let network = self.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Some(connections) = &mut *network.0.lock().unwrap()
                    && let Ok(node) = TcpStream::connect(&target)
                {
                    start_copying(&client, &node);
                    start_copying(&node, &client);
                    connections.push(client);
                }
            }
        });
        address
    }

    fn cut_connections(&self) {
        for connection in self.0.lock().unwrap().take().unwrap() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn accept_connections(&self) {
        *self.0.lock().unwrap() = Some(Vec::new());
    }
}

fn start_copying(from: &TcpStream, to: &TcpStream) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    std::thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}

struct Region {
    relay: Background,
    cluster: Cluster,
    /// Address and client of the last node.
    addr: String,
    client: Client,
}

impl Region {
    fn start<const N: usize>() -> Region {
        let cluster = Cluster::start_with::<N>(N as u8, SETTINGS);
        Region {
            relay: start_relay(&cluster),
            addr: cluster.addresses().remove(N - 1),
            client: cluster.connect_client(N - 1),
            cluster,
        }
    }

    fn wait_for_values(&self, key: &str, expected: &[&str]) {
        wait_until(&format!("{key} has the values {expected:?}"), || {
            let Ok(found) = self.client.get(key.as_bytes()) else { return false };
            let mut values: Vec<_> =
                found.siblings.iter().map(|sibling| &sibling.value[..]).collect();
            values.sort_unstable();
            values.into_iter().eq(expected.iter().map(|value| value.as_bytes()))
        });
    }

    fn read_counter(&self, name: &str) -> u64 {
        self.client.stats().unwrap().get(name).unwrap()
    }

    /// `None` until the relay has caught up once.
    fn read_lag_seconds(&self) -> Option<f64> {
        let output = run_line(&self.addr, "region status --json");
        let status: serde_json::Value = serde_json::from_str(&output).unwrap();
        status["regions"][0]["lag_seconds"].as_f64()
    }

    fn count_collected_keys(&self) -> u64 {
        self.read_counter("node.keys_collected")
    }
}

fn start_relay(cluster: &Cluster) -> Background {
    Background::start(&mut build_command(&cluster.addresses().join(","), &["region", "relay"]))
}

#[tokio::main(flavor = "current_thread")]
async fn fetch_metrics(addr: &str) -> String {
    coronet_net::client::Client::connect(addr).await.unwrap().metrics().await.unwrap()
}

fn pair_regions(east: &Region, west: &Region) -> WideAreaNetwork {
    let network = WideAreaNetwork(Arc::default());
    network.accept_connections();
    for (home, name, other) in [(east, "west", west), (west, "east", east)] {
        let addresses = network.expose_cluster(&other.cluster);
        let mut add = build_command(&home.addr, &["region", "add", name, &addresses, "--yes"]);
        expect_failure(&home.addr, &format!("region add {name} {addresses}"), 2, "add --yes");
        let mut messages = String::new();
        wait_until("the topology log has a leader", || {
            let output = add.output().unwrap();
            messages.push_str(&String::from_utf8_lossy(&output.stderr));
            output.status.success()
        });
        assert!(messages.contains("warning: deleted keys return"), "{messages}");
    }
    network
}

#[test]
fn new_keyspace_reaches_the_other_region_unless_that_has_dropped_it() {
    let [east, west] = [(); 2].map(|()| Region::start::<1>());
    for line in ["keyspace create local", "keyspace drop local --yes"] {
        run_line(&west.addr, line);
    }
    pair_regions(&east, &west);
    for line in ["local", "prove-2030-01-31-0123abcd", "carts --lww --ttl 1h"] {
        run_line(&east.addr, &format!("keyspace create {line}"));
    }
    run_line(&east.addr, "put order paid --keyspace carts");
    wait_for_stdout("the key arrives", &west.addr, "get order --keyspace carts", "paid");
    wait_until("the relay declines", || {
        west.relay.read_log().matches("not replicated").count() == 2
    });
    wait_for_stdout("the lag is known", &west.addr, "region status", "have arrived");
    let listed = run_line(&west.addr, "keyspace ls");
    assert!(listed.lines().count() == 2 && listed.contains("conflicts=lww  ttl=1h"), "{listed}");
    expect_warning(&west.addr, "region status", "keyspace local of region east is not in this");
    run_line(&east.addr, "keyspace set carts --ttl 2h");
    expect_warning(&west.addr, "region status", "ttl=1h here and ttl=2h in region east");
}

#[test]
fn region_that_cannot_create_a_keyspace_has_not_caught_up() {
    let east = Region::start::<1>();
    let mut west = Cluster::start_with::<2>(2, SETTINGS);
    let addr = &west.addresses().remove(0);
    run_line(&east.addr, "keyspace create carts");
    run_line(&east.addr, "put control 1");
    wait_for_success("west adds east", addr, &format!("region add east {} --yes", east.addr));
    wait_for_success("east adds west", &east.addr, &format!("region add west {addr} --yes"));
    // A new keyspace needs a majority.
    west.kill_node(1);
    let relay = start_relay(&west);
    wait_until("the relay fails", || relay.read_log().contains("cannot create a keyspace"));
    wait_for_stdout("the relay reports", addr, "region status --json", r#""relay_active":true"#);
    assert!(run_line(addr, "region status").contains("not caught up"));
    west.restart_node(1);
    wait_for_stdout("the relay catches up", addr, "region status", "have arrived");
    assert!(run_line(addr, "keyspace ls").contains("carts"));
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn regions_that_were_cut_apart_converge_and_only_then_collect() {
    let east = Region::start::<2>();
    let west = Region::start::<1>();
    run_line(&east.addr, "put deleted old");
    let network = pair_regions(&east, &west);
    west.wait_for_values("deleted", &["old"]);
    wait_until("the lag is known", || west.read_lag_seconds().is_some());

    network.cut_connections();
    run_line(&east.addr, "delete deleted");
    run_line(&east.addr, "put conflict east");
    run_line(&west.addr, "put conflict west");
    let end = east.read_counter("cluster.collection_cycle") + COLLECTION_CYCLES;
    wait_until("cycles continue", || east.read_counter("cluster.collection_cycle") > end);
    assert_eq!(east.count_collected_keys(), 0);
    west.wait_for_values("deleted", &["old"]);
    wait_until("the lag grows", || west.read_lag_seconds() > Some(8.0));
    expect_warning(&west.addr, "region status", "cannot compare the time of region east");

    network.accept_connections();
    for region in [&east, &west] {
        region.wait_for_values("conflict", &["east", "west"]);
        wait_until("the tombstone is collected", || region.count_collected_keys() > 0);
        region.wait_for_values("deleted", &[]);
    }
    wait_until("the lag falls", || west.read_lag_seconds().is_some_and(|lag| lag < 8.0));
    wait_until("status has the lag", || {
        run_line(&west.addr, "status").contains("ago have arrived")
    });
    let metrics = fetch_metrics(&east.addr);
    assert!(metrics.contains("coronet_region_lag_seconds{region=\"west\"}"), "{metrics}");
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn standby_and_second_gateway_take_over_and_removal_is_final() {
    let mut east = Region::start::<3>();
    let mut west = Region::start::<1>();
    pair_regions(&east, &west);
    run_line(&east.addr, "put first 1");
    west.wait_for_values("first", &["1"]);

    let standby = start_relay(&west.cluster);
    wait_until("one relay stands by", || {
        (standby.read_log() + &west.relay.read_log()).contains("standing by")
    });
    west.relay = standby;
    east.cluster.kill_node(0);
    let expiring = RequestOptions::new().ttl(Duration::from_secs(3600));
    east.client.put_with(b"second", b"2", &expiring).unwrap();
    west.wait_for_values("second", &["2"]);

    run_line(&west.addr, "delete first");
    east.wait_for_values("first", &[]);
    run_line(&west.addr, "region remove east --yes");
    wait_until("collection continues without the region", || west.count_collected_keys() > 0);
    expect_failure(&west.addr, &format!("region add east {}", east.addr), 2, "was removed");
}
