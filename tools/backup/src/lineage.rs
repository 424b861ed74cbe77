//! Tells the cluster of a repository from other clusters and from copies of itself.
//!
//! Their scheduled backups would displace its own, and their changes would enter its log. A copy
//! has the node ids of its original, so only `cluster detach` or its addresses reveal it.

use std::fmt;
use std::net::IpAddr;

use coronet_net::client::ClientError;
use coronet_ring::gossip::snapshot;
use serde::{Deserialize, Serialize};

use super::catalog::{NodeCopy, StoredCatalog};
use super::{BackupError, Result};

/// The machine of nodes that advertise a loopback address, as most standalone nodes do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Host {
    /// The name of the command's own machine.
    Local(String),
    /// The host that the command has dialed.
    Remote(String),
}

impl Host {
    /// `addr` is what the command has dialed, and `machine` where it runs.
    pub fn new(addr: &str, machine: &str) -> Self {
        match is_local(addr) {
            true => Host::Local(machine.to_owned()),
            false => Host::Remote(split_host(addr).to_owned()),
        }
    }

    /// Others may dial a machine under another name than its own, so only like names compare.
    fn contradicts(&self, other: &Host) -> bool {
        match (self, other) {
            (Host::Local(a), Host::Local(b)) | (Host::Remote(a), Host::Remote(b)) => a != b,
            _ => false,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Host::Local(name) | Host::Remote(name)) = self;
        f.write_str(name)
    }
}

fn split_host(address: &str) -> &str {
    match address.strip_prefix('[') {
        Some(rest) => rest.split_once(']').map_or(rest, |(host, _)| host),
        None if address.parse::<IpAddr>().is_ok() => address,
        None => address.split_once(':').map_or(address, |(host, _)| host),
    }
}

fn is_local(address: &str) -> bool {
    let host = split_host(address);
    host == "localhost"
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
}

/// What identifies a running cluster.
pub(super) struct Lineage {
    /// See [`StoredCatalog::detached_as`].
    pub detached_as: Option<u64>,
    /// `None` if the addresses of the members name their machines.
    pub host: Option<Host>,
    is_standalone: bool,
    /// Id and client address of each.
    members: Vec<(String, String)>,
}

impl Lineage {
    /// `view` is a node's encoded view of its cluster.
    pub fn decode(view: &[u8], host: Option<&Host>) -> Result<Self> {
        let view = snapshot::decode(view)
            .map_err(|error| ClientError::Protocol(format!("the cluster view {error}")))?;
        let topology = view.decode_topology();
        let members = view.delta.members.iter();
        let members: Vec<_> = members
            .filter(|member| topology.as_ref().is_none_or(|known| !known.is_removed(member.id)))
            .map(|member| (member.id.to_string(), member.client_address.clone()))
            .collect();
        Ok(Lineage {
            detached_as: view.is_detached().then_some(view.cluster.bootstrap_hash),
            host: host.filter(|_| members.iter().all(|(_, address)| is_local(address))).cloned(),
            is_standalone: view.cluster.is_standalone(),
            members,
        })
    }

    /// Fails unless a node of the backup is still a member at the same address.
    pub fn check_backup(&self, stored: &StoredCatalog) -> Result<()> {
        let catalog = &stored.catalog;
        let find_address = |copy: &NodeCopy| {
            self.members.iter().find(|(id, _)| *id == copy.id).map(|(_, address)| address)
        };
        let known = catalog.nodes.iter().filter_map(|it| Some((&it.address, find_address(it)?)));
        let known: Vec<_> = known.collect();
        let is_former_member = self.is_standalone && catalog.count_members() > 1;
        let is_related = stored.detached_as == self.detached_as && !is_former_member;
        let Some((old, new)) = known.first().filter(|_| is_related) else {
            return Err(BackupError::OtherCluster(catalog.name.clone()));
        };
        let (old, new) = match (&stored.host, &self.host) {
            (Some(old), Some(new)) if old.contradicts(new) => (old.to_string(), new.to_string()),
            _ if known.iter().any(|(old, new)| old == new) => return Ok(()),
            _ => (old.to_string(), new.to_string()),
        };
        Err(BackupError::Moved { backup: catalog.name.clone(), old, new })
    }
}
