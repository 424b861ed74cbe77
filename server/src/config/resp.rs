//! The port for Redis clients: `listen.resp` and the settings `resp.*`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use coronet_front_end::Transactions;
use coronet_front_end::view::{Endpoint, Figures, NodeView};
use coronet_ring::NodeId;
use coronet_ring::rpc::RespAddress;
use toml::Value;

use super::setting::Setting;
use super::value::{read_text, read_word};
use super::{Config, PeerAddress};
use crate::node::RespSettings;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RespConfig {
    /// `listen.resp`: not served by default.
    pub address: Option<SocketAddr>,
    /// `resp.advertise_address`
    pub advertise_address: Option<PeerAddress>,
    /// `resp.consistency`
    pub is_available: bool,
    /// `resp.databases`
    pub has_linearizable_databases: bool,
    /// `resp.scripts`
    pub has_scripts: bool,
    /// `resp.discovery`
    pub has_discovery: bool,
    /// `resp.transactions`
    pub transactions: Transactions,
}

impl Default for RespConfig {
    fn default() -> Self {
        RespConfig {
            address: None,
            advertise_address: None,
            is_available: false,
            has_linearizable_databases: false,
            has_scripts: true,
            has_discovery: true,
            transactions: Transactions::default(),
        }
    }
}

/// Sets `field` to whether the value is the word `chosen`.
fn set_choice(
    field: &mut bool,
    value: &Value,
    words: [&str; 2],
    chosen: &str,
) -> Result<(), String> {
    let word = Some(read_word(value)).filter(|word| words.contains(&word.as_str()));
    *field = word.ok_or_else(|| format!("must be {:?} or {:?}", words[0], words[1]))? == chosen;
    Ok(())
}

pub(super) const CONSISTENCY: Setting = Setting::new("resp.consistency", |config, value| {
    set_choice(&mut config.resp.is_available, value, ["ordered", "available"], "available")
})
.default("ordered")
.help(
    "ordered gives the Redis commands on a key one order, and needs a majority of its replicas. \
     With available they are plain requests: faster, but INCR can repeat a number.",
);

pub(super) const TRANSACTIONS: Setting = Setting::new("resp.transactions", |config, value| {
    config.resp.transactions = match read_word(value).as_str() {
        "atomic" => Transactions::Atomic,
        "repeatable" => Transactions::Repeatable,
        "all" => Transactions::All,
        _ => return Err(r#"must be "atomic", "repeatable" or "all""#.to_owned()),
    };
    Ok(())
})
.default("repeatable")
.help(
    "Which Redis transactions run: only the atomic ones, which name one key; also those that are \
     repeatable after a failure; or all.",
);

pub(super) const DATABASES: Setting = Setting::new("resp.databases", |config, value| {
    set_choice(
        &mut config.resp.has_linearizable_databases,
        value,
        ["as_defined", "linearizable"],
        "linearizable",
    )
})
.default("as_defined")
.help(
    "linearizable makes the keyspaces default and db1 to db15 linearizable, for all \
         protocols and on all nodes.",
);

pub(super) const DISCOVERY: Setting = Setting::new("resp.discovery", |config, value| {
    set_choice(&mut config.resp.has_discovery, value, ["cluster", "none"], "cluster")
})
.default("cluster")
.help("How Redis clients find the nodes: by the command cluster, or none, as behind a proxy.");

pub(super) const SCRIPTS: Setting = Setting::new("resp.scripts", |config, value| {
    set_choice(&mut config.resp.has_scripts, value, ["on", "off"], "on")
})
.default("on")
.help("Whether the Redis clients of this node may send scripts: on or off.");

pub(super) const ADVERTISE_ADDRESS: Setting = Setting::new(
    "resp.advertise_address",
    |config, value| {
        let address: PeerAddress = read_text(value)?.parse()?;
        if address.is_unspecified() {
            return Err("use a host that clients can dial".to_owned());
        }
        config.resp.advertise_address = Some(address);
        Ok(())
    },
)
.example("db1.example:4720")
.help(
    "Where Redis cluster clients reach this node, if not where its other clients do. It should lead \
     to listen.clients.",
);

/// What the node tells Redis clients until it has figures and knows the other nodes.
/// `listening`, `clients`: the bound addresses for Redis and for the binary protocol.
pub(crate) fn build_first_view(
    config: &Config,
    node: NodeId,
    listening: SocketAddr,
    clients: SocketAddr,
) -> NodeView {
    let address = derive_address(config, listening, clients);
    let is_unknown =
        listening.ip().is_unspecified() && !config.cluster.is_clustered() && address.is_loopback();
    // Clients take an empty host for the one that they have dialed.
    let host = if is_unknown { String::new() } else { address.host() };
    let me = Endpoint { node, address: RespAddress { host, port: address.port() } };
    let serving = if config.cluster.is_clustered() { Vec::new() } else { vec![me.clone()] };
    NodeView {
        me,
        is_standalone: !config.cluster.is_clustered(),
        serving: config.resp.has_discovery.then_some(serving),
        shares_version: 0,
        are_shares_settled: true,
        parting: Vec::new(),
        targets: BTreeSet::new(),
        port: config.resp.advertise_address.as_ref().map_or(listening.port(), PeerAddress::port),
        uptime_seconds: 0,
        max_clients: config.max_connections,
        figures: Figures::default(),
    }
}

/// What CLUSTER names. In a cluster that is the port of the binary protocol, if it has the same host:
/// only there can a node tell cluster clients from others.
pub(crate) fn derive_address(
    config: &Config,
    listening: SocketAddr,
    clients: SocketAddr,
) -> PeerAddress {
    let [own, for_clients] =
        [listening, clients].map(|it| config.cluster.advertised_client_address(config, it));
    match &config.resp.advertise_address {
        Some(address) => address.clone(),
        None if config.cluster.is_clustered() && own.host() == for_clients.host() => for_clients,
        None => own.with_port(listening.port()),
    }
}

pub(crate) fn derive_settings(config: &Config) -> RespSettings {
    RespSettings {
        is_available: config.resp.is_available,
        transactions: config.resp.transactions,
        has_linearizable_databases: config.resp.has_linearizable_databases,
    }
}
