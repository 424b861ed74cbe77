//! The part of a bundle that running nodes report.

use std::time::Duration;

use coronet_net::client::Client;
use coronet_net::codec::StatsReply;
use coronet_net::report::{NodeStatus, SettingStatus};
use tokio::time::timeout;

use super::Bundle;
use crate::cli::client::connect_pinned;

/// Longest wait for all reports of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// Collects the node at `addr`, then the other members that it knows.
pub(super) async fn collect_cluster(bundle: &mut Bundle, addr: &str) {
    let Some(client) = collect_node(bundle, addr).await else { return };
    let members = match client.topology().await {
        Ok(topology) => topology.map(|topology| topology.nodes).unwrap_or_default(),
        Err(error) => return bundle.add_error("the other nodes", error),
    };
    for member in members.iter().filter(|member| member.id != client.layout().node_id()) {
        collect_node(bundle, &member.address).await;
    }
}

async fn collect_node(bundle: &mut Bundle, address: &str) -> Option<Client> {
    let client = connect_pinned(address).await;
    let client = client.inspect_err(|error| bundle.add_error(address, error)).ok()?;
    if timeout(NODE_TIMEOUT, collect_reports(bundle, &client)).await.is_err() {
        bundle.add_error(
            address,
            format!("some reports took more than {NODE_TIMEOUT:?}; check the node's log"),
        );
    }
    Some(client)
}

/// STATS comes last, because it waits for a core that is stuck.
async fn collect_reports(bundle: &mut Bundle, client: &Client) {
    let path = |name| format!("nodes/{}/{name}", client.layout().node_id());
    bundle.add_file(&path("settings.txt"), client.settings().await.map(format_settings));
    bundle.add_file(&path("status.json"), client.node_status().await.map(redact_status));
    bundle.add_file(&path("metrics.txt"), client.metrics().await.map(redact_metrics));
    let keyspaces = client.keyspaces().await;
    bundle.add_file(&path("keyspaces.txt"), keyspaces.map(|all| format!("{all:#?}\n")));
    bundle.add_file(&path("stats.txt"), client.stats().await.map(format_stats));
}

fn format_settings(settings: Vec<SettingStatus>) -> String {
    settings.iter().map(|setting| format!("{setting}\n")).collect()
}

fn format_stats(stats: StatsReply) -> String {
    stats.counters.iter().map(|(name, value)| format!("{name} {value}\n")).collect()
}

fn redact_status(mut status: NodeStatus) -> String {
    status.most_read.iter_mut().for_each(|hot| hot.key.clear());
    status.most_written.iter_mut().for_each(|hot| hot.key.clear());
    status.largest_values.iter_mut().for_each(|value| value.key.clear());
    status.slow_requests.iter_mut().for_each(|request| request.key.clear());
    status.to_json() + "\n"
}

fn redact_metrics(metrics: String) -> String {
    metrics.split_inclusive('\n').filter(|line| !line.contains("key=\"")).collect()
}
