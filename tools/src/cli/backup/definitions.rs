//! Gives the target of a restore the keyspaces of the backup.

use anstream::eprintln;
use coronet_backup::catalog::{Catalog, KeyspaceSettings};
use coronet_backup::keyspaces::{UnalteredDefault, restore_definition};
use coronet_ring::keyspace::DEFAULT_NAME;

use super::transport::ClientTransport;
use crate::common::exit::CliError;

const ACCEPTANCE: &str = "to keep it as it is, run `coronet keyspace set default --r quorum`";

/// `into` renames the only keyspace of the catalog.
pub async fn restore_definitions(
    transport: &ClientTransport,
    catalog: &Catalog,
    into: Option<&str>,
) -> Result<(), CliError> {
    let keyspaces = catalog.keyspaces.iter().map(|(name, saved)| (into.unwrap_or(name), saved));
    // It comes first, so that a refusal leaves the target unchanged.
    if let Some((_, saved)) = keyspaces.clone().find(|(name, _)| *name == DEFAULT_NAME) {
        restore_default(transport, saved).await?;
    }
    for (name, saved) in keyspaces {
        let settings = restore_definition(transport, name, saved, catalog.count_members()).await?;
        match settings == *saved {
            true => eprintln!("keyspace {name} has {settings}"),
            false => eprintln!("keyspace {name} has {settings}; the backup has {saved}"),
        }
    }
    Ok(())
}

/// Every cluster has this keyspace, so its settings are a choice only once a client has set them.
async fn restore_default(
    transport: &ClientTransport,
    saved: &KeyspaceSettings,
) -> Result<(), CliError> {
    // Another part of the restore defines before it writes, so look for keys first.
    let first_key = transport.cluster.list(b"").next().await;
    let Some(default) = UnalteredDefault::find(transport, saved).await? else { return Ok(()) };
    let (present, wanted) = (default.present.replicas(), default.wanted_replicas);
    if present < wanted {
        return Err(CliError::usage(format!(
            "keyspace default has n={present}, the backup has n={}: first run `coronet cluster \
             commit --replicas default={wanted} --wait`; {ACCEPTANCE}",
            saved.replicas()
        )));
    }
    if default.wanted == default.present {
        return Ok(());
    }
    // New settings, such as a time to live, would also apply to the keys of other clients.
    if first_key?.is_some() {
        return Err(CliError::usage(format!(
            "keyspace default has keys, so the restore cannot give it the saved settings ({}): \
             set them with `coronet keyspace set default`; {ACCEPTANCE}",
            default.wanted
        )));
    }
    Ok(default.alter(transport).await?)
}
