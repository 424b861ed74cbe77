//! Compares the keyspaces of regions, each of which changes and drops its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_net::client::{Client, ClientError};
use coronet_net::codec::KeyspaceInfo;
use coronet_relay::{RegionView, is_scratch_keyspace};
use coronet_ring::region::partners::Partner;
use futures_util::future::join_all;

use crate::cli::client::configure_client;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
/// The settings by which regions with the same writes would return different values.
const COMPARED_SETTINGS: [&str; 3] = ["conflicts", "ttl", "compaction"];

/// Omits a partner that does not respond, which the comparison of the times reports.
pub(super) async fn list_warnings(home: &Client, view: &RegionView) -> Vec<String> {
    let comparisons = view.regions().partners.values().map(|partner| {
        tokio::time::timeout(COMPARISON_TIMEOUT, Box::pin(compare_keyspaces(home, partner)))
    });
    join_all(comparisons).await.into_iter().flatten().flatten().flatten().collect()
}

async fn compare_keyspaces(home: &Client, partner: &Partner) -> Result<Vec<String>, ClientError> {
    let builder = configure_client().pinned().connect_timeout(CONNECT_TIMEOUT);
    let theirs = builder.connect(partner.addresses.as_str()).await?.keyspaces().await?;
    let ours = home.keyspaces().await?;
    let region = &partner.name;
    let mut warnings = Vec::new();
    for theirs in theirs.iter().filter(|keyspace| !is_scratch_keyspace(&keyspace.name)) {
        let name = &theirs.name;
        let Some(ours) = ours.iter().find(|keyspace| keyspace.name == *name) else {
            warnings.push(format!(
                "keyspace {name} of region {region} is not in this region; the relay creates it, \
                 unless it was dropped here or has the policy fifo(max)"
            ));
            continue;
        };
        let [here, there] = [ours, theirs].map(select_settings);
        for setting in BTreeSet::from_iter(here.keys().chain(there.keys())) {
            let [here, there] =
                [&here, &there].map(|it| it.get(setting).copied().unwrap_or("default"));
            if here != there {
                warnings.push(format!(
                    "keyspace {name} has {setting}={here} here and {setting}={there} in region \
                     {region}, so reads can differ; run `coronet keyspace set` in each region"
                ));
            }
        }
    }
    Ok(warnings)
}

/// Of the compaction policies, only FIFO bears on the values.
fn select_settings(keyspace: &KeyspaceInfo) -> BTreeMap<&str, &str> {
    let settings = keyspace.settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let compared = settings.filter(|(name, _)| COMPARED_SETTINGS.contains(name));
    compared.filter(|(name, value)| *name != "compaction" || value.contains("fifo")).collect()
}
