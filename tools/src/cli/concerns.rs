//! What needs a person anywhere in the cluster; decides the exit code of `coronet status`.

use coronet_net::client::{Client, Topology};
use coronet_net::report::Concern;
use serde::Serialize;

use super::node_reports::NodeReport;
use super::users_status::compare_users;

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
    /// `client` is pinned to the node that reported `topology`.
    pub(super) fn of(client: &Client, topology: &Topology, reports: &[NodeReport]) -> Self {
        let mut concerns = Concerns::default();
        if !topology.missing.is_empty() {
            let text = format!(
                "start the initial nodes {}; if they run, read this node's log",
                topology.missing.join(", ")
            );
            concerns.push("not_bootstrapped", &text);
        }
        if topology.node(client.layout().node_id()).is_none() {
            concerns.push("not_serving", "the node at --addr is no member; ask another one");
        }
        let nodes = topology.nodes.iter().zip(reports);
        let own = nodes
            .flat_map(|(node, report)| report.concerns.iter().map(move |it| (node, it.clone())));
        for (node, concern) in own.chain(compare_users(topology, reports)) {
            concerns.0.push(LocatedConcern {
                node: Some(node.id.to_string()),
                // A standalone node has no address.
                address: Some(node.address.clone()).filter(|address| address != "-"),
                concern,
            });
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
