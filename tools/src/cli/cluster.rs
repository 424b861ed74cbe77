//! `coronet status` and `coronet ring`: the cluster as one of its nodes sees it.

use std::fmt::Write as _;

use anstream::eprintln;
use coronet_net::client::{Client, Topology};
use coronet_net::codec::TopologyNode;
use coronet_net::report::{ClockStatus, VoterStatus};
use coronet_ring::placement::measure_balance;
use coronet_ring::placement::report::{Balance, NodeShare};
use coronet_ring::{NodeId, PartitionMap};
use coronet_text::format_count;
use serde::Serialize;

use super::clocks::{format_clocks, is_time_disputed};
use super::concerns::Concerns;
use super::health::Health;
use super::key::parse_key;
use super::node_reports::fetch_reports;
use super::options::{RingArgs, StatusArgs};
use super::region::RegionStatus;
use super::render::JsonBytes;
use super::replica_status::ReplicaStatus;
use super::ring_plan::RingPlan;
use super::upgrade::Releases;
use super::users_status::OldPasswords;
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};

const MAX_BAR_CHARS: usize = 40;

#[derive(Serialize)]
struct StatusJson {
    epoch: u64,
    replicas: u8,
    replicas_configured: u8,
    partitions: u32,
    health: Health,
    #[serde(flatten)]
    replica_status: ReplicaStatus,
    #[serde(flatten)]
    regions: Option<RegionStatus>,
    cluster_version: Option<u8>,
    clocks: Option<ClockStatus>,
    voters: Option<VoterStatus>,
    concerns: Concerns,
    old_passwords: OldPasswords,
    nodes: Vec<MemberJson>,
}

#[derive(Serialize)]
struct MemberJson {
    #[serde(flatten)]
    node: NodeJson,
    release: Option<String>,
    supported_version: Option<u8>,
}

impl MemberJson {
    fn new(node: &TopologyNode, releases: &Releases) -> Self {
        let known = releases.find(node.id);
        MemberJson {
            node: NodeJson::new(node),
            release: known.map(|known| known.release.clone()),
            supported_version: known.map(|known| known.supported_version),
        }
    }
}

#[derive(Serialize)]
struct NodeJson {
    id: String,
    alive: bool,
    cores: u16,
    address: String,
    rack: String,
}

impl NodeJson {
    fn new(node: &TopologyNode) -> Self {
        NodeJson {
            id: node.id.to_string(),
            alive: node.alive,
            cores: node.cores,
            address: node.address.clone(),
            rack: node.rack.clone(),
        }
    }
}

pub async fn print_status(client: &Client, args: &StatusArgs) -> Result<Exit, CliError> {
    let topology = client.topology().await?;
    let is_unfounded = topology.as_ref().is_some_and(|topology| topology.table.is_none());
    let topology = topology.unwrap_or_else(|| build_standalone_topology(client));
    let configured = fetch_configured_replicas(client, &topology).await;
    let replica_status = match topology.replicas {
        1 => ReplicaStatus::default(),
        _ => ReplicaStatus::fetch(&topology).await,
    };
    let regions = RegionStatus::fetch(client).await;
    let releases = Releases::fetch(client).await;
    let clocks = client.clocks().await.ok();
    let voters = client.voters().await.ok();
    let reports = fetch_reports(client, &topology).await;
    if reports.iter().any(|report| report.is_denied) {
        eprintln!("warning: without the right monitor, only readiness is checked");
    }
    let health = Health::of(&topology, &reports);
    let old_passwords = OldPasswords::of(&reports);
    let mut concerns = Concerns::of(client, &topology, &reports);
    if clocks.as_ref().is_some_and(is_time_disputed) {
        concerns.push("clock", "half of the clocks or more are wrong; check NTP on all nodes");
    }
    let is_sound = concerns.is_empty();
    if args.json {
        let json = StatusJson {
            epoch: topology.epoch().0,
            replicas: topology.replicas,
            replicas_configured: configured,
            partitions: count_partitions(client, &topology),
            health,
            replica_status,
            regions,
            cluster_version: releases.cluster_version(),
            clocks,
            voters,
            concerns,
            old_passwords,
            nodes: topology.nodes.iter().map(|node| MemberJson::new(node, &releases)).collect(),
        };
        print_json(&json)?;
    } else if is_unfounded {
        // Advice on versions and replicas would mislead.
        let text =
            format_status(&topology, &releases, &health, count_partitions(client, &topology));
        print((text + &concerns.format_text()).as_bytes())?;
    } else {
        let mut text =
            format_status(&topology, &releases, &health, count_partitions(client, &topology));
        if topology.replicas > 1 && topology.table.is_some() {
            text.push_str(&replica_status.format_text());
        }
        text.extend(voters.as_ref().map(VoterStatus::format_voters));
        text.extend(clocks.map(|clocks| format_clocks(&clocks, &topology)));
        text.push_str(&releases.format_text(&topology));
        text.push_str(&old_passwords.format_text(topology.nodes.len()));
        text.extend(regions.as_ref().map(RegionStatus::format_text));
        text.push_str(&format_replica_shortfall(&topology, configured));
        // Without the right to list them, the warning is left out.
        let keyspaces = client.keyspaces().await.unwrap_or_default();
        for keyspace in keyspaces {
            let setting = keyspace.settings.iter().find(|(name, _)| name == "n");
            let n = setting.and_then(|(_, n)| n.parse().ok()).filter(|n| *n > configured);
            text.extend(n.and_then(|n| format_keyspace_shortfall(&topology, &keyspace.name, n)));
        }
        text.extend(topology.nodes.iter().filter_map(|node| format_rack_mismatch(&topology, node)));
        print((text + &concerns.format_text()).as_bytes())?;
    }
    Ok(if is_sound { Exit::Ok } else { Exit::Unavailable })
}

/// `cluster.replicas` of the node; the effective number if its statistics lack it.
async fn fetch_configured_replicas(client: &Client, topology: &Topology) -> u8 {
    let stats = client.stats().await.ok();
    let configured = stats.and_then(|stats| stats.get("cluster.replicas_configured"));
    configured.and_then(|count| u8::try_from(count).ok()).unwrap_or(topology.replicas)
}

/// A warning if keys have fewer replicas than configured, else nothing.
fn format_replica_shortfall(topology: &Topology, configured: u8) -> String {
    let replicas = topology.replicas;
    if configured <= replicas {
        return String::new();
    }
    format!(
        "replicas: {configured} are configured, but the cluster has only {}: keys have \
         {} and requests for more are refused; add nodes\n",
        format_count(replicas, "node"),
        format_count(replicas, "replica")
    )
}

fn format_keyspace_shortfall(topology: &Topology, name: &str, n: u8) -> Option<String> {
    let nodes = topology.table.as_ref()?.nodes().len();
    (nodes < n.into()).then(|| {
        format!(
            "replicas: keyspace {name} has N = {n}, but only {nodes} nodes have data; add nodes\n"
        )
    })
}

/// A warning and no concern, because `commit --rack` overrules the setting on purpose.
fn format_rack_mismatch(topology: &Topology, node: &TopologyNode) -> Option<String> {
    let placed = &topology.table.as_ref()?.node(node.id)?.rack;
    let TopologyNode { address, rack, .. } = node;
    (placed != rack).then(|| {
        format!(
            "racks: {address} runs in {rack}, but its data is placed for {placed}; correct \
             cluster.rack, or run `coronet cluster commit --rack {address}={rack}`\n"
        )
    })
}

/// A standalone node as a cluster of one.
fn build_standalone_topology(client: &Client) -> Topology {
    let layout = client.layout();
    let node = TopologyNode {
        id: layout.node_id(),
        alive: true,
        cores: layout.cores(),
        address: "-".to_owned(),
        rack: "-".to_owned(),
    };
    Topology { replicas: 1, nodes: vec![node], table: None, missing: Vec::new() }
}

fn count_partitions(client: &Client, topology: &Topology) -> u32 {
    let table = topology.table.as_ref();
    table.map_or_else(|| client.layout().partitions(), |table| table.subpartition_count())
}

fn format_status(
    topology: &Topology,
    releases: &Releases,
    health: &Health,
    partitions: u32,
) -> String {
    let alive = topology.nodes.iter().filter(|node| node.alive).count();
    let nodes = topology.nodes.len() + topology.missing.len();
    let placement = match &topology.table {
        Some(table) => format!("placement of {}", table.epoch()),
        None if !topology.missing.is_empty() => {
            let missing = topology.missing.join(", ");
            format!("no placement yet: start the initial nodes {missing}")
        }
        None if topology.nodes.iter().all(|node| node.address == "-") => "standalone".to_owned(),
        None => "no placement yet: the cluster is not founded".to_owned(),
    };
    let mut text = format!(
        "{alive} of {nodes} nodes alive, {} of each key, {partitions} partitions, \
         {placement}\n",
        format_count(topology.replicas, "replica")
    );
    let width = |column: fn(&TopologyNode) -> &str, min: usize| {
        topology.nodes.iter().map(|node| column(node).chars().count()).max().unwrap_or(0).max(min)
    };
    let address = width(|node| &node.address, 7);
    let rack = width(|node| &node.rack, 4);
    // Writing to a String cannot fail.
    let _ = writeln!(
        text,
        "state  {:<address$}  {:<rack$}  cores  {:<32}  release",
        "address", "rack", "node"
    );
    for node in sort_by_address(&topology.nodes, |node| node.address.clone()) {
        let state = if node.alive { "alive" } else { "DOWN" };
        let release = releases.find(node.id).map_or("-", |known| &known.release);
        let _ = writeln!(
            text,
            "{state:<5}  {:<address$}  {:<rack$}  {:>5}  {}  {release}",
            node.address, node.rack, node.cores, node.id
        );
    }
    if topology.table.is_some() {
        text.push_str(&health.format_text());
    }
    text
}

#[derive(Serialize)]
struct RingJson {
    epoch: u64,
    replicas: u8,
    replicas_configured: u8,
    partitions: u32,
    max_quota_gap: usize,
    under_replicated: usize,
    racks_shared: usize,
    racks_violated: usize,
    nodes: Vec<ShareJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<KeyJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<RingPlan>,
}

#[derive(Serialize)]
struct ShareJson {
    id: String,
    address: String,
    rack: String,
    weight: u32,
    partitions: usize,
    quota: usize,
    first: usize,
}

fn describe_share(topology: &Topology, share: &NodeShare) -> ShareJson {
    ShareJson {
        id: share.id.to_string(),
        address: find_address(topology, share.id).to_owned(),
        rack: share.rack.clone(),
        weight: share.weight,
        partitions: share.partitions,
        quota: share.quota,
        first: share.first,
    }
}

#[derive(Serialize)]
struct KeyJson {
    key: JsonBytes,
    partition: u16,
    replicas: Vec<ReplicaJson>,
}

#[derive(Serialize)]
struct ReplicaJson {
    #[serde(flatten)]
    node: NodeJson,
    core: u16,
}

pub async fn print_ring(client: &Client, args: &RingArgs) -> Result<Exit, CliError> {
    let Some(topology) = client.topology().await? else {
        return Err(CliError::new(
            Exit::Failed,
            "this node is standalone and stores all partitions: name a cluster node with --addr",
        ));
    };
    let Some(table) = &topology.table else {
        return Err(CliError::new(
            Exit::Unavailable,
            "the cluster is not bootstrapped yet: `coronet status` says what to do",
        ));
    };
    let configured = fetch_configured_replicas(client, &topology).await;
    let n = configured.max(topology.replicas);
    let balance = measure_balance(&table.limited_to(n));
    let plan = RingPlan::from_args(&topology, table, n, args)?;
    let key = args.key.as_ref().map(|key| parse_key(key, args.escaped)).transpose()?;
    let key = key.map(|key| locate_key(&topology, &key));
    if args.json {
        let json = RingJson {
            epoch: table.epoch().0,
            replicas: topology.replicas,
            replicas_configured: configured,
            partitions: table.subpartition_count(),
            max_quota_gap: balance.max_quota_gap,
            under_replicated: balance.under_replicated,
            racks_shared: balance.racks_shared,
            racks_violated: balance.racks_violated,
            nodes: balance.nodes.iter().map(|share| describe_share(&topology, share)).collect(),
            key,
            plan,
        };
        print_json(&json)?;
    } else {
        let health = Health::of(&topology, &fetch_reports(client, &topology).await);
        let mut text = format_ring(&topology, table.subpartition_count(), &balance, &health);
        text.push_str(&format_replica_shortfall(&topology, configured));
        if let Some(key) = &key {
            text.push_str(&format_key(key));
        }
        if let Some(plan) = &plan {
            text.push_str(&plan.format_text("would move"));
        }
        print(text.as_bytes())?;
    }
    Ok(if balance.racks_violated > 0 { Exit::Data } else { Exit::Ok })
}

/// Node ids are random, so their order would mean nothing to the reader.
fn sort_by_address<T>(items: &[T], address: impl Fn(&T) -> String) -> Vec<&T> {
    let mut sorted: Vec<&T> = items.iter().collect();
    sorted.sort_by_cached_key(|item| address(item));
    sorted
}

fn find_address(topology: &Topology, id: NodeId) -> &str {
    topology.node(id).map_or("-", |node| node.address.as_str())
}

fn locate_key(topology: &Topology, key: &[u8]) -> KeyJson {
    let partition = topology.partition_of(key).unwrap_or_default();
    let partitions = topology.table.as_ref().map_or(1, |table| table.partitions());
    let replicas = topology.replicas_of(key);
    let nodes = replicas.iter().filter_map(|id| topology.node(*id));
    let replicas = nodes.map(|node| {
        let map = PartitionMap::new(partitions, node.cores.max(1));
        let core = map.map_or(0, |map| map.core_of(partition).0);
        ReplicaJson { node: NodeJson::new(node), core }
    });
    KeyJson { key: JsonBytes::of(key), partition: partition.0, replicas: replicas.collect() }
}

fn format_ring(topology: &Topology, partitions: u32, balance: &Balance, health: &Health) -> String {
    let mut text = format!(
        "{partitions} partitions on {}, {} of each key, {}\n",
        format_count(balance.nodes.len(), "node"),
        format_count(topology.replicas, "replica"),
        topology.epoch()
    );
    let max = balance.nodes.iter().map(|share| share.partitions).max().unwrap_or(0).max(1);
    let address_len = |share: &NodeShare| find_address(topology, share.id).len();
    let width = balance.nodes.iter().map(address_len).max().unwrap_or(0).max(7);
    let rack = balance.nodes.iter().map(|share| share.rack.len()).max().unwrap_or(0).max(4);
    // Writing to a String cannot fail.
    let _ = writeln!(text, "{:<width$}  {:<rack$}  partitions  first", "address", "rack");
    for share in
        sort_by_address(&balance.nodes, |share| find_address(topology, share.id).to_owned())
    {
        let bar = "#".repeat((share.partitions * MAX_BAR_CHARS).div_ceil(max));
        let is_down = topology.node(share.id).is_some_and(|node| !node.alive);
        let _ = writeln!(
            text,
            "{:<width$}  {:<rack$}  {:>10}  {:>5}  {bar}{}",
            find_address(topology, share.id),
            share.rack,
            share.partitions,
            share.first,
            if is_down { "  DOWN" } else { "" }
        );
    }
    let _ = writeln!(
        text,
        "balance: every node is within {} partition(s) of its quota",
        balance.max_quota_gap
    );
    let _ = match (balance.racks_violated, balance.racks_shared) {
        (0, 0) => writeln!(text, "racks: all replicas of each partition are on different racks"),
        (0, shared) => writeln!(
            text,
            "racks: {shared} partitions have several replicas on one rack, because there \
             are too few racks; add racks"
        ),
        (violated, _) => writeln!(
            text,
            "racks: VIOLATED, {violated} partitions have several replicas on one rack \
             although there are enough racks; see `coronet cluster plan`"
        ),
    };
    text.push_str(&health.format_text());
    if balance.under_replicated > 0 {
        let short = balance.under_replicated;
        let _ = writeln!(
            text,
            "replicas: {short} partitions have too few, because there are too few nodes; add nodes"
        );
    }
    text
}

fn format_key(key: &KeyJson) -> String {
    let mut text = format!("key {}: partition {}\n", key.key.value, key.partition);
    for (at, replica) in key.replicas.iter().enumerate() {
        let ReplicaJson { node, core } = replica;
        let state = if node.alive { "" } else { "  DOWN" };
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "  replica {}: {} core {core}, {}{state}",
            at + 1,
            node.address,
            node.rack
        );
    }
    text
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use coronet_ring::placement::create_table;
    use coronet_ring::{Epoch, PlacedNode};

    pub fn build_topology() -> Topology {
        let node = |id: u128| TopologyNode {
            id: NodeId(id),
            alive: id != 2,
            cores: 2,
            address: format!("10.0.0.{id}:4720"),
            rack: format!("rack-{id}"),
        };
        let nodes: Vec<_> = (1..=3).map(node).collect();
        let placed =
            nodes.iter().map(|node| PlacedNode { id: node.id, rack: node.rack.clone(), weight: 1 });
        let table = create_table(Epoch(7), 64, 2, placed.collect()).unwrap();
        Topology { replicas: 2, nodes, table: Some(table), missing: Vec::new() }
    }

    #[test]
    fn status_marks_the_node_that_is_down() {
        let text = format_status(&build_topology(), &Releases::default(), &Health::default(), 64);
        assert!(text.starts_with("2 of 3 nodes alive, 2 replicas of each key, 64 partitions"));
        assert!(text.contains("placement of epoch 7"), "{text}");
        let down: Vec<_> = text.lines().filter(|line| line.starts_with("DOWN")).collect();
        assert_eq!(down.len(), 1);
        assert!(down[0].contains("10.0.0.2:4720"));
        assert!(down[0].contains("rack-2"));
        assert!(text.lines().last().is_some_and(|line| line.starts_with("partitions: ")), "{text}");
    }

    #[test]
    fn fewer_replicas_than_configured_are_reported() {
        assert_eq!(format_replica_shortfall(&build_topology(), 2), "");
        assert!(
            format_replica_shortfall(&build_topology(), 3)
                .starts_with("replicas: 3 are configured")
        );
    }

    #[test]
    fn other_rack_than_placed_and_n_above_the_nodes_are_reported() {
        let topology = build_topology();
        assert_eq!(format_rack_mismatch(&topology, &topology.nodes[0]), None);
        let moved = TopologyNode { rack: "b".to_owned(), ..topology.nodes[0].clone() };
        assert!(format_rack_mismatch(&topology, &moved).unwrap().contains("10.0.0.1:4720=b"));
        assert_eq!(format_keyspace_shortfall(&topology, "carts", 3), None);
        assert!(format_keyspace_shortfall(&topology, "carts", 4).is_some());
    }

    #[test]
    fn ring_shows_a_bar_per_node_and_the_replicas_of_a_key() {
        let topology = build_topology();
        let balance = measure_balance(topology.table.as_ref().unwrap());
        let text = format_ring(&topology, 64, &balance, &Health::default());
        let bars: Vec<_> = text.lines().filter(|line| line.contains("###")).collect();
        assert_eq!(bars.len(), 3, "{text}");
        assert!(text.contains("all replicas of each partition are on different racks"));
        let key = locate_key(&topology, b"some key");
        assert_eq!(key.replicas.len(), 2);
        let ids = topology.replicas_of(b"some key");
        assert_eq!(key.replicas[0].node.id, ids[0].to_string());
        assert_eq!(format_key(&key).lines().count(), 3);
    }
}
