//! The metrics of a node. `tools/deploy` has a dashboard and alert rules that use these names.

use std::collections::BTreeSet;

use coronet_lsm::EngineStats;
use coronet_net::report::{HEALTHY, NodeStatus};

use super::exposition::{Exposition, to_seconds};
use super::{ClusterReport, CoreCondition, CoreReport, Health};
use crate::node::counters::{NodeStats, OpLatencies, TimedOp};

/// Requests per second from which a key is exported.
const MIN_HOT_KEY_RATE: f64 = 10.0;

/// The statistics of the engine that are also exported for each keyspace.
const KEYSPACE_FIELDS: [&str; 10] = [
    "user_bytes",
    "flush_bytes",
    "compaction_write_bytes",
    "compaction_debt_bytes",
    "memtable_bytes",
    "table_bytes",
    "last_level_bytes",
    "gets",
    "table_probes",
    "quarantined_ranges",
];

const CLUSTER_COUNTERS: [(&str, &str); 9] = [
    ("late_responses", "Responses of replicas after the end of their request."),
    ("fast_requests", "Requests that have started on the fast path."),
    ("promoted_requests", "Requests that have left the fast path for a general coordinator."),
    ("repair_sessions", "Comparisons of two replicas of a partition."),
    ("repair_sessions_aborted", "Comparisons that did not finish."),
    ("repair_replicas_skipped", "Comparisons skipped because a replica was unreachable."),
    ("repair_keys_repaired", "Keys that anti-entropy has repaired."),
    ("repair_keys_failed", "Keys that anti-entropy could not repair."),
    ("repair_bytes", "Bytes that anti-entropy has listed, read and sent."),
];

pub(crate) fn render_metrics(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    health: &Health,
    status: &NodeStatus,
    certificate_expiry: Option<u64>,
) -> String {
    let mut out = Exposition::default();
    write_health(&mut out, health, status);
    write_load(&mut out, health);
    out.start_gauge("certificate_expiry_timestamp_seconds", "When the node's certificate expires.");
    if let Some(unix_seconds) = certificate_expiry {
        out.set_value(unix_seconds);
    }
    write_requests(&mut out, cores, cluster);
    write_hot_keys(&mut out, status);
    write_ring(&mut out, health, status);
    write_clocks(&mut out, cluster, status);
    write_replication(&mut out, cluster, status);
    write_regions(&mut out, cluster, status);
    write_cores(&mut out, cores, cluster);
    out.into_text()
}

pub(crate) fn render_refusals(by_command: &[(&str, u64)]) -> String {
    let mut out = Exposition::default();
    out.start_counter("redis_refusals", "Redis commands that need what Coronet lacks.");
    for (command, count) in by_command {
        out.add_sample(&[("command", command)], count);
    }
    out.into_text()
}

fn write_health(out: &mut Exposition, health: &Health, status: &NodeStatus) {
    out.start_gauge("info", "Identity of the node.")
        .add_sample(&[("node", &status.node), ("version", &status.version)], 1);
    out.start_gauge("uptime_seconds", "Time since the start.").set_value(status.uptime_seconds);
    out.start_gauge("ready", "Whether /readyz succeeds.")
        .set_value(u8::from(status.readiness == HEALTHY));
    for (name, condition, help) in [
        ("core_stuck", CoreCondition::Stuck, "Whether the core has made no progress for 5 s."),
        ("core_disk_full", CoreCondition::DiskFull, "Whether the core has no space for writes."),
    ] {
        out.start_gauge(name, help);
        for (core, found) in health.cores.iter().enumerate() {
            out.add_sample(&[("core", &core.to_string())], u8::from(*found == condition));
        }
        for (index, found) in (1..).zip(&health.secondary_cores) {
            out.add_sample(&[("core", &format!("control{index}"))], u8::from(*found == condition));
        }
    }
}

fn write_load(out: &mut Exposition, health: &Health) {
    let load = health.summarize_load();
    out.start_gauge("control_busy_ratio", "CPU load of the busiest control core, over 5 s.")
        .set_value(load.control_percent as f64 / 100.0);
    out.start_gauge(
        "data_busy_ratio",
        "Mean CPU load of the data cores that have their own thread.",
    );
    if let Some(percent) = load.data_percent {
        out.set_value(percent as f64 / 100.0);
    }
    out.start_gauge("control_limited", "Whether the control cores limit the node's throughput.")
        .set_value(u8::from(health.is_limited_by_control()));
}

fn write_requests(out: &mut Exposition, cores: &[CoreReport], cluster: &ClusterReport) {
    out.start_counter("requests", "Answered client requests, by the R or W that they specified.");
    for report in cores {
        let core = report.core.0.to_string();
        for (id, requests) in &report.requests.keyspaces {
            let keyspace = cluster.keyspace_name(*id);
            for (kind, count) in &requests.counts {
                let labels = [
                    ("core", core.as_str()),
                    ("keyspace", &keyspace),
                    ("op", kind.op.name()),
                    ("quorum", &kind.format_quorum()),
                    ("result", kind.result.name()),
                ];
                out.add_sample(&labels, count);
            }
        }
    }
    // Two families, because cores times keyspaces times buckets would be too many series.
    out.start_histogram("request_duration_seconds", "From arrival to reply, errors included.");
    for (id, name) in &cluster.keyspaces {
        let mut sum = OpLatencies::default();
        let parts = cores.iter().filter_map(|core| core.requests.keyspaces.get(id));
        parts.for_each(|part| sum.add(&part.latencies));
        write_latencies(out, ("keyspace", name), &sum);
    }
    out.start_histogram("core_request_duration_seconds", "Latency by the core of the connection.");
    for report in cores {
        write_latencies(out, ("core", &report.core.0.to_string()), &report.stats.latencies);
    }
}

fn write_latencies(out: &mut Exposition, label: (&str, &str), latencies: &OpLatencies) {
    for op in TimedOp::all().filter(|op| latencies.histogram(*op).count() > 0) {
        let labels = [label, ("op", op.name())];
        out.add_latency(&labels, latencies.histogram(op), latencies.sum_micros(op));
    }
}

fn write_hot_keys(out: &mut Exposition, status: &NodeStatus) {
    let reads = status.most_read.iter().map(|hot| ("read", hot));
    let keys = reads.chain(status.most_written.iter().map(|hot| ("write", hot)));
    let keys = keys.map(|(access, hot)| {
        ([("access", access), ("keyspace", &hot.keyspace), ("key", &hot.key)], hot)
    });
    // Without a floor, a load without hot keys would create 20 new series with every scrape.
    let keys = keys.filter(|(_, hot)| hot.per_second >= MIN_HOT_KEY_RATE);
    // A key can be spelled like the masked name of another, and equal labels fail the whole scrape.
    let mut seen = BTreeSet::new();
    let keys = keys.filter(move |(labels, _)| seen.insert(*labels));
    out.start_gauge("hot_key_requests_per_second", "Rate of the most requested keys.");
    keys.clone().for_each(|(labels, hot)| out.add_sample(&labels, hot.per_second));
    out.start_gauge("hot_key_p99_seconds", "Latency of the most requested keys.");
    keys.for_each(|(labels, hot)| out.add_sample(&labels, to_seconds(hot.p99_micros)));
    out.start_gauge("large_value_bytes", "The largest values written in the last hour.");
    let mut seen = BTreeSet::new();
    for value in status.largest_values.iter().filter(|it| seen.insert((&it.keyspace, &it.key))) {
        out.add_sample(&[("keyspace", &value.keyspace), ("key", &value.key)], value.bytes);
    }
}

fn write_ring(out: &mut Exposition, health: &Health, status: &NodeStatus) {
    out.start_gauge("ring_epoch", "Version of the placement table.").set_value(status.ring.epoch);
    out.start_gauge("ring_moving_partitions", "Partitions that the running change moves.")
        .set_value(status.ring.moving_partitions);
    out.start_counter("ring_changes", "Changes of the topology; each step of a transfer is one.")
        .set_value(health.topology_changes);
    let help = "From the last change of the topology until all reachable members used it.";
    out.start_gauge("gossip_convergence_seconds", help).set_value(health.convergence.as_secs_f64());
    out.start_gauge("member_reachable", "Whether this node reaches the member.");
    for member in &status.members {
        let labels = [("member", member.node.as_str()), ("address", &member.address)];
        out.add_sample(&labels, u8::from(member.reachable));
    }
    let me = status.members.iter().find(|member| member.node == status.node);
    out.start_gauge("ring_partitions", "Partitions of which this node is a replica.")
        .set_value(me.map_or(0, |me| me.partitions));
}

fn write_clocks(out: &mut Exposition, cluster: &ClusterReport, status: &NodeStatus) {
    let find_offset = |node| cluster.clocks.find(node).map(|clock| clock.offset_seconds);
    out.start_gauge("cluster_time_confirmed", "Whether a majority has confirmed the node's time.")
        .set_value(u8::from(cluster.clocks.confirmed));
    out.start_gauge("clock_offset_seconds", "This machine's clock minus the cluster time.")
        .set_value(find_offset(&status.node).unwrap_or_default());
    out.start_gauge("member_clock_offset_seconds", "The member's clock minus the cluster time.");
    for member in &status.members {
        if let Some(offset) = find_offset(&member.node) {
            out.add_sample(&[("member", &member.node), ("address", &member.address)], offset);
        }
    }
}

fn write_replication(out: &mut Exposition, cluster: &ClusterReport, status: &NodeStatus) {
    out.start_gauge("hints", "Hints that wait for their target.");
    status.hints.iter().for_each(|hints| out.add_sample(&[("target", &hints.target)], hints.hints));
    out.start_gauge("hint_bytes", "Size of the hints, which cluster.max_hint_bytes limits.");
    status.hints.iter().for_each(|hints| out.add_sample(&[("target", &hints.target)], hints.bytes));
    out.start_gauge("hint_age_seconds", "Time since this node last had no hints for the target.");
    status
        .hints
        .iter()
        .for_each(|hints| out.add_sample(&[("target", &hints.target)], hints.age_seconds));
    out.start_gauge(
        "repair_lag_seconds",
        "Time since replicas were last equal, or since the start.",
    );
    if cluster.has_anti_entropy {
        out.set_value(status.repair.lag_seconds.unwrap_or(status.uptime_seconds));
    }
    out.start_gauge("stable_point_age_seconds", "Age below which no tombstone is collected.");
    out.set_value(match cluster.counter("stable_point") {
        0 => status.uptime_seconds,
        stable_point => cluster.wall_seconds.saturating_sub(stable_point),
    });
    for (name, help) in CLUSTER_COUNTERS {
        out.start_counter(name, help).set_value(cluster.counter(name));
    }
    out.start_gauge("cluster_version", "Version of the formats and messages that the nodes use.")
        .set_value(cluster.counter("version"));
    out.start_gauge("supported_cluster_version", "Newest cluster version of this release.")
        .set_value(cluster.counter("supported_version"));
    for (name, help) in [
        ("voters", "Nodes that vote on changes of the cluster; 0 on a standalone node."),
        ("voters_up", "Voters that are reachable and have their log."),
        ("can_change", "Whether the voters have a leader that commits changes."),
        ("pending_commands", "Whether a command waits for the voters."),
    ] {
        out.start_gauge(name, help).set_value(cluster.counter(name));
    }
    out.start_gauge("coordinators", "Requests that the control cores coordinate.")
        .set_value(cluster.counter("requests_running"));
    out.start_counter("control_requests", "Requests of clients and other nodes, by control core.");
    for (core, counters) in cluster.control_cores.iter().enumerate() {
        let core = core.to_string();
        out.add_sample(&[("core", &core), ("from", "client")], counters.requests_coordinated);
        out.add_sample(&[("core", &core), ("from", "peer")], counters.peer_requests);
    }
}

fn write_regions(out: &mut Exposition, cluster: &ClusterReport, status: &NodeStatus) {
    let help = "Time since this region last had all writes of the other one, or since the start.";
    out.start_gauge("region_lag_seconds", help);
    for (name, lag) in &cluster.region_lags {
        let seconds = lag.map_or(status.uptime_seconds as f64, |lag| lag.as_secs_f64());
        out.add_sample(&[("region", name)], seconds);
    }
}

/// The statistics of one core, or of one keyspace on one core.
struct Row<'a> {
    labels: Vec<(&'a str, &'a str)>,
    fields: Vec<(&'static str, u64)>,
}

fn write_cores(out: &mut Exposition, cores: &[CoreReport], cluster: &ClusterReport) {
    let numbers: Vec<_> = cores.iter().map(|report| report.core.0.to_string()).collect();
    let mut nodes = Vec::new();
    let mut engines = Vec::new();
    let mut keyspaces = Vec::new();
    for (CoreReport { stats, .. }, number) in cores.iter().zip(&numbers) {
        let core = ("core", number.as_str());
        nodes.push(Row { labels: vec![core], fields: stats.node.fields().collect() });
        engines.push(Row { labels: vec![core], fields: stats.engine.fields().collect() });
        for (id, name) in &cluster.keyspaces {
            let Some(stats) = stats.keyspaces.get(&coronet_lsm::KeyspaceId(id.0)) else { continue };
            let labels = vec![core, ("keyspace", name)];
            keyspaces.push(Row { labels, fields: stats.fields().collect() });
        }
    }
    for (at, doc) in NodeStats::DOCS.iter().enumerate() {
        write_field(out, "node", &nodes, at, doc);
    }
    for (at, (name, _)) in EngineStats::default().fields().enumerate() {
        write_field(out, "engine", &engines, at, EngineStats::DOCS[at]);
        if KEYSPACE_FIELDS.contains(&name) {
            write_field(out, "keyspace", &keyspaces, at, EngineStats::DOCS[at]);
        }
    }
}

/// Exports the field at `at`. It is a gauge if its documentation ends with "current", so a new
/// statistic needs no change here.
fn write_field(out: &mut Exposition, group: &str, rows: &[Row<'_>], at: usize, doc: &str) {
    let Some((field, _)) = rows.first().map(|row| row.fields[at]) else { return };
    let name = format!("{group}_{}", field.replace("_micros", "_seconds"));
    let help = match doc.trim() {
        "" => format!("Number of {}.", field.replace('_', " ")),
        doc => doc.replace("microseconds", "seconds"),
    };
    match help.ends_with(" current.") {
        true => out.start_gauge(&name, &help),
        false => out.start_counter(&name, &help),
    };
    for row in rows {
        match field.ends_with("_micros") {
            true => out.add_sample(&row.labels, to_seconds(row.fields[at].1)),
            false => out.add_sample(&row.labels, row.fields[at].1),
        }
    }
}
