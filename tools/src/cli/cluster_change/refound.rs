//! `coronet cluster refound`: a new topology log, after a majority of the voters is gone.

use clap::Args;
use coronet_net::client::Client;
use coronet_net::codec::ClusterRequest;
use coronet_ring::topology::log::RefoundRequest;

use super::view::ClusterView;
use crate::cli::confirm::require_consent;
use crate::cli::print;
use crate::common::exit::CliError;

#[derive(Debug, Args)]
pub struct RefoundArgs {
    /// Confirm that the nodes that are down are gone for good.
    #[arg(long)]
    pub yes: bool,
}

pub(super) async fn refound_log(
    client: &Client,
    view: &ClusterView,
    args: &RefoundArgs,
) -> Result<(), CliError> {
    let voters = &view.voters;
    print(voters.format_voters().as_bytes())?;
    if voters.standstill.is_none() {
        return print(b"nothing to do: the voters can decide on changes\n");
    }
    let nodes = view.topology.nodes();
    let gone: Vec<_> = nodes.difference(&view.reachable).map(|node| view.name(*node)).collect();
    let loss = format!(
        "{} of {} nodes will found a new topology log with the placement that they know, and keep \
         their data. Pending commands are dropped. If the nodes out of reach ({}) are only cut \
         off, the cluster can split in two, and the writes on their side can be lost",
        nodes.len() - gone.len(),
        nodes.len(),
        gone.join(", ")
    );
    require_consent(&loss, "are those nodes gone for good?", args.yes)?;
    client
        .call_cluster(ClusterRequest::Change(&RefoundRequest::new(&view.topology).encode()))
        .await?;
    let removals: String = gone.iter().map(|name| format!(" --remove {name}")).collect();
    let first = match view.topology.change() {
        Some(_) if view.topology.is_settling() => "  coronet cluster finish --force\n",
        Some(_) => "  coronet cluster cancel\n",
        None => "",
    };
    let text = format!(
        "founded: the cluster can change again. Start successors with `coronetd --join`, then run\n\
         {first}  coronet cluster commit{removals}\n"
    );
    print(text.as_bytes())
}
