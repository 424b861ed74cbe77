//! Asks every node what only it knows: its concerns, its users and the partitions that it rebuilds.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_net::client::{Client, Topology};
use coronet_net::codec::TopologyNode;
use coronet_net::report::{Concern, HEALTHY, UsersStatus};
use coronet_ring::PartitionId;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::client::connect_pinned;
use crate::common::exit::{CliError, Exit};

/// A node with a stuck core replies after 2 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Most nodes that are down do not reply.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_REPORTS: usize = 32;

/// Members of a node's status.
#[derive(Default, Deserialize)]
pub(super) struct NodeReport {
    pub concerns: Vec<Concern>,
    rebuilding: Option<BTreeSet<u16>>,
    pub users: Option<UsersStatus>,
    /// The user lacks the right `monitor`, so only readiness is known.
    #[serde(skip)]
    pub is_denied: bool,
}

impl NodeReport {
    fn from_concern(kind: &str, text: &str) -> Self {
        NodeReport { concerns: vec![Concern::new(kind, text)], ..NodeReport::default() }
    }

    fn from_readiness(readiness: &str) -> Self {
        match readiness == HEALTHY || readiness.starts_with("starting") {
            true => NodeReport::default(),
            false => NodeReport::from_concern("not_serving", readiness),
        }
    }

    /// A rebuild of unknown extent counts for all partitions.
    pub(super) fn is_rebuilding(&self, partition: PartitionId) -> bool {
        let is_rebuild =
            |it: &Concern| it.kind == "rebuilding" || it.text.starts_with("rebuilding");
        match &self.rebuilding {
            Some(partitions) => partitions.contains(&partition.0),
            None => self.concerns.iter().any(is_rebuild),
        }
    }
}

/// In the order of `topology.nodes`.
pub(super) async fn fetch_reports(contact: &Client, topology: &Topology) -> Vec<NodeReport> {
    let reports = topology.nodes.iter().map(|node| assess_node(contact, node, topology));
    stream::iter(reports).buffered(MAX_CONCURRENT_REPORTS).collect().await
}

async fn assess_node(contact: &Client, node: &TopologyNode, topology: &Topology) -> NodeReport {
    if !node.alive && topology.nodes.iter().any(|it| it.alive && it.address == node.address) {
        let text = format!(
            "another node runs at the address of node {}; if a volume is not mounted there, mount it \
             and restart; then run `coronet cluster commit`, which keeps the one that runs",
            node.id
        );
        return NodeReport::from_concern("down", &text);
    }
    if !node.alive {
        return NodeReport::from_concern("down", &explain_absence(node).await);
    }
    let cause = match timeout(REPORT_TIMEOUT, fetch_report(contact, node)).await {
        Ok(Ok(report)) => return report,
        Ok(Err(error)) if error.exit == Exit::Denied => {
            format!("{error}; another node accepts this login, so compare their users and tls.ca")
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no reply in {REPORT_TIMEOUT:?}; check its load and the network"),
    };
    NodeReport::from_concern("unknown", &format!("cannot read the status of the node: {cause}"))
}

async fn explain_absence(node: &TopologyNode) -> String {
    if !matches!(timeout(CAUSE_TIMEOUT, lookup_host(&node.address)).await, Ok(Ok(_))) {
        return "the node is down, and its name does not resolve here; check the name server first"
            .to_owned();
    }
    match timeout(CAUSE_TIMEOUT, fetch_cause(node)).await {
        Ok(Some(cause)) => format!("the node is down for the others, and says: {cause}"),
        _ => "the node is down; start, replace or remove it".to_owned(),
    }
}

/// Why a node that is down is not ready, if its process still runs.
async fn fetch_cause(node: &TopologyNode) -> Option<String> {
    let client = connect_pinned(&node.address).await.ok()?;
    let readiness = client.readiness().await.ok()?;
    (client.layout().node_id() == node.id && readiness != HEALTHY).then_some(readiness)
}

async fn fetch_report(contact: &Client, node: &TopologyNode) -> Result<NodeReport, CliError> {
    let is_connected = |client: &Client| client.layout().node_id() == node.id;
    let client = match is_connected(contact) {
        true => contact,
        false => &connect_pinned(&node.address).await?,
    };
    if !is_connected(client) {
        let text = "another node answers at its address; check cluster.advertise_client_address";
        return Err(CliError::new(Exit::Unavailable, text));
    }
    match client.fetch_status_as::<NodeReport>().await {
        Ok(report) => Ok(report),
        Err(error) if error.code() == Some(ErrorCode::Denied) => {
            let report = NodeReport::from_readiness(&client.readiness().await?);
            Ok(NodeReport { is_denied: true, ..report })
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::cluster::tests::build_topology;

    #[tokio::test]
    async fn node_without_a_resolvable_name_is_not_given_up() {
        // Without a port, the lookup fails before it asks a name server.
        let node = TopologyNode { address: "db2".to_owned(), ..build_topology().nodes.remove(0) };
        assert!(explain_absence(&node).await.contains("check the name server"));
    }
}
