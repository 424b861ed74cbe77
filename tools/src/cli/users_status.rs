//! The users in `coronet status`: nodes with another file, and old passwords that still apply.

use std::collections::BTreeMap;

use coronet_net::client::Topology;
use coronet_net::codec::TopologyNode;
use coronet_net::report::{Concern, PasswordUse};
use coronet_text::format_count;
use serde::Serialize;

use super::node_reports::NodeReport;

/// Names the nodes that lack the most common users. Which file is the newest is not known.
pub(super) fn compare_users<'a>(
    topology: &'a Topology,
    reports: &[NodeReport],
) -> Vec<(&'a TopologyNode, Concern)> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (node, report) in topology.nodes.iter().zip(reports) {
        // A node that denies what another permits has other grants.
        if report.users.is_some() || report.is_denied {
            groups.entry(report.users.as_ref().map(|it| &it.fingerprint)).or_default().push(node);
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(Vec::len);
    let common = groups.pop().unwrap_or_default();
    let Some(example) = common.iter().map(|node| &node.address).min() else { return Vec::new() };
    let text = format!(
        "its users differ from those of {example}, so logins and rights depend on the node; copy \
         the newest file of users to all nodes"
    );
    groups.into_iter().flatten().map(|node| (node, Concern::new("users", &*text))).collect()
}

/// By user name.
#[derive(Serialize)]
pub(super) struct OldPasswords(BTreeMap<String, OldPassword>);

#[derive(Default, Serialize)]
struct OldPassword {
    /// The nodes on which the user has two passwords.
    nodes: usize,
    #[serde(flatten)]
    usage: PasswordUse,
}

impl OldPasswords {
    pub(super) fn of(reports: &[NodeReport]) -> Self {
        let mut sums = BTreeMap::<String, OldPassword>::new();
        let users = reports.iter().filter_map(|report| report.users.as_ref());
        for (name, usage) in users.flat_map(|users| &users.old_passwords) {
            let sum = sums.entry(name.clone()).or_default();
            sum.nodes += 1;
            sum.usage.add(*usage);
        }
        OldPasswords(sums)
    }

    pub(super) fn format_text(&self, all_nodes: usize) -> String {
        let mut text = String::new();
        for (name, OldPassword { nodes, usage }) in &self.0 {
            let login = usage.seconds_since_login.map(|age| format!("last login {age} s ago"));
            text += &format!(
                "users: {name} has two passwords on {nodes} of {all_nodes} nodes; the old one has \
                 {}, {}\n",
                format_count(usage.connections, "connection"),
                login.as_deref().unwrap_or("no login since the change")
            );
        }
        text
    }
}
