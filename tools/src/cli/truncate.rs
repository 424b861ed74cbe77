//! `coronet truncate`: deletes all keys of a keyspace, which retains its name and settings.

use clap::Args;
use coronet_net::client::{Client, ClientError};
use futures_util::stream::{self, TryStreamExt};

use super::confirm::require_consent;
use super::print;
use crate::common::exit::CliError;

const MAX_PENDING_DELETIONS: usize = 128;

#[derive(Debug, Args)]
pub struct TruncateArgs {
    /// Name of the keyspace.
    #[arg(value_name = "KEYSPACE")]
    pub name: String,
    /// Confirm that the data is lost.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn truncate_keyspace(
    client: &Client,
    args: &TruncateArgs,
) -> Result<(), CliError> {
    let name = &args.name;
    let loss = format!("this deletes all keys of {name} on all nodes");
    require_consent(&loss, "delete them?", args.yes)?;
    let client = &client.keyspace(name);
    let keys = stream::try_unfold(client.list(b""), async |mut listing| {
        Ok::<_, ClientError>(listing.next().await?.map(|listed| (listed.key, listing)))
    });
    let deletions = keys.map_ok(|key| async move { client.delete(&key).await });
    let mut deletions = std::pin::pin!(deletions.try_buffer_unordered(MAX_PENDING_DELETIONS));
    let mut count = 0_u64;
    loop {
        match tokio::task::unconstrained(deletions.try_next()).await.map_err(CliError::from) {
            Ok(Some(_)) => count += 1,
            Ok(None) => return print(format!("deleted {count} keys of {name}\n").as_bytes()),
            Err(error) if count == 0 => return Err(error),
            Err(error) => {
                let text = format!(
                    "{error}; at least {count} keys are deleted, run the command again for the rest"
                );
                return Err(CliError::new(error.exit, text));
            }
        }
    }
}
