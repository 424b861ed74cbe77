//! Sums the reports of the cores to the status of the node.

use std::collections::BTreeMap;

use coronet_lsm::histogram::Histogram;
use coronet_net::report::{
    HintStatus, HotKey, LargeValue, NodeStatus, OpStatus, RepairStatus, SlowRequest, UsersStatus,
};

use super::hot_keys::{CountedKey, MAX_REPORTED_KEYS};
use super::slow_log::{MAX_SLOW_REQUESTS, SlowEntry};
use super::{
    ClusterReport, CoreReport, Health, LargestValues, NodeUsage, RequestResult, UsersReport, Viewer,
};
use crate::node::counters::TimedOp;
use crate::node::to_micros;

pub(crate) fn summarize_reports(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    health: &Health,
    usage: &NodeUsage<'_>,
    viewer: &Viewer,
) -> NodeStatus {
    let equal_at = cluster.counter("replicas_equal_at");
    NodeStatus {
        node: cluster.me.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_seconds: cluster.now.since(health.started).as_secs(),
        readiness: health.describe_readiness().to_owned(),
        data_cores: health.cores.len() as u64,
        connections: cores.iter().map(|core| core.node_stats().connections).sum(),
        free_bytes: cluster.free_bytes,
        control_cpu_percent: health.summarize_load().control_percent,
        data_cpu_percent: health.summarize_load().data_percent,
        ring: cluster.ring.clone(),
        members: cluster.members.clone(),
        requests: TimedOp::all().map(|op| sum_requests(cores, op)).collect(),
        hints: sum_hints(cores),
        repair: RepairStatus {
            lag_seconds: (equal_at > 0).then(|| cluster.wall_seconds.saturating_sub(equal_at)),
            progress_percent: cluster.counter("repair_progress_percent"),
            keys_repaired: cluster.counter("repair_keys_repaired"),
            bytes: cluster.counter("repair_bytes"),
            incomplete_partitions: cores
                .iter()
                .map(|core| core.node_stats().incomplete_partitions)
                .sum(),
        },
        keyspaces: usage.list_keyspaces(),
        most_read: combine_hot_keys(cores, cluster, viewer, |core| &core.most_read),
        most_written: combine_hot_keys(cores, cluster, viewer, |core| &core.most_written),
        largest_values: combine_largest_values(cores, cluster, viewer),
        slow_requests: combine_slow_logs(cores, cluster, viewer),
    }
}

/// Each core adopts new users with its own tick. The one with the oldest stands for the node, so a
/// change shows only when it holds for every connection.
pub(crate) fn sum_users<'a>(cores: impl Iterator<Item = &'a UsersReport>) -> Option<UsersStatus> {
    let mut cores = Vec::from_iter(cores);
    cores.sort_by_key(|core| core.adopted_at);
    let (oldest, others) = cores.split_first()?;
    let mut sum = oldest.status.clone();
    for (name, usage) in others.iter().flat_map(|core| &core.status.old_passwords) {
        sum.old_passwords.entry(name.clone()).and_modify(|sum| sum.add(*usage));
    }
    Some(sum)
}

fn sum_requests(cores: &[CoreReport], op: TimedOp) -> OpStatus {
    let mut status = OpStatus { op: op.name().to_owned(), ..OpStatus::default() };
    let mut recent = Histogram::default();
    for core in cores {
        for window in core.requests.recent.iter() {
            recent.add(window.histogram(op));
            status.per_second += window.histogram(op).count() as f64 / core.window.as_secs_f64();
        }
        let counts = core.requests.keyspaces.values().flat_map(|keyspace| &keyspace.counts);
        for (kind, count) in counts.filter(|(kind, _)| kind.op == op) {
            status.total += count;
            status.errors += if kind.result == RequestResult::Ok { 0 } else { *count };
        }
    }
    OpStatus { p50_micros: recent.quantile(500), p99_micros: recent.quantile(990), ..status }
}

fn sum_hints(cores: &[CoreReport]) -> Vec<HintStatus> {
    let mut targets: BTreeMap<_, HintStatus> = BTreeMap::new();
    for (target, backlog) in cores.iter().flat_map(|core| &core.store.hints) {
        let sum = targets.entry(target).or_default();
        sum.target = target.to_string();
        sum.hints += backlog.hints;
        sum.bytes += backlog.bytes;
        sum.age_seconds = sum.age_seconds.max(backlog.age_seconds);
    }
    targets.into_values().collect()
}

fn combine_hot_keys(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    viewer: &Viewer,
    keys_of: fn(&CoreReport) -> &Vec<CountedKey>,
) -> Vec<HotKey> {
    let mut combined = BTreeMap::new();
    for core in cores {
        for key in keys_of(core) {
            let first = || (0.0, key.name, Box::<Histogram>::default());
            let (per_second, _, latency) = combined.entry(key.name.id).or_insert_with(first);
            *per_second += key.requests as f64 / core.window.as_secs_f64();
            latency.add(&key.latency);
        }
    }
    let mut combined: Vec<_> = combined.into_values().collect();
    combined.sort_by(|a, b| f64::total_cmp(&b.0, &a.0));
    combined.truncate(MAX_REPORTED_KEYS);
    let keys = combined.into_iter().map(|(per_second, name, latency)| HotKey {
        keyspace: cluster.keyspace_name(name.keyspace),
        key: viewer.name_key(cluster, name.keyspace, name.excerpt()),
        per_second,
        p99_micros: latency.quantile(990),
    });
    keys.collect()
}

fn combine_largest_values(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    viewer: &Viewer,
) -> Vec<LargeValue> {
    let mut combined = LargestValues::default();
    cores.iter().flat_map(|core| &core.largest.0).for_each(|value| combined.insert(*value));
    let values = combined.0.iter().map(|value| LargeValue {
        keyspace: cluster.keyspace_name(value.name.keyspace),
        key: viewer.name_key(cluster, value.name.keyspace, value.name.excerpt()),
        bytes: value.bytes as u64,
    });
    values.collect()
}

fn combine_slow_logs(
    cores: &[CoreReport],
    cluster: &ClusterReport,
    viewer: &Viewer,
) -> Vec<SlowRequest> {
    let mut entries: Vec<_> = cores.iter().flat_map(|core| &core.slow_log.entries).collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.replied_at));
    let describe = |SlowEntry { op, requests, replied_at }: &SlowEntry| SlowRequest {
        age_seconds: cluster.now.since(*replied_at).as_secs(),
        op: op.name().to_owned(),
        keyspace: cluster.keyspace_name(requests.tag.keyspace),
        key: viewer.name_key(cluster, requests.tag.keyspace, requests.tag.key.excerpt()),
        result: requests.result.name().to_owned(),
        micros: to_micros(*replied_at).saturating_sub(to_micros(requests.arrived)),
        requests: requests.count.into(),
    };
    entries.into_iter().take(MAX_SLOW_REQUESTS).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use coronet_lsm::env::Nanos;
    use coronet_net::report::PasswordUse;

    use super::*;

    /// `connections`: those with the old password, if the user has two.
    fn build_report(adopted_at: u64, file: &str, connections: Option<u64>) -> UsersReport {
        let usage =
            connections.map(|connections| PasswordUse { connections, ..Default::default() });
        let old_passwords = usage.map(|usage| ("shop".to_owned(), usage)).into_iter().collect();
        let status = UsersStatus { fingerprint: Some(file.to_owned()), old_passwords };
        UsersReport { status, adopted_at: Nanos(adopted_at), is_outdated: false }
    }

    #[test]
    fn change_of_users_shows_once_all_cores_have_it() {
        for (cores, expected) in [
            ([(5, "two", Some(3)), (1, "one", None)], ("one", None)),
            ([(5, "two", Some(3)), (6, "two", Some(4))], ("two", Some(7))),
            ([(9, "retired", None), (6, "two", Some(4))], ("two", Some(4))),
        ] {
            let cores = cores.map(|(at, file, connections)| build_report(at, file, connections));
            let sum = sum_users(cores.iter()).unwrap();
            let connections = sum.old_passwords.get("shop").map(|usage| usage.connections);
            assert_eq!((&*sum.fingerprint.unwrap(), connections), expected);
        }
    }
}
