//! What `coronet restore` does in a cluster with partners: waits for their writes, or fills it.

use std::time::{Duration, Instant};

use anstream::eprintln;
use coronet_backup::Transport;
use coronet_backup::reader::{BackupObject, BackupReader};
use coronet_backup::restore::{RestoreOptions, RestoreProgress, write_objects};
use coronet_net::ErrorCode;
use coronet_net::client::Client;
use coronet_net::codec::ClusterRequest;
use coronet_relay::{Fill, FillOutcome, RegionView};
use coronet_ring::KeyspaceId;
use coronet_ring::region::RegionId;
use coronet_ring::region::partners::Partner;

use super::relay_env::TokioRelayEnv;
use super::{connect_region, fetch_view};
use crate::common::exit::{CliError, Exit};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A relay learns of a new keyspace within 250 ms; until then its lag does not cover it.
const KEYSPACE_DELAY: Duration = Duration::from_secs(2);
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// A standby becomes active after 5 s.
const RELAY_TIMEOUT: Duration = Duration::from_secs(7);

pub async fn has_partners(client: &Client) -> Result<bool, CliError> {
    match client.call_cluster(ClusterRequest::RegionState { known_version: 0 }).await {
        // A standalone node.
        Err(error) if error.code() == Some(ErrorCode::InvalidArgument) => Ok(false),
        reply => Ok(!RegionView::decode(&reply?, None)?.regions().partners.is_empty()),
    }
}

/// Waits until this region has all that its partners have now. A key that is restored before its
/// original arrives would count twice.
pub async fn wait_for_partners(client: &Client) -> Result<(), CliError> {
    eprintln!("waiting for the writes of the other regions");
    let started_at = Instant::now();
    loop {
        let waited = started_at.elapsed();
        let view = fetch_view(client).await?;
        let report = &view.state.report;
        let is_behind = |id| report.lags.get(id).is_none_or(|lag| *lag + KEYSPACE_DELAY > waited);
        let Some((_, partner)) = view.regions().partners.iter().find(|(id, _)| is_behind(*id))
        else {
            return Ok(());
        };
        if waited > if report.has_active_relay() { ARRIVAL_TIMEOUT } else { RELAY_TIMEOUT } {
            let name = &partner.name;
            let text = format!(
                "not all writes of region {name} have arrived, so restored values could count \
                 twice: to fill a new region, add --from-region {name}; otherwise let the relay \
                 catch up (`coronet region status`), or accept that with --without-regions"
            );
            return Err(CliError::new(Exit::Unavailable, text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A region and the partner whose backup fills it.
pub struct FillTarget<'a> {
    addr: &'a str,
    partner_id: RegionId,
    partner: Partner,
    partner_view: RegionView,
}

impl<'a> FillTarget<'a> {
    /// Fails unless the region at `addr` and its partner `name` have added each other.
    pub async fn find(addr: &'a str, name: &str) -> Result<Self, CliError> {
        let not_paired = || {
            CliError::usage(format!(
                "this cluster is not paired with {name}: first run `coronet region add` in both"
            ))
        };
        let (_, home) = connect_region(addr).await?;
        let partner_id = home.regions().find_partner(name).ok_or_else(not_paired)?;
        let partner = home.regions().partners[&partner_id].clone();
        let (_, partner_view) = connect_region(&partner.addresses).await?;
        if !partner_view.regions().partners.contains_key(&home.id()) {
            return Err(not_paired());
        }
        Ok(FillTarget { addr, partner_id, partner, partner_view })
    }

    /// False if the partner has dropped the keyspace, or it uses fifo(max).
    pub fn is_replicated(&self, keyspace: &str) -> bool {
        self.partner_view.state.keyspaces.contains_key(&KeyspaceId::of(keyspace))
    }

    /// Counts the keys that the partner has changed as `kept`.
    pub async fn fill_objects(
        &self,
        transport: &impl Transport,
        reader: &BackupReader,
        options: &RestoreOptions,
        progress: &RestoreProgress,
    ) -> Result<(), CliError> {
        let env = TokioRelayEnv::new(self.addr);
        let fill = Fill::new(&env, self.addr, self.partner_id, &self.partner);
        let write = async |found: BackupObject<'_>| {
            let keyspace = KeyspaceId::of(found.keyspace);
            let counter = match fill.offer_object(keyspace, &found.key, &found.object).await {
                Ok(FillOutcome::Imported) => &progress.restored,
                Ok(FillOutcome::Outdated) => &progress.kept,
                Ok(FillOutcome::TooLarge) => {
                    progress.first_too_large.get_or_init(|| found.key);
                    &progress.too_large
                }
                Ok(_) => return Ok(()),
                Err(error) => return Err(CliError::new(Exit::Unavailable, error.to_string())),
            };
            counter.update(|count| count + 1);
            Ok(())
        };
        fill.stay_connected(write_objects(transport, reader, options, write)).await
    }
}
