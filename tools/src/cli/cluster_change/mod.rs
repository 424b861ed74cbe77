//! `coronet cluster`: founds a cluster, and adds and removes nodes while it serves requests.
//!
//! Each command begins with one node's `view` of the cluster. `plan` computes the next placement
//! table here, and `preview` describes it with the sizes that the nodes report. The cluster
//! receives the finished placement table, and refuses it if the topology has changed since.
//! `progress` follows the change.

mod create;
mod plan;
mod preview;
mod progress;
mod refound;
mod request;
mod resize;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anstream::eprintln;
use clap::{Args, Subcommand};
use coronet_net::client::Client;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, PlacementTable};

use super::confirm::require_consent;
use super::upgrade::{UpgradeArgs, raise_version};
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};
use plan::ChangePlan;
use preview::Preview;
use progress::Progress;
use refound::{RefoundArgs, refound_log};
pub(super) use request::send_change;
use view::ClusterView;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The check asks every node for its status.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Found a new, empty cluster of the nodes in cluster.initial_nodes. Start them all, then run
    /// this once against one of them.
    Create,
    /// Show what a change of nodes would move. Nodes that were started with `coronetd --join` and
    /// have no data yet are included. Changes nothing.
    Plan(ChangeArgs),
    /// Change the nodes of the cluster as `plan` shows it, while the cluster serves requests.
    Commit(CommitArgs),
    /// Show the nodes with data, the voters, and the progress of a change.
    Status(StatusArgs),
    /// Cancel the change that is pending or under way. Possible until the new nodes have all their data.
    Cancel,
    /// End a change whose data has moved, without waiting for nodes that are down or have hints.
    Finish {
        /// Accept the loss of writes that only the leaving nodes have.
        #[arg(long = "force", visible_alias = "yes")]
        yes: bool,
    },
    /// Found a new topology log after a majority of the voters is gone for good. Keeps the data.
    Refound(RefoundArgs),
    /// End an upgrade: raise the cluster version, so that the nodes use the formats of their
    /// release. Also for a standalone node.
    Upgrade(UpgradeArgs),
    #[command(flatten)]
    Identity(super::identity::IdentityCommand),
}

#[derive(Debug, Default, Args)]
pub struct ChangeArgs {
    /// Move all data off the node with this client address, so that it can be stopped. Can be
    /// repeated.
    #[arg(long, value_name = "ADDRESS")]
    pub leave: Vec<String>,
    /// Remove a node that is permanently lost: the other replicas restore its data on other nodes.
    /// Can be repeated.
    #[arg(long, value_name = "ADDRESS")]
    pub remove: Vec<String>,
    /// Give a node another share of the data; 1 is normal. Can be repeated.
    #[arg(long, value_name = "ADDRESS=WEIGHT")]
    pub weight: Vec<String>,
    /// Assign a node to another rack. Can be repeated.
    #[arg(long, value_name = "ADDRESS=RACK")]
    pub rack: Vec<String>,
    /// Give a keyspace another number of replicas, such as default=5. Can be repeated.
    #[arg(long, value_name = "KEYSPACE=N")]
    pub replicas: Vec<String>,
    /// Split the partitions into this many, so that more nodes get even shares: twice the present
    /// number, or a higher power of two. Moves no data by itself.
    #[arg(long, value_name = "NUMBER")]
    pub partitions: Option<u32>,
    /// Even out the shares of the nodes after a split. All other changes do so anyway.
    #[arg(long)]
    pub rebalance: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

impl ChangeArgs {
    /// Otherwise the change consists of the nodes that wait for data.
    fn names_a_result(&self) -> bool {
        let lists = [&self.leave, &self.remove, &self.weight, &self.rack, &self.replicas];
        lists.iter().any(|list| !list.is_empty()) || self.partitions.is_some() || self.rebalance
    }
}

#[derive(Debug, Args)]
pub struct CommitArgs {
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait until the data has moved.
    #[arg(long)]
    pub wait: bool,
    /// Accept the losses of --remove without a question.
    #[arg(long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

pub async fn run(client: &Client, command: &ClusterCommand) -> Result<Exit, CliError> {
    // Not awaited for an upgrade, which a standalone node takes, too.
    let view = ClusterView::fetch(client);
    match command {
        ClusterCommand::Identity(command) => return super::identity::run(command),
        ClusterCommand::Upgrade(args) => return raise_version(client, args).await,
        ClusterCommand::Create => create::create_cluster(client).await?,
        ClusterCommand::Refound(args) => refound_log(client, &view.await?, args).await?,
        ClusterCommand::Plan(args) => drop(print_plan(&view.await?, args, "would move").await?),
        ClusterCommand::Commit(args) => {
            if let Some(plan) = print_plan(&view.await?, &args.change, "moves").await? {
                let has_data = |node: &_| plan.source.node(*node).is_some();
                if !args.change.remove.is_empty() || plan.lost.iter().any(has_data) {
                    let loss = "this gives up the writes that only the removed nodes have";
                    require_consent(loss, "remove the nodes?", args.yes)?;
                }
                send_change(client, &plan.to_command()).await?;
                if args.wait {
                    wait_for_change(client, &plan.target).await?;
                }
            } else if !args.change.names_a_result() {
                return Err(CliError::usage(
                    "no node was added: wait until `coronet cluster plan` shows the new one",
                ));
            }
        }
        ClusterCommand::Status(args) => {
            let view = view.await?;
            let progress = Progress::fetch(&view, &view.find_full_disks().await).await;
            if args.json { print_json(&progress)? } else { print(progress.to_string().as_bytes())? }
        }
        ClusterCommand::Cancel => {
            let text = "no change can be canceled: none is under way, or its data has moved \
                        already; see `coronet cluster status`";
            let view = view.await?;
            let pending = view.voters.pending_epoch.map(Epoch);
            let epoch = view.topology.target().map(PlacementTable::epoch).or(pending);
            let epoch = epoch.ok_or_else(|| CliError::new(Exit::Usage, text))?;
            send_change(client, &Command::Cancel { epoch }).await?;
            print(
                b"canceled: the old replicas retain the data, the new ones delete what they \
                  have fetched\n",
            )?;
        }
        ClusterCommand::Finish { .. } => {
            let view = view.await?;
            if !view.topology.is_settling() {
                let text = "no change is ready to finish: see `coronet cluster status`";
                return Err(CliError::new(Exit::Usage, text));
            }
            send_change(client, &Command::Finish { epoch: view.topology.table().epoch() }).await?;
            print(b"finished: only the new replicas get writes\n")?;
        }
    }
    Ok(Exit::Ok)
}

async fn print_plan(
    view: &ClusterView,
    args: &ChangeArgs,
    verb: &str,
) -> Result<Option<ChangePlan>, CliError> {
    let plan = ChangePlan::new(view, args)?;
    let stats = view.fetch_stats(|_| plan.is_some()).await;
    let preview = plan.as_ref().map(|plan| Preview::new(view, plan, &stats));
    match preview {
        _ if args.json => print_json(&preview)?,
        Some(preview) => print(preview.format_text(verb).as_bytes())?,
        None => print(
            b"nothing to change: no node waits for data; start one on an empty directory, or see --help\n",
        )?,
    }
    Ok(plan)
}

/// Polls the cluster until `target` is its only placement table.
async fn wait_for_change(client: &Client, target: &PlacementTable) -> Result<(), CliError> {
    let mut last_summary = String::new();
    let mut full_disks = BTreeSet::new();
    let mut checked_at = Instant::now();
    loop {
        let view = ClusterView::fetch(client).await?;
        let table = view.topology.table();
        if table.epoch() > target.epoch() {
            let text =
                "the change was canceled, or another has followed it: see `coronet cluster status`";
            return Err(CliError::new(Exit::Failed, text));
        }
        if table.epoch() == target.epoch() && !view.topology.is_settling() {
            eprintln!("done");
            return Ok(());
        }
        if checked_at.elapsed() >= DISK_CHECK_INTERVAL {
            full_disks = view.find_full_disks().await;
            checked_at = Instant::now();
        }
        let summary = Progress::fetch(&view, &full_disks).await.format_summary();
        if summary != last_summary {
            eprintln!("{summary}");
            last_summary = summary;
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}
