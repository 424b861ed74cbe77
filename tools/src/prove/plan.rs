//! How much a run writes, how long it takes, and whether the disks have room for it.

use std::time::Duration;

use coronet_text::{format_bytes, format_count, format_duration};

use super::survey::{Cluster, Node};
use super::{MIXES, ProveArgs, block_on, scratch};
use crate::bench::remote::Greeting;
use crate::bench::workers::greet_hosts;
use crate::common::exit::{CliError, Exit};

pub const VALUE_BYTES: u64 = 1024;
const KEY_BYTES: u64 = 24;
pub const RECORD_BYTES: u64 = KEY_BYTES + VALUE_BYTES;
pub const WARM_UP_SHARE: f64 = 1.0 / 6.0;
const DATA_PER_MEMORY: f64 = 2.0;
/// The sizing rule of `docs/operating/OPERATIONS.md`.
const DISK_PER_DATA: u64 = 2;
/// 1 GiB for the WAL, and 1 GiB for the upper levels, which overwrites fill however small the data is.
const DISK_BYTES_PER_CORE: u64 = 2 << 30;
/// Writes of replicas per second, rounded from the loads on disk in `perf/results/model.md`.
const ASSUMED_WRITES_PER_CORE: u64 = 12_000;
/// A disk that sustains 1 GB/s, at the assumed amplification.
const ASSUMED_WRITES_PER_NODE: u64 = 100_000;
const ASSUMED_WRITE_AMPLIFICATION: u64 = 10;
/// Of a search that ends between 1/4 and 1/2 of the peak.
const ASSUMED_TRIALS: f64 = 11.0;
const MIN_CONNECTIONS_PER_CORE: u64 = 4;
const IN_FLIGHT_PER_CORE: u64 = 128;
const MIN_DEPTH: u64 = 8;
/// The limit of `--connections`.
const MAX_CONNECTIONS: u64 = 100_000;

pub(crate) struct Plan<'a> {
    pub(super) args: &'a ProveArgs,
    pub(super) cluster: Cluster,
    pub(super) generators: Vec<(String, Greeting)>,
    /// On each generator.
    pub(super) processes: u64,
    pub(super) keyspace: String,
    keys: u64,
}

impl<'a> Plan<'a> {
    /// Only reads from nodes and hosts.
    pub fn prepare(addr: &str, args: &'a ProveArgs) -> Result<Plan<'a>, CliError> {
        let cluster = block_on(Cluster::survey(addr))?;
        args.hosts.check_target(&cluster.list_addresses())?;
        let generators = greet_hosts(&args.hosts)?;
        let cpus = generators.iter().map(|(_, it)| it.cpus as u64).min().unwrap_or(1);
        let (cores, hosts) = (cluster.count_data_cores(), generators.len() as u64);
        let max_processes = (MAX_CONNECTIONS / (cores * hosts)).min(256);
        let fitting = cores.div_ceil(2 * hosts).min(cpus / 2).min(max_processes);
        let processes = args.processes.unwrap_or(fitting).max(1);
        if processes > max_processes {
            return Err(CliError::usage(format!(
                "each process connects to all {cores} data cores, which exceeds {MAX_CONNECTIONS} \
                 connections: use fewer --processes or --hosts"
            )));
        }
        let outgrow = |node: &Node| node.machine.memory_bytes as f64 * DATA_PER_MEMORY / node.share;
        let default_bytes = cluster.nodes.iter().map(outgrow).fold(0.0, f64::max) as u64;
        let keys = args.data.unwrap_or(default_bytes).div_ceil(RECORD_BYTES);
        let keyspace = scratch::choose_name(&cluster.keyspaces);
        Ok(Plan { args, cluster, generators, processes, keyspace, keys })
    }

    pub(super) fn stored_bytes(&self, node: &Node) -> u64 {
        ((self.keys * RECORD_BYTES) as f64 * node.share) as u64
    }

    fn needed_bytes(&self, node: &Node) -> u64 {
        self.stored_bytes(node) * DISK_PER_DATA + node.data_cores * DISK_BYTES_PER_CORE
    }

    /// The lowest ratio of a node's data to its `memory`.
    pub(super) fn compare_data_with(&self, memory: fn(&Node) -> u64) -> f64 {
        let ratio = |node| self.stored_bytes(node) as f64 / memory(node).max(1) as f64;
        self.cluster.nodes.iter().map(ratio).fold(f64::INFINITY, f64::min)
    }

    pub fn check_room(&self) -> Result<(), CliError> {
        for node in &self.cluster.nodes {
            let neighbors = self.cluster.find_neighbors(node);
            let on_disk = neighbors.filter(|other| other.machine.disk == node.machine.disk);
            let needed: u64 = on_disk.map(|other| self.needed_bytes(other)).sum();
            let free = node.machine.free_bytes.unwrap_or(0);
            if needed > free {
                let [needed, free] = [needed, free].map(format_bytes);
                let text = format!(
                    "the disk of {} has {free} free, the run needs {needed} there: free some \
                     space, or use a smaller --data",
                    node.address
                );
                return Err(CliError::new(Exit::Data, text));
            }
        }
        Ok(())
    }

    /// Options of `coronet bench`. Each process connects to each data core, so that no request is
    /// forwarded.
    pub(super) fn format_load_options(&self) -> String {
        let Plan { keys, processes, .. } = self;
        let all_processes = processes * self.generators.len() as u64;
        let per_core = MIN_CONNECTIONS_PER_CORE.next_multiple_of(all_processes);
        let connections = per_core * self.cluster.count_data_cores();
        let depth = (IN_FLIGHT_PER_CORE / per_core).max(MIN_DEPTH);
        format!(
            "--keys {keys} --key-size {KEY_BYTES} --value-size {VALUE_BYTES} \
             --processes {processes} --connections {connections} --depth {depth}"
        )
    }

    pub(super) fn describe_data(&self) -> String {
        format!(
            "{} in {}; each node stores {:.1} times its memory, {:.1} times its caches",
            format_bytes(self.keys * RECORD_BYTES),
            format_count(self.keys, "key"),
            self.compare_data_with(|node| node.machine.memory_bytes),
            self.compare_data_with(|node| node.cache_bytes),
        )
    }

    /// Why the result would not hold for a cluster in production.
    pub(super) fn collect_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.compare_data_with(|node| node.machine.memory_bytes) <= 1.0 {
            warnings.push("the data fits into the memory of a node: omit --data".to_owned());
        }
        if self.cluster.nodes.iter().any(|node| self.cluster.find_neighbors(node).count() > 1) {
            warnings.push("nodes share a machine, but the model gives each its own".to_owned());
        }
        warnings
    }

    pub fn format_text(&self) -> String {
        let Cluster { nodes, replicas, keyspaces, .. } = &self.cluster;
        let assume_rate = |node: &Node| {
            (node.data_cores * ASSUMED_WRITES_PER_CORE).min(ASSUMED_WRITES_PER_NODE) as f64
                / node.share
        };
        let rate = nodes.iter().map(assume_rate).fold(f64::INFINITY, f64::min);
        let load_seconds = self.keys as f64 / rate;
        let search_seconds = ASSUMED_TRIALS * self.args.seconds * (1.0 + WARM_UP_SHARE);
        // The trials of both mixes write about as much as one search would at the peak rate.
        let written = (self.keys as f64 + rate * search_seconds) * RECORD_BYTES as f64;
        let share = nodes.iter().map(|node| node.share).fold(0.0, f64::max);
        let to_time = |seconds| format_duration(Duration::from_secs_f64(seconds));
        let trial_seconds = search_seconds * MIXES.len() as f64;
        let hosts: Vec<_> = self.generators.iter().map(|(host, _)| host.as_str()).collect();
        let mut text = format!(
            "cluster     {}, {}, {} of each key\n\
             generators  {}: --processes {}\n\
             keyspace    {}, removed at the end\n\
             data        {}\n\
             space       up to {} per node\n\
             writes      about {} with the trials; with compactions, about {} per node\n\
             time        about {}: {} to load if the cluster takes {rate:.0} writes/s, {} of \
             trials; then a few minutes for the model\n",
            format_count(nodes.len(), "node"),
            format_count(self.cluster.count_data_cores(), "data core"),
            format_count(replicas, "replica"),
            hosts.join(", "),
            self.processes,
            self.keyspace,
            self.describe_data(),
            format_bytes(nodes.iter().map(|node| self.needed_bytes(node)).max().unwrap_or(0)),
            format_bytes(written as u64),
            format_bytes((written * share * ASSUMED_WRITE_AMPLIFICATION as f64) as u64),
            to_time(load_seconds + trial_seconds),
            to_time(load_seconds),
            to_time(trial_seconds),
        );
        let mut warnings = self.collect_warnings();
        let names = keyspaces.iter().map(|keyspace| &keyspace.name);
        warnings.extend(names.filter(|name| name.starts_with(coronet_relay::SCRATCH_PREFIX)).map(
            |name| {
                format!("if a killed run has left {name}, run `coronet keyspace drop {name} --yes`")
            },
        ));
        text.extend(warnings.iter().map(|warning| format!("warning     {warning}\n")));
        text
    }
}
