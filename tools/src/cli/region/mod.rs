//! `coronet region`: pairs clusters as regions, shows their lag, and runs their relays.
//!
//! `add` and `remove` change only the topology of the region at `--addr`. Two regions exchange
//! objects while each lists the other, so either operator can end that alone.

mod keyspaces;
mod overlap;
mod relay_env;
pub(super) mod restore;
mod status;
mod time_offset;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use anstream::eprintln;
use clap::Subcommand;
use coronet_net::client::Client;
use coronet_net::codec::ClusterRequest;
use coronet_ring::region::partners::{RegionCommand, RegionError};
use coronet_ring::topology::{ClusterVersion, Command};
use futures_util::future::join;

use super::client::connect_pinned;
use super::cluster_change::send_change;
use super::confirm::require_consent;
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};
use coronet_relay::{RegionView, Relay, RelayError};
use relay_env::TokioRelayEnv;
pub(super) use status::RegionStatus;

#[derive(Debug, Subcommand)]
pub enum RegionAction {
    /// Replicate with another cluster, or change its addresses. Run it in both regions.
    Add {
        /// Call the other region by this name.
        name: String,
        /// Let relays connect to these of its nodes.
        #[arg(value_name = "HOST:PORT,..")]
        addresses: String,
        /// Add a new region without asking.
        #[arg(long)]
        yes: bool,
        /// Add it although both clusters have the same keys: their values become siblings, and
        /// their counters add up.
        #[arg(long)]
        merge: bool,
    },
    /// Stop replicating with a region permanently, and collect tombstones without it.
    Remove {
        name: String,
        /// Confirm that its writes that have not arrived are lost, and that it can never return.
        #[arg(long)]
        yes: bool,
    },
    /// Show how far this region is behind each other one. Exits with code 5 if no relay is active,
    /// or a lag exceeds 5 minutes.
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Fetch the writes of the other regions until stopped. Further relays of a region stand by.
    Relay,
}

impl From<RelayError> for CliError {
    fn from(error: RelayError) -> CliError {
        CliError::new(Exit::Failed, error.to_string())
    }
}

pub async fn run(addr: &str, action: &RegionAction) -> Result<Exit, CliError> {
    match action {
        RegionAction::Add { name, addresses, yes, merge } => {
            add_region(addr, name, addresses, *yes, *merge).await?
        }
        RegionAction::Remove { name, .. } => remove_region(addr, name).await?,
        RegionAction::Status { json } => {
            let (client, home) = connect_region(addr).await?;
            let exit = print_status(&RegionStatus::new(&home), *json)?;
            // A monitoring script must not wait for a region that is cut off.
            if !json {
                let times = time_offset::list_warnings(&client, &home);
                let (times, keyspaces) =
                    join(times, keyspaces::list_warnings(&client, &home)).await;
                for warning in times.iter().chain(&keyspaces) {
                    eprintln!("warning: {warning}");
                }
            }
            return Ok(exit);
        }
        RegionAction::Relay => run_relay(addr).await?,
    }
    Ok(Exit::Ok)
}

/// Fails at the start if a node refuses the relay, but waits for nodes that are down.
async fn run_relay(addr: &str) -> Result<(), CliError> {
    if let Err(error) = connect_region(addr).await
        && !matches!(error.exit, Exit::Unavailable | Exit::InDoubt)
    {
        return Err(error);
    }
    let random = RandomState::new().hash_one(std::process::id());
    let env = TokioRelayEnv::new(addr);
    let relay = Relay::new(&env, addr, random);
    join(relay.run(), time_offset::log_warnings(&env, addr)).await;
    Ok(())
}

async fn connect_region(addr: &str) -> Result<(Client, RegionView), CliError> {
    let client = connect_pinned(addr).await?;
    let view = fetch_view(&client).await?;
    Ok((client, view))
}

async fn fetch_view(client: &Client) -> Result<RegionView, CliError> {
    let reply = client.call_cluster(ClusterRequest::RegionState { known_version: 0 }).await?;
    Ok(RegionView::decode(&reply, None)?)
}

/// A new cluster serves a moment before its log has committed its cluster version.
const FIRST_RAISE_TIMEOUT: Duration = Duration::from_secs(5);

const RISKS: &str = "deleted keys return in all regions if one was filled from an old backup \
    without --from-region, starts on old copies of its data directories, or restores a node of a \
    keyspace with N = 1; start such nodes empty instead";

async fn add_region(
    addr: &str,
    name: &str,
    addresses: &str,
    has_yes: bool,
    can_merge: bool,
) -> Result<(), CliError> {
    let (client, home) = connect_region(addr).await?;
    let (partner_client, mut partner) = connect_region(addresses).await?;
    let deadline = Instant::now() + FIRST_RAISE_TIMEOUT;
    while partner.cluster_version() < ClusterVersion::OLDEST && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
        partner = fetch_view(&partner_client).await?;
    }
    if partner.id() == home.id() {
        let text = format!("{addresses} is this cluster or a copy of it: name another cluster");
        return Err(CliError::usage(text));
    }
    if partner.regions().removed.contains(&home.id()) {
        return Err(CliError::usage(format!(
            "{addresses} has removed this region: bootstrap it again on empty data directories"
        )));
    }
    if !home.regions().partners.contains_key(&partner.id())
        && home.regions().removed.iter().any(|id| partner.has_ever_paired_with(id))
    {
        return Err(CliError::usage(format!(
            "{addresses} has the data of a region that was removed here, with keys deleted since: \
             bootstrap it again on empty data directories"
        )));
    }
    if home.regions().removed.contains(&partner.id()) {
        return Err(CliError::usage(RegionError::Removed.to_string()));
    }
    if partner.cluster_version() < ClusterVersion::OLDEST {
        let version = partner.cluster_version();
        return Err(CliError::usage(format!(
            "{addresses} has cluster version {version}: upgrade it first, and start more than \
             half of its nodes"
        )));
    }
    home.check_partitions(&partner)?;
    if !home.regions().partners.contains_key(&partner.id()) {
        if !can_merge && !overlap::has_common_partner(&home, &partner) {
            overlap::refuse_common_keys(&client, &partner_client, &home).await?;
        }
        require_consent(RISKS, "add the region?", has_yes)?;
    }
    let command = partner.build_addition(name, addresses);
    if !home.regions().has_applied(&command) {
        send_change(&client, &Command::Region(command)).await?;
    }
    let next = match partner.regions().partners.contains_key(&home.id()) {
        true => "run `coronet region relay` in each region",
        false => "now add this region there",
    };
    print(format!("added region {name}; {next}\n").as_bytes())
}

async fn remove_region(addr: &str, name: &str) -> Result<(), CliError> {
    let (client, home) = connect_region(addr).await?;
    let id = home.regions().find_partner(name).ok_or_else(|| {
        CliError::usage(format!("there is no region {name}: see `coronet region status`"))
    })?;
    send_change(&client, &Command::Region(RegionCommand::Remove(id))).await?;
    print(format!("removed region {name}; remove it in all other regions, too\n").as_bytes())
}

fn print_status(status: &RegionStatus, json: bool) -> Result<Exit, CliError> {
    match status.format_text() {
        _ if json => print_json(status)?,
        text if text.is_empty() => print(b"no other regions: see `coronet region add --help`\n")?,
        text => print(text.as_bytes())?,
    }
    Ok(if status.is_relay_missing() || status.is_late() { Exit::Unavailable } else { Exit::Ok })
}
