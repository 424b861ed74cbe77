//! `coronet truncate`: deletes all keys of a keyspace, which retains its name and settings.

use clap::Args;
use coronet_net::client::{Client, ClientError};
use coronet_ring::leaves::split_into_waves;
use futures_util::stream::{FuturesUnordered, TryStreamExt};

use super::confirm::require_consent;
use super::print;
use crate::common::exit::CliError;

/// Of so many keys, most waves are full.
const PAGE_KEYS: usize = 10_000;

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
    let mut count = 0;
    match delete_keys(&client.keyspace(name), &mut count).await.map_err(CliError::from) {
        Ok(()) => print(format!("deleted {count} keys of {name}\n").as_bytes()),
        Err(error) if count == 0 => Err(error),
        Err(error) => {
            let text = format!(
                "{error}; at least {count} keys are deleted, run the command again for the rest"
            );
            Err(CliError::new(error.exit, text))
        }
    }
}

async fn delete_keys(client: &Client, count: &mut u64) -> Result<(), ClientError> {
    let (mut listing, mut has_more) = (client.list(b""), true);
    while has_more {
        let mut page = Vec::new();
        while has_more && page.len() < PAGE_KEYS {
            let listed = listing.next().await?;
            has_more = listed.is_some();
            page.extend(listed.map(|it| it.key));
        }
        for wave in split_into_waves(page) {
            let mut deletions =
                FuturesUnordered::from_iter(wave.iter().map(|key| client.delete(key)));
            while tokio::task::unconstrained(deletions.try_next()).await?.is_some() {
                *count += 1;
            }
        }
    }
    Ok(())
}
