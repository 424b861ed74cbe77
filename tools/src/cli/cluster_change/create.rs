//! `coronet cluster create`: founds a cluster of the initial nodes that wait for it.

use std::time::{Duration, Instant};

use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError};
use coronet_net::codec::ClusterRequest;
use coronet_net::report::HEALTHY;
use coronet_text::format_count;

use super::view::ClusterView;
use crate::cli::print;
use crate::common::exit::{CliError, Exit};

/// Initial nodes that have just started find each other within 3 s.
const NODES_TIMEOUT: Duration = Duration::from_secs(10);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn create_cluster(client: &Client) -> Result<(), CliError> {
    let started = Instant::now();
    while let Err(error) = client.call_cluster(ClusterRequest::Create).await {
        let ClientError::Server { code: ErrorCode::NotEnoughReplicas, text, .. } = &error else {
            return Err(error.into());
        };
        if started.elapsed() >= NODES_TIMEOUT {
            let text = format!("{text}; read the logs of the nodes, then run this again");
            return Err(CliError::new(Exit::Unavailable, text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    loop {
        match count_serving_nodes(client).await {
            Ok(nodes) => {
                let text = format!("founded a cluster of {}\n", format_count(nodes, "node"));
                return print(text.as_bytes());
            }
            Err(cause) if started.elapsed() >= READY_TIMEOUT => {
                let text = format!("the founding has begun, but {cause}; see `coronet status`");
                return Err(CliError::new(Exit::InDoubt, text));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Fails until this node is ready, and all have the first topology.
async fn count_serving_nodes(client: &Client) -> Result<usize, String> {
    let failed = |error: CliError| format!("the node does not answer: {error}");
    let readiness = client.readiness().await.map_err(|error| failed(error.into()))?;
    if readiness != HEALTHY {
        return Err(format!("the node is not ready: {readiness}"));
    }
    let view = ClusterView::fetch(client).await.map_err(failed)?;
    let nodes = view.topology.nodes();
    let has_topology = |node| view.member(node).is_some_and(|member| member.topology > 0);
    match nodes.iter().find(|node| !view.reachable.contains(node) || !has_topology(**node)) {
        Some(node) => Err(format!("{} has not confirmed it", view.name(*node))),
        None => Ok(nodes.len()),
    }
}
