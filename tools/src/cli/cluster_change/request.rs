//! Sends a change of the topology.

use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError};
use coronet_net::codec::ClusterRequest;
use coronet_ring::topology::Command;

use crate::common::exit::CliError;

/// Makes one attempt: the node waits 8 s for the voters, so a second one would end in a timeout
/// that hides the node's answer.
pub(in crate::cli) async fn send_change(
    client: &Client,
    command: &Command,
) -> Result<(), CliError> {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    client.call_cluster(ClusterRequest::Change(&encoded)).await.map(drop).map_err(explain_failure)
}

fn explain_failure(error: ClientError) -> CliError {
    let text = match &error {
        // The node says what is in doubt, and what to do.
        ClientError::Server { code: ErrorCode::InDoubt, text, .. } => text.clone(),
        ClientError::Timeout { .. } => {
            "the node has not answered, so the change may have begun or \
            be pending: see `coronet cluster status`"
                .to_owned()
        }
        _ => return error.into(),
    };
    CliError::new(CliError::from(error).exit, text)
}
