//! `coronet cluster upgrade`, and the releases in `coronet status`.

use clap::Args;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError, Topology};
use coronet_net::report::{NodeRelease, VersionStatus};
use coronet_ring::NodeId;
use coronet_ring::topology::ClusterVersion;

use super::confirm::require_consent;
use super::print;
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// Accept that no node can go back to an earlier release afterwards.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn raise_version(client: &Client, args: &UpgradeArgs) -> Result<Exit, CliError> {
    let versions = client.versions().await?;
    let current = versions.cluster_version;
    let newest = find_highest(&versions, |node| node.supported_version);
    if newest <= current {
        print(
            format!("cluster version {current} is the newest that the nodes support\n").as_bytes(),
        )?;
    } else {
        let loss = format!(
            "this raises the cluster version from {current} to {newest}; afterwards no node can go \
             back to an earlier release"
        );
        require_consent(&loss, "raise the version?", args.yes)?;
        client.raise_cluster_version(ClusterVersion(newest)).await.map_err(describe_failure)?;
        print(format!("raised the cluster version from {current} to {newest}\n").as_bytes())?;
    }
    Ok(Exit::Ok)
}

/// The node's text has the advice; that for reads and writes would mislead.
fn describe_failure(error: ClientError) -> CliError {
    match error {
        ClientError::Server { code: ErrorCode::NotEnoughReplicas, text, .. } => {
            CliError::new(Exit::Unavailable, text)
        }
        ClientError::Server { code: ErrorCode::InDoubt, text, .. } => {
            CliError::new(Exit::InDoubt, text)
        }
        ClientError::ConnectionLost { .. } => CliError::new(
            Exit::InDoubt,
            "the connection was lost, and the raise may have begun: see `coronet status`",
        ),
        error => error.into(),
    }
}

fn find_highest(versions: &VersionStatus, select: fn(&NodeRelease) -> u8) -> u8 {
    versions.nodes.iter().map(select).max().unwrap_or(0)
}

/// Empty if the user may not read the status of nodes.
#[derive(Default)]
pub(super) struct Releases(Option<VersionStatus>);

impl Releases {
    pub(super) async fn fetch(client: &Client) -> Releases {
        Releases(client.versions().await.ok())
    }

    pub(super) fn cluster_version(&self) -> Option<u8> {
        Some(self.0.as_ref()?.cluster_version)
    }

    pub(super) fn find(&self, node: NodeId) -> Option<&NodeRelease> {
        let id = node.to_string();
        self.0.as_ref()?.nodes.iter().find(|known| known.node == id)
    }

    /// The version of the cluster, and the next step of an upgrade.
    pub(super) fn format_text(&self, topology: &Topology) -> String {
        let Some(versions) = &self.0 else { return String::new() };
        let current = versions.cluster_version;
        let find_laggards = |select: fn(&NodeRelease) -> u8| {
            let highest = find_highest(versions, select);
            let nodes = topology.nodes.iter();
            let behind = nodes.filter(|node| self.find(node.id).map(select) < Some(highest));
            (highest, behind.map(|node| &*node.address).collect::<Vec<_>>().join(", "))
        };
        let (pledged, unpledged) = find_laggards(|node| node.pledged_version);
        let (newest, outdated) = find_laggards(|node| node.supported_version);
        let next = if pledged > current && unpledged.is_empty() {
            format!("; the raise to {pledged} waits for the nodes that vote on changes")
        } else if pledged > current {
            format!("; the raise to {pledged} waits for {unpledged}")
        } else if newest <= current {
            String::new()
        } else if outdated.is_empty() {
            format!("; all nodes support {newest}: end the upgrade with `coronet cluster upgrade`")
        } else {
            format!("; version {newest} needs the new release running on {outdated}")
        };
        format!("cluster version: {current}{next}\n")
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::upgrade::Release;

    use super::*;
    use crate::cli::cluster::tests::build_topology;

    /// `nodes`: the supported and the pledged version of each.
    fn format_line(current: u8, nodes: &[(u8, u8)]) -> String {
        let nodes = (1..).zip(nodes).map(|(id, versions)| NodeRelease {
            node: NodeId(id).to_string(),
            release: Release::this().name,
            supported_version: versions.0,
            pledged_version: versions.1,
        });
        let versions = VersionStatus::new(ClusterVersion(current), nodes.collect());
        Releases(Some(versions)).format_text(&build_topology())
    }

    #[test]
    fn raise_that_may_have_begun_is_in_doubt() {
        let possibly_applied = false;
        let late =
            ClientError::Server { code: ErrorCode::InDoubt, text: String::new(), possibly_applied };
        for error in [late, ClientError::ConnectionLost { possibly_applied }] {
            assert_eq!(describe_failure(error).exit, Exit::InDoubt);
        }
    }

    #[test]
    fn status_names_the_next_step_of_an_upgrade() {
        assert_eq!(format_line(1, &[(1, 1); 3]), "cluster version: 1\n");
        assert!(format_line(1, &[(2, 1), (1, 1)]).ends_with("on 10.0.0.2:4720, 10.0.0.3:4720\n"));
        assert!(format_line(1, &[(2, 1); 3]).contains("`coronet cluster upgrade`"));
        assert!(format_line(1, &[(2, 2), (1, 1), (2, 2)]).ends_with("waits for 10.0.0.2:4720\n"));
        assert!(format_line(1, &[(2, 2); 3]).contains("nodes that vote"));
        assert_eq!(format_line(2, &[(2, 2); 3]), "cluster version: 2\n");
    }
}
