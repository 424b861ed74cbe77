//! The replica section of `coronet status`: whether all replicas are complete and equal, and
//! which nodes their control cores hold back.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coronet_net::client::Topology;
use coronet_text::format_count;
use serde::Serialize;

use super::client::connect_pinned;

/// Longest wait for the counters of one node.
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize)]
pub(super) struct ReplicaStatus {
    /// Time since all replicas were last equal; `None` unless every node reports such a time.
    seconds_since_equal: Option<u64>,
    /// Only tombstones older than this are collected; `None` until the cluster has a stable point.
    stable_point_age_seconds: Option<u64>,
    /// Partitions that are left to rebuild, by the address of their node.
    incomplete_partitions: BTreeMap<String, u64>,
    /// The nodes whose control cores limit their throughput, by address.
    control_limited: BTreeMap<String, CoreLoad>,
    #[serde(skip)]
    is_node_down: bool,
}

#[derive(Serialize)]
struct CoreLoad {
    control_busy_percent: u64,
    data_busy_percent: u64,
}

impl ReplicaStatus {
    pub(super) async fn fetch(topology: &Topology) -> Self {
        let mut status = ReplicaStatus::default();
        let mut stable_point = 0;
        let mut equal_at = u64::MAX;
        for node in &topology.nodes {
            if !node.alive {
                status.is_node_down = true;
                equal_at = 0;
                continue;
            }
            let stats = async { connect_pinned(&node.address).await.ok()?.stats().await.ok() };
            let stats = tokio::time::timeout(STATS_TIMEOUT, stats).await.ok().flatten();
            let counter = |name| stats.as_ref().and_then(|stats| stats.get(name)).unwrap_or(0);
            equal_at = equal_at.min(counter("cluster.replicas_equal_at"));
            stable_point = stable_point.max(counter("cluster.stable_point"));
            status.add_conditions(&node.address, counter);
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        status.seconds_since_equal = (equal_at > 0).then(|| now.saturating_sub(equal_at));
        status.stable_point_age_seconds =
            (stable_point > 0).then(|| now.saturating_sub(stable_point));
        status
    }

    fn add_conditions(&mut self, address: &str, counter: impl Fn(&'static str) -> u64) {
        if let left @ 1.. = counter("node.incomplete_partitions") {
            self.incomplete_partitions.insert(address.to_owned(), left);
        }
        if counter("node.control_limited") > 0 {
            let load = CoreLoad {
                control_busy_percent: counter("node.control_busy_percent"),
                data_busy_percent: counter("node.data_busy_percent"),
            };
            self.control_limited.insert(address.to_owned(), load);
        }
    }

    pub(super) fn format_text(&self) -> String {
        let mut text = match self.seconds_since_equal {
            Some(seconds) => format!("replicas: all equal as of {seconds} s ago\n"),
            None if self.is_node_down => {
                "replicas: not known to be equal, because a node is down\n".to_owned()
            }
            None => "replicas: not all compared yet since the nodes started; coronet repair \
                     compares them now\n"
                .to_owned(),
        };
        if let Some(seconds) = self.stable_point_age_seconds {
            text.push_str(&format!(
                "stable point: {seconds} s ago; older tombstones are collected while all nodes are up\n"
            ));
        }
        for (address, left) in &self.incomplete_partitions {
            text.push_str(&format!(
                "REBUILDING {address}: {} left; leave their other replicas up\n",
                format_count(left, "partition")
            ));
        }
        for (address, load) in &self.control_limited {
            text.push_str(&format!(
                "LIMITED {address}: a control core is {} % busy, the data cores {} %; give control \
                 more CPUs with cores.control\n",
                load.control_busy_percent, load.data_busy_percent
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_its_control_cores_limit_is_named() {
        let mut status = ReplicaStatus::default();
        for (address, is_limited) in [("a:1", 0), ("b:1", 1)] {
            status.add_conditions(address, |name| match name {
                "node.control_limited" => is_limited,
                "node.control_busy_percent" => 97,
                "node.data_busy_percent" => 41,
                _ => 0,
            });
        }
        let text = status.format_text();
        assert!(text.contains("LIMITED b:1: a control core is 97 % busy, the data cores 41 %"));
        assert!(!text.contains("a:1") && status.incomplete_partitions.is_empty(), "{text}");
    }
}
