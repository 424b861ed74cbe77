//! Finds keys that two clusters have before they are paired, as a restore leaves them.
//!
//! Restored values have new actors, so regions would merge them with their originals.

use anstream::eprintln;
use coronet_net::ErrorCode;
use coronet_net::client::{Client, ClientError};
use coronet_relay::RegionView;
use coronet_ring::causality::context::count_entries;
use coronet_text::escape_bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::common::exit::CliError;

const MAX_KEYS_PER_TURN: usize = 1000;
const MAX_READS_IN_FLIGHT: usize = 16;

/// Such regions have the same keys by replication.
pub(super) fn has_common_partner(home: &RegionView, other: &RegionView) -> bool {
    home.regions().partners.keys().any(|id| other.regions().partners.contains_key(id))
}

pub(super) async fn refuse_common_keys(
    home: &Client,
    other: &Client,
    view: &RegionView,
) -> Result<(), CliError> {
    match describe_common_key(home, other, view).await {
        Ok(None) => Ok(()),
        Ok(Some(key)) => Err(CliError::usage(format!(
            "both clusters have {key}, so values would become siblings and counters add up; if one \
             is a copy or was restored, start it on empty data directories, add it, and use \
             `coronet restore --from-region`; for independent data, add --merge"
        ))),
        // Scripts of earlier releases have only the right admin.
        Err(error) if error.code() == Some(ErrorCode::Denied) => {
            eprintln!(
                "warning: cannot look for keys that both clusters have, whose counters would add \
                 up: {error}"
            );
            Ok(())
        }
        Err(error) => {
            let text = format!(
                "cannot look for keys that both clusters have (--merge skips that): {error}"
            );
            Err(CliError::new(CliError::from(error).exit, text))
        }
    }
}

async fn describe_common_key(
    home: &Client,
    other: &Client,
    view: &RegionView,
) -> Result<Option<String>, ClientError> {
    let theirs = other.keyspaces().await?;
    let mut shared = home.keyspaces().await?;
    shared.retain(|ours| view.state.keyspaces.contains_key(&ours.id));
    shared.retain(|ours| theirs.iter().any(|keyspace| keyspace.name == ours.name));
    for name in shared.iter().map(|keyspace| &keyspace.name) {
        if let Some(key) = find_common_key(&home.keyspace(name), &other.keyspace(name)).await? {
            return Ok(Some(format!("the key \"{}\" in {name}", escape_bytes(&key))));
        }
    }
    Ok(None)
}

/// Lists the clusters in turns until one has no more keys, so the smaller one bounds the work and
/// no key with a value in both is missed.
async fn find_common_key(home: &Client, other: &Client) -> Result<Option<Vec<u8>>, ClientError> {
    let mut sides = [(home.list(b""), other), (other.list(b""), home)];
    let mut is_complete = false;
    while !is_complete {
        for (listing, read) in &mut sides {
            let mut keys = Vec::new();
            while keys.len() < MAX_KEYS_PER_TURN
                && let Some(entry) = listing.next().await?
            {
                keys.push(entry.key);
            }
            is_complete |= keys.len() < MAX_KEYS_PER_TURN;
            if let Some(key) = find_known_key(keys, read).await? {
                return Ok(Some(key));
            }
        }
    }
    Ok(None)
}

/// A key for which `read` has a value or a tombstone.
async fn find_known_key(keys: Vec<Vec<u8>>, read: &Client) -> Result<Option<Vec<u8>>, ClientError> {
    let reads = stream::iter(keys).map(|key| async move {
        let found = read.get(&key).await;
        found.map(|found| (count_entries(found.context.as_ref()) > 0).then_some(key))
    });
    let known =
        reads.buffered(MAX_READS_IN_FLIGHT).try_filter_map(|key| std::future::ready(Ok(key)));
    std::pin::pin!(known).try_next().await
}
