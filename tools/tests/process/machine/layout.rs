//! Where the cores run.

use coronet_server::config::{Config, Resources};
use coronet_server::machine::{Machine, format_cpus};

use super::trees::Tree;

const CLUSTER: &str = "cluster.join = '127.0.0.1:1'\n";
const TLS: &str = "tls = { cert = 'a', key = 'b', ca = 'c' }\n";

#[derive(Debug, PartialEq)]
struct Layout {
    data: Vec<usize>,
    control: Vec<usize>,
    advice: Option<String>,
}

fn fit(machine: &Machine, resources: &Resources, settings: &str, stored: Option<u16>) -> Layout {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, settings).unwrap();
    let mut config = Config::load(Some(file.path()), std::iter::empty(), []).unwrap();
    let advice = config.fit_to_machine(machine, resources, stored).unwrap();
    let data = config.data_cores.choose_cpus(&resources.cpus, &config.control_cores);
    Layout { data, control: config.control_cores.own_cpus().to_vec(), advice }
}

/// The CPUs of data cores and of control cores.
fn place(tree: &Tree, settings: &str, stored: Option<u16>) -> [String; 2] {
    let machine = tree.read();
    let layout = fit(&machine, &Resources::with_cpus(machine.cpus.len()), settings, stored);
    [format_cpus(&layout.data), format_cpus(&layout.control)]
}

fn steer_network_to_one_core() -> Tree {
    let tree = Tree::two_sockets();
    tree.add_pci("eth0", 0, 300, [0, 16].repeat(8));
    tree
}

#[test]
fn control_cores_get_whole_physical_cores_near_the_network_card() {
    let tree = Tree::two_sockets();
    assert_eq!(place(&tree, CLUSTER, None), ["0-3,8-19,24-31", "4-7,20-23"]);
    assert_eq!(place(&tree, "", None), ["0-31", ""]);
}

#[test]
fn few_cores_get_physical_cores_of_their_own_near_the_disk() {
    let tree = Tree::two_sockets();
    assert_eq!(place(&tree, CLUSTER, Some(4)), ["8-11", "12-13"]);
    assert_eq!(place(&tree, "", Some(10)), ["0-1,8-15", ""]);
}

#[test]
fn only_a_new_node_gives_up_cpus_for_interrupts_and_the_advice_leads_there() {
    let tree = steer_network_to_one_core();
    let new = ["1-3,8-15,17-19,24-31", "4-7,20-23"];
    assert_eq!(place(&tree, CLUSTER, None), new);
    assert_eq!(place(&tree, CLUSTER, Some(24)), ["0-3,8-19,24-31", "4-7,20-23"]);
    let advice = fit(&tree.read(), &Resources::with_cpus(32), CLUSTER, Some(24)).advice.unwrap();
    let settings = advice.split_once(" set ").unwrap().1.split_once(", which").unwrap().0;
    assert_eq!(
        place(&tree, &format!("{CLUSTER}{}", settings.replace(" and ", "\n")), Some(24)),
        new
    );
}

#[test]
fn small_machine_avoids_its_interrupts_only_with_cpus_to_spare() {
    let tree = Tree::small_cloud();
    assert_eq!(place(&tree, CLUSTER, None), ["0-2", "3"]);
    assert_eq!(place(&tree, TLS, None), ["1-3", ""]);
    assert_eq!(place(&tree, "", Some(1)), ["2", ""]);
}

#[test]
fn isolated_cpus_come_first_in_a_cpu_set_and_last_under_a_quota() {
    let tree = Tree::container();
    let quota = Resources { cpu_quota: 3, ..Resources::with_cpus(16) };
    assert_eq!(fit(&tree.read(), &quota, "", None).data, [4, 6, 8]);
    tree.write("sys/devices/system/cpu/isolated", "8-15");
    let set = Resources { cpus: vec![6, 8, 9], ..Resources::with_cpus(3) };
    assert_eq!(fit(&tree.read(), &set, TLS, None).data, [8, 9]);
}

#[test]
fn given_settings_keep_their_meaning() {
    let tree = steer_network_to_one_core();
    for (setting, expected) in [
        ("cores.data = 3", ["0-2", ""]),
        ("cores.data = 'all'", ["0-31", ""]),
        ("cores.data = '16,0'", ["16,0", ""]),
        ("cores.control = 0", ["1-15,17-31", "0"]),
    ] {
        assert_eq!(place(&tree, &format!("{CLUSTER}{setting}"), None), expected, "{setting}");
    }
}

#[test]
fn every_directory_keeps_its_cores_and_a_restart_its_layout() {
    for tree in [steer_network_to_one_core(), Tree::small_cloud(), Tree::container()] {
        let machine = tree.read();
        let resources = Resources::with_cpus(machine.cpus.len());
        for settings in ["", TLS, CLUSTER] {
            let first = fit(&machine, &resources, settings, None);
            for stored in 1..=machine.cpus.len() {
                let again = fit(&machine, &resources, settings, Some(stored as u16));
                assert_eq!(again.data.len(), stored);
                assert!(again.control.iter().all(|cpu| !again.data.contains(cpu)), "{again:?}");
                assert_eq!(again == first, stored == first.data.len(), "{again:?}");
            }
        }
    }
}
