//! What needs a person anywhere in the cluster; decides the exit code of `coronet status`.

use std::time::Duration;

use anstream::eprintln;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, Topology};
use coronet_net::codec::TopologyNode;
use coronet_net::report::{Concern, HEALTHY};
use futures_util::{StreamExt, stream};
use serde::Serialize;

use super::client::connect_pinned;
use crate::common::exit::{CliError, Exit};

/// A node with a stuck core replies after 2 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_REPORTS: usize = 32;

#[derive(Default, Serialize)]
pub(super) struct Concerns(Vec<LocatedConcern>);

/// Without a node, it concerns the whole cluster.
#[derive(Serialize)]
struct LocatedConcern {
    node: Option<String>,
    address: Option<String>,
    #[serde(flatten)]
    concern: Concern,
}

impl Concerns {
    /// Asks every node. `client` is pinned to the one that reported `topology`.
    pub(super) async fn fetch(client: &Client, topology: &Topology) -> Self {
        let mut concerns = Concerns::default();
        if !topology.missing.is_empty() {
            let text = format!("start the initial nodes {}", topology.missing.join(", "));
            concerns.push("not_bootstrapped", &text);
        }
        if topology.node(client.layout().node_id()).is_none() {
            concerns.push("not_serving", "the node at --addr is no member; ask another one");
        }
        let reports = topology.nodes.iter().map(|node| assess_node(client, node));
        let reports: Vec<_> =
            stream::iter(reports).buffered(MAX_CONCURRENT_REPORTS).collect().await;
        for (node, report) in topology.nodes.iter().zip(reports) {
            concerns.0.extend(report.into_iter().map(|concern| LocatedConcern {
                node: Some(node.id.to_string()),
                // A standalone node has no address.
                address: Some(node.address.clone()).filter(|address| address != "-"),
                concern,
            }));
        }
        // Otherwise every node would repeat that one is down.
        if concerns.0.iter().any(|found| found.concern.kind == "down") {
            concerns.0.retain(|found| found.concern.kind != "unreachable");
        }
        // Every node reports these.
        for kind in ["voters", "pending"] {
            let found = concerns.0.extract_if(.., |found| found.concern.kind == kind).last();
            found.into_iter().for_each(|found| concerns.push(kind, &found.concern.text));
        }
        concerns.0.sort_by(|a, b| a.address.cmp(&b.address));
        concerns
    }

    /// Adds a concern of the whole cluster.
    pub(super) fn push(&mut self, kind: &str, text: &str) {
        let concern = Concern::new(kind, text);
        self.0.push(LocatedConcern { node: None, address: None, concern });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn format_text(&self) -> String {
        let lines = self.0.iter().map(|found| match &found.address {
            Some(address) => format!("ATTENTION {address}: {}\n", found.concern.text),
            None => format!("ATTENTION: {}\n", found.concern.text),
        });
        lines.collect()
    }
}

async fn assess_node(contact: &Client, node: &TopologyNode) -> Vec<Concern> {
    if !node.alive {
        return vec![Concern::new("down", "the node is down; start, replace or remove it")];
    }
    let cause = match tokio::time::timeout(REPORT_TIMEOUT, fetch_concerns(contact, node)).await {
        Ok(Ok(concerns)) => return concerns,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no reply in {REPORT_TIMEOUT:?}; check its load and the network"),
    };
    vec![Concern::new("unknown", format!("cannot read the status of the node: {cause}"))]
}

async fn fetch_concerns(contact: &Client, node: &TopologyNode) -> Result<Vec<Concern>, CliError> {
    let is_connected = |client: &Client| client.layout().node_id() == node.id;
    let client = match is_connected(contact) {
        true => contact,
        false => &connect_pinned(&node.address).await?,
    };
    if !is_connected(client) {
        let text = "another node answers at its address; check cluster.advertise_client_address";
        return Err(CliError::new(Exit::Unavailable, text));
    }
    let readiness = match client.concerns().await {
        Ok(Some(concerns)) => return Ok(concerns),
        // Release 0.1.0 reports only its rebuilds and its readiness.
        Ok(None) => {
            let status = client.node_status().await?;
            if status.repair.incomplete_partitions > 0 {
                let text = "partitions are not rebuilt yet; stop no other node";
                return Ok(vec![Concern::new("rebuilding", text)]);
            }
            status.readiness
        }
        // Scripts of earlier releases run the command as any user.
        Err(error) if error.code() == Some(ErrorCode::Denied) => {
            if is_connected(contact) {
                eprintln!("warning: without the right monitor, only readiness is checked");
            }
            client.readiness().await?
        }
        Err(error) => return Err(error.into()),
    };
    let is_fine = readiness == HEALTHY || readiness.starts_with("starting");
    Ok(Vec::from_iter((!is_fine).then(|| Concern::new("not_serving", readiness))))
}
