//! `coronet repair`: runs a round of anti-entropy on every live node.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anstream::{eprint, eprintln};
use clap::Args;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, RequestOptions};
use coronet_net::codec::{AdminRequest, StatsReply};
use coronet_text::{format_bytes, format_count};
use serde::Serialize;

use super::client::connect_pinned;
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const MAX_REPEATED_ROUND: Duration = Duration::from_secs(30);
const REPEAT_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct RepairArgs {
    /// Repair only this keyspace. Defaults to that of --keyspace, or else to all.
    #[arg(value_name = "KEYSPACE")]
    pub name: Option<String>,
    /// Compare every key, instead of those whose checksums differ. Reads all data.
    #[arg(long)]
    pub full: bool,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// A node that runs a round.
struct RepairingNode {
    address: String,
    client: Client,
    round: u64,
    before: StatsReply,
    now: StatsReply,
}

impl RepairingNode {
    async fn start(address: &str, client: Client, args: &RepairArgs) -> Result<Self, CliError> {
        let before = client.stats().await?;
        let keyspace = args.name.as_deref().unwrap_or_default();
        let command = AdminRequest::Repair { keyspace, is_full: args.full };
        let reply = client.admin(command, &RequestOptions::new()).await;
        let reply = reply.map_err(|error| match error.code() {
            // The client's text would name the keyspace of its connection.
            Some(ErrorCode::UnknownKeyspace) if args.name.is_some() => {
                let text = format!(
                    "unknown keyspace {keyspace:?}, or it has fifo(max), whose replicas are \
                     not compared: see `coronet keyspace ls`"
                );
                CliError::new(Exit::Unavailable, text)
            }
            _ => error.into(),
        })?;
        let round = reply.get("repair_round").unwrap_or(0);
        let now = before.clone();
        Ok(RepairingNode { address: address.to_owned(), client, round, before, now })
    }

    fn has_finished(&self) -> bool {
        self.now.get("cluster.repair_round").unwrap_or(0) >= self.round
    }

    /// Fails if the node has lost its round.
    async fn refresh_stats(&mut self) -> Result<(), String> {
        let now = self.client.stats().await.map_err(|error| error.to_string())?;
        let counters = ["cluster.repair_round", "cluster.repair_sessions"];
        let is_lost = now.get("cluster.repair_requested_round").is_some_and(|it| it < self.round);
        if is_lost || counters.iter().any(|name| now.get(name) < self.now.get(name)) {
            return Err("it has restarted".to_owned());
        }
        self.now = now;
        Ok(())
    }

    fn compute_growth(&self, name: &str) -> u64 {
        let get = |stats: &StatsReply| stats.get(&format!("cluster.{name}")).unwrap_or(0);
        get(&self.now).saturating_sub(get(&self.before))
    }
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct Summary {
    nodes: usize,
    nodes_down: usize,
    keys_repaired: u64,
    keys_failed: u64,
    /// Comparisons of a partition that did not start or did not end equal, except for failed keys.
    comparisons_failed: u64,
    bytes: u64,
}

impl Summary {
    fn format_text(&self) -> String {
        let Summary { nodes, nodes_down, keys_repaired, keys_failed, comparisons_failed, bytes } =
            self;
        let mut text = format!(
            "compared the replicas on {}: repaired {}, {} \
             listed, read and sent\n",
            format_count(nodes, "node"),
            format_count(keys_repaired, "key"),
            format_bytes(*bytes)
        );
        if *keys_failed > 0 {
            text.push_str(&format!(
                "{} still different, because a replica refused the repair; see the logs of \
                 the nodes\n",
                format_count(keys_failed, "key")
            ));
        }
        if *comparisons_failed > 0 {
            text.push_str(&format!(
                "{} of a partition failed, because a replica was down \
                 or overloaded, is being rebuilt, or still differs: repair again\n",
                format_count(comparisons_failed, "comparison")
            ));
        }
        if *nodes_down > 0 {
            text.push_str(&format!(
                "{} down: repair again once all are back\n",
                format_count(nodes_down, "node")
            ));
        }
        text
    }

    fn to_exit(&self) -> Exit {
        match self {
            Summary { nodes_down: 1.., .. } | Summary { comparisons_failed: 1.., .. } => {
                Exit::Unavailable
            }
            Summary { keys_failed: 1.., .. } => Exit::Data,
            _ => Exit::Ok,
        }
    }
}

/// `sum` returns by how much a counter has grown on all nodes.
fn count_failed_comparisons(sum: impl Fn(&str) -> u64) -> u64 {
    let unfinished = sum("repair_sessions_aborted") + sum("repair_replicas_skipped");
    // Each failed key explains at most one comparison, and is reported by itself.
    unfinished.max(sum("repair_requested_unequal").saturating_sub(sum("repair_keys_failed")))
}

pub async fn repair_replicas(client: &Client, args: &RepairArgs) -> Result<Exit, CliError> {
    if let Some(name) = &args.name {
        eprintln!("comparing only the keyspace {name}");
    }
    let summary = repeat_refused_round(|| run_round(client, args), REPEAT_DELAY).await?;
    if args.json {
        print_json(&summary)?;
    } else {
        print(summary.format_text().as_bytes())?;
    }
    Ok(summary.to_exit())
}

/// Repeats a short round whose comparisons have failed although all nodes are up: replicas refuse
/// some for a moment, as while the cluster version is raised.
async fn repeat_refused_round<F: Future<Output = Result<Summary, CliError>>>(
    mut run: impl FnMut() -> F,
    delay: Duration,
) -> Result<Summary, CliError> {
    let started = Instant::now();
    let mut summary = run().await?;
    if summary.comparisons_failed > 0
        && summary.nodes_down == 0
        && started.elapsed() < MAX_REPEATED_ROUND
    {
        tokio::time::sleep(delay).await;
        let first = std::mem::replace(&mut summary, run().await?);
        summary.keys_repaired += first.keys_repaired;
        summary.bytes += first.bytes;
    }
    Ok(summary)
}

/// Runs a round on every live node, because only one replica of each pair starts their comparison.
async fn run_round(client: &Client, args: &RepairArgs) -> Result<Summary, CliError> {
    let Some(topology) = client.topology().await? else {
        return Err(CliError::new(
            Exit::Failed,
            "this node is standalone: no replica to compare; name a cluster node with --addr",
        ));
    };
    let (alive, down): (Vec<_>, Vec<_>) = topology.nodes.iter().partition(|node| node.alive);
    let mut nodes = Vec::new();
    let mut nodes_down = down.len() + topology.missing.len();
    for node in alive {
        match connect_pinned(&node.address).await {
            Ok(client) => nodes.push(RepairingNode::start(&node.address, client, args).await?),
            // The cluster takes some seconds to notice that a node is down.
            Err(error) if error.exit == Exit::Unavailable => {
                eprintln!("{} runs no round: {}", node.address, error.message);
                nodes_down += 1;
            }
            Err(error) => return Err(error),
        }
    }
    let shows_progress = std::io::stderr().is_terminal();
    while !nodes.iter().all(RepairingNode::has_finished) {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        for node in nodes.iter_mut().filter(|node| !node.has_finished()) {
            node.refresh_stats().await.map_err(|error| {
                let text = format!(
                    "{} no longer runs its round: {error}; repair again once it is back",
                    node.address
                );
                CliError::new(Exit::Unavailable, text)
            })?;
        }
        if shows_progress {
            let running = nodes.iter().filter(|node| !node.has_finished()).count();
            let repaired: u64 =
                nodes.iter().map(|node| node.compute_growth("repair_keys_repaired")).sum();
            eprint!(
                "\r{} comparing, {} repaired  ",
                format_count(running, "node"),
                format_count(repaired, "key")
            );
        }
    }
    if shows_progress {
        eprintln!();
    }
    let sum = |name: &str| nodes.iter().map(|node| node.compute_growth(name)).sum::<u64>();
    Ok(Summary {
        nodes: nodes.len(),
        nodes_down,
        keys_repaired: sum("repair_keys_repaired"),
        keys_failed: sum("repair_keys_failed"),
        comparisons_failed: count_failed_comparisons(sum),
        bytes: sum("repair_bytes"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_that_ends_unequal_without_an_error_fails_the_repair() {
        let comparisons_failed =
            count_failed_comparisons(|name| u64::from(name == "repair_requested_unequal"));
        assert_eq!(
            Summary { comparisons_failed, ..Summary::default() }.to_exit(),
            Exit::Unavailable
        );
    }

    #[tokio::test]
    async fn refused_round_is_repeated_once_while_all_nodes_are_up() {
        for (failures, nodes_down, expected) in [
            ([0, 0, 0], 0, (Exit::Ok, 1)),
            ([5, 0, 0], 0, (Exit::Ok, 2)),
            ([5, 5, 0], 0, (Exit::Unavailable, 2)),
            ([5, 0, 0], 1, (Exit::Unavailable, 1)),
        ] {
            let round = Summary { nodes_down, keys_repaired: 1, ..Summary::default() };
            let mut rounds = failures.iter().map(|it| Summary { comparisons_failed: *it, ..round });
            let run = || std::future::ready(Ok(rounds.next().unwrap()));
            let summary = repeat_refused_round(run, Duration::ZERO).await.unwrap();
            assert_eq!((summary.to_exit(), summary.keys_repaired), expected, "{failures:?}");
        }
    }

    #[test]
    fn incomplete_repair_is_reported_in_summary() {
        let clean = Summary { nodes: 3, keys_repaired: 7, bytes: 90, ..Summary::default() };
        let text = "compared the replicas on 3 nodes: repaired 7 keys, 90 B listed, read and \
                    sent\n";
        assert_eq!(clean.format_text(), text);
        assert_eq!(clean.to_exit(), Exit::Ok);
        let aborted = Summary { comparisons_failed: 3, ..clean };
        assert!(aborted.format_text().contains("3 comparisons of a partition failed"));
        assert_eq!(aborted.to_exit(), Exit::Unavailable);
        let text = Summary { nodes_down: 1, keys_failed: 2, ..clean }.format_text();
        assert!(text.contains("2 keys still differ") && text.contains("1 node down"), "{text}");
    }
}
