//! The metrics of a node. `tools/deploy` has a dashboard and alert rules that use these names.

use coronet_lsm::{self as lsm, EngineStats};
use coronet_net::report::{HEALTHY, NodeStatus};

use super::exposition::{Exposition, seconds};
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

const CLUSTER_COUNTERS: [(&str, &str); 7] = [
    ("late_responses", "Responses of replicas after the end of their request."),
    ("repair_sessions", "Comparisons of two replicas of a partition."),
    ("repair_sessions_aborted", "Comparisons that did not finish."),
    ("repair_replicas_skipped", "Comparisons skipped because a replica was unreachable."),
    ("repair_keys_repaired", "Keys that anti-entropy has repaired."),
    ("repair_keys_failed", "Keys that anti-entropy could not repair."),
    ("repair_bytes", "Bytes that anti-entropy has listed, read and sent."),
];

pub(super) fn render(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    health: &Health,
    status: &NodeStatus,
    certificate_expiry: Option<u64>,
) -> String {
    let mut out = Exposition::default();
    write_health(&mut out, health, status);
    out.gauge("certificate_expiry_timestamp_seconds", "When the node's certificate expires.");
    if let Some(unix_seconds) = certificate_expiry {
        out.set(unix_seconds);
    }
    write_requests(&mut out, cores, cluster);
    write_hot_keys(&mut out, status);
    write_ring(&mut out, health, status);
    write_replication(&mut out, cluster, status);
    write_cores(&mut out, cores, cluster);
    out.finish()
}

fn write_health(out: &mut Exposition, health: &Health, status: &NodeStatus) {
    out.gauge("info", "Identity of the node.")
        .add(&[("node", &status.node), ("version", &status.version)], 1);
    out.gauge("uptime_seconds", "Time since the start.").set(status.uptime_seconds);
    out.gauge("ready", "Whether /readyz succeeds.").set(u8::from(status.readiness == HEALTHY));
    for (name, condition, help) in [
        ("core_stuck", CoreCondition::Stuck, "Whether the core has made no progress for 5 s."),
        ("core_disk_full", CoreCondition::DiskFull, "Whether the core has no space for writes."),
    ] {
        out.gauge(name, help);
        for (core, found) in health.cores.iter().enumerate() {
            out.add(&[("core", &core.to_string())], u8::from(*found == condition));
        }
    }
}

fn write_requests(out: &mut Exposition, cores: &[CoreReport], cluster: &ClusterReport) {
    out.counter("requests", "Answered client requests, by the R or W that they asked for.");
    for report in cores {
        let core = report.core.0.to_string();
        for (id, requests) in &report.requests.keyspaces {
            let keyspace = cluster.keyspace_name(*id);
            for (kind, count) in &requests.counts {
                let labels = [
                    ("core", core.as_str()),
                    ("keyspace", &keyspace),
                    ("op", kind.op.name()),
                    ("quorum", &kind.quorum_name()),
                    ("result", kind.result.name()),
                ];
                out.add(&labels, count);
            }
        }
    }
    // Two families, because cores times keyspaces times buckets would be too many series.
    out.histogram("request_duration_seconds", "From arrival to reply, errors included.");
    for (id, name) in &cluster.keyspaces {
        let mut sum = OpLatencies::default();
        let parts = cores.iter().filter_map(|core| core.requests.keyspaces.get(id));
        parts.for_each(|part| sum.add(&part.latencies));
        write_latencies(out, ("keyspace", name), &sum);
    }
    out.histogram("core_request_duration_seconds", "Latency by the core of the connection.");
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
    out.gauge("hot_key_requests_per_second", "Rate of the most requested keys.");
    keys.clone().for_each(|(labels, hot)| out.add(&labels, hot.per_second));
    out.gauge("hot_key_p99_seconds", "Latency of the most requested keys.");
    keys.for_each(|(labels, hot)| out.add(&labels, seconds(hot.p99_micros)));
    out.gauge("large_value_bytes", "The largest values written in the last hour.");
    for value in &status.largest_values {
        out.add(&[("keyspace", &value.keyspace), ("key", &value.key)], value.bytes);
    }
}

fn write_ring(out: &mut Exposition, health: &Health, status: &NodeStatus) {
    out.gauge("ring_epoch", "Version of the placement table.").set(status.ring.epoch);
    out.gauge("ring_moving_partitions", "Partitions that the running change moves.")
        .set(status.ring.moving_partitions);
    out.counter("ring_changes", "Changes of the topology; each step of a transfer is one.")
        .set(health.topology_changes);
    let help = "From the last change of the topology until all reachable members used it.";
    out.gauge("gossip_convergence_seconds", help).set(health.convergence.as_secs_f64());
    out.gauge("member_reachable", "Whether this node reaches the member.");
    for member in &status.members {
        let labels = [("member", member.node.as_str()), ("address", &member.address)];
        out.add(&labels, u8::from(member.reachable));
    }
    let me = status.members.iter().find(|member| member.node == status.node);
    out.gauge("ring_partitions", "Partitions of which this node is a replica.")
        .set(me.map_or(0, |me| me.partitions));
}

fn write_replication(out: &mut Exposition, cluster: &ClusterReport, status: &NodeStatus) {
    out.gauge("hints", "Hints that wait for their target.");
    status.hints.iter().for_each(|hints| out.add(&[("target", &hints.target)], hints.hints));
    out.gauge("hint_bytes", "Size of the hints, which cluster.max_hint_bytes limits.");
    status.hints.iter().for_each(|hints| out.add(&[("target", &hints.target)], hints.bytes));
    out.gauge("hint_age_seconds", "Time since this node last had no hints for the target.");
    status.hints.iter().for_each(|hints| out.add(&[("target", &hints.target)], hints.age_seconds));
    out.gauge("repair_lag_seconds", "Time since replicas were last equal, or since the start.");
    if cluster.has_anti_entropy {
        out.set(status.repair.lag_seconds.unwrap_or(status.uptime_seconds));
    }
    out.gauge("stable_point_age_seconds", "Age below which no tombstone is collected.");
    out.set(match cluster.counter("stable_point") {
        0 => status.uptime_seconds,
        stable_point => cluster.wall_seconds.saturating_sub(stable_point),
    });
    for (name, help) in CLUSTER_COUNTERS {
        out.counter(name, help).set(cluster.counter(name));
    }
    out.gauge("coordinators", "Requests that the control core coordinates.")
        .set(cluster.counter("requests_running"));
}

/// The statistics of one core, or of one keyspace there.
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
            let Some(stats) = stats.keyspaces.get(&lsm::KeyspaceId(id.0)) else { continue };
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
        true => out.gauge(&name, &help),
        false => out.counter(&name, &help),
    };
    for row in rows {
        match field.ends_with("_micros") {
            true => out.add(&row.labels, seconds(row.fields[at].1)),
            false => out.add(&row.labels, row.fields[at].1),
        }
    }
}
