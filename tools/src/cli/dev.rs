//! `coronet dev`: adds, kills and restarts nodes of `coronetd dev --nodes N`.

use std::time::{Duration, Instant};

use coronet_net::client::Client;
use coronet_server::daemon::{DevCommand, DevCommandError};

use super::client::connect_pinned;
use super::cluster_change::{self, ChangeArgs, ClusterCommand, CommitArgs};
use super::print;
use crate::common::exit::{CliError, Exit};

/// How long a new node may take to reach all others.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `addr` begins with the address of the cluster's first node, which need not run.
pub async fn run(addr: &str, command: DevCommand) -> Result<Exit, CliError> {
    let port = addr.split(',').next().and_then(|first| first.rsplit_once(':')?.1.parse().ok());
    let node = command.send(port.unwrap_or(coronet_net::DEFAULT_PORT)).map_err(|error| {
        let exit = match error {
            DevCommandError::Unreachable { .. } => Exit::Unavailable,
            DevCommandError::Refused(_) => Exit::Failed,
        };
        CliError::new(exit, error.to_string())
    })?;
    let verb = if matches!(command, DevCommand::Kill { .. }) { "killed" } else { "started" };
    print(format!("{verb} the node at {node}\n").as_bytes())?;
    if command != DevCommand::Add {
        return Ok(Exit::Ok);
    }
    let client = connect_pinned(&node).await?;
    // With a node down the change still begins, and the plan says what it waits for.
    let wait = wait_for_links(&client).await?;
    let commit =
        ClusterCommand::Commit(CommitArgs { change: ChangeArgs::default(), wait, yes: false });
    cluster_change::run(&client, &commit).await
}

/// Returns whether the node has reached all others in time.
async fn wait_for_links(client: &Client) -> Result<bool, CliError> {
    let started = Instant::now();
    while started.elapsed() < LINK_TIMEOUT {
        if client.topology().await?.is_some_and(|seen| seen.nodes.iter().all(|node| node.alive)) {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
