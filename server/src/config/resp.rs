//! The settings `resp.*`. Their values are only in [`Config::overrides`], because a further field
//! would break literals of `Config`.

use std::net::SocketAddr;

use coronet_net::front_end::view::{Endpoint, Figures, NodeView};
use coronet_ring::NodeId;
use coronet_ring::rpc::RespAddress;

use super::setting::Setting;
use super::value::read_text;
use super::{Config, PeerAddress};
use crate::node::RespSettings;

const ALL: &str = "all";
const ATOMIC: &str = "atomic";
const CLUSTER: &str = "cluster";
const NONE: &str = "none";
const ON: &str = "on";
const OFF: &str = "off";
const AS_DEFINED: &str = "as_defined";
const LINEARIZABLE: &str = "linearizable";

pub(super) const TRANSACTIONS: Setting =
    Setting::new("resp.transactions", |_, value| match value.as_str() {
        Some(ALL | ATOMIC) => Ok(()),
        _ => Err(format!("must be {ALL:?} or {ATOMIC:?}")),
    })
    .default(ALL)
    .help("Which Redis transactions run: all, or only the atomic ones, which name one key.");

pub(super) const DATABASES: Setting =
    Setting::new("resp.databases", |_, value| match value.as_str() {
        Some(AS_DEFINED | LINEARIZABLE) => Ok(()),
        _ => Err(format!("must be {AS_DEFINED:?} or {LINEARIZABLE:?}")),
    })
    .default(AS_DEFINED)
    .help(
        "linearizable makes the keyspaces default and db1 to db15 linearizable, for all \
         protocols and on all nodes.",
    );

pub(super) const DISCOVERY: Setting =
    Setting::new("resp.discovery", |_, value| match value.as_str() {
        Some(CLUSTER | NONE) => Ok(()),
        _ => Err(format!("must be {CLUSTER:?} or {NONE:?}")),
    })
    .default(CLUSTER)
    .help("How Redis clients find the nodes: by the command cluster, or none, as behind a proxy.");

pub(super) const SCRIPTS: Setting = Setting::new("resp.scripts", |_, value| match value.as_str() {
    Some(ON | OFF) => Ok(()),
    _ => Err(format!("must be {ON:?} or {OFF:?}")),
})
.default(ON)
.help("Whether the Redis clients of this node may send scripts: on or off.");

pub(super) const ADVERTISE_ADDRESS: Setting = Setting::new("resp.advertise_address", |_, value| {
    match read_text(value)?.parse::<PeerAddress>()? {
        address if address.is_unspecified() => Err("use a host that clients can dial".to_owned()),
        _ => Ok(()),
    }
})
.example("db1.example:6379")
.help(
    "Where Redis clients reach this node, if not at its clients' host and the port of listen.resp.",
);

/// What the node tells Redis clients until it has figures and knows the other nodes.
pub(crate) fn build_first_view(config: &Config, node: NodeId, listening: SocketAddr) -> NodeView {
    let me = Endpoint { node, address: derive_address(config, listening) };
    let serving = if config.cluster.is_clustered() { Vec::new() } else { vec![me.clone()] };
    NodeView {
        me,
        serving: (config.find_value(&DISCOVERY) == CLUSTER).then_some(serving),
        uptime_seconds: 0,
        max_clients: config.max_connections,
        figures: Figures::default(),
    }
}

fn derive_address(config: &Config, listening: SocketAddr) -> RespAddress {
    let is_given = config.overrides.contains_key(ADVERTISE_ADDRESS.name);
    let given = config.find_value(&ADVERTISE_ADDRESS).parse().ok().filter(|_| is_given);
    let address = given.unwrap_or_else(|| {
        config.cluster.advertised_client_address(config, listening).with_port(listening.port())
    });
    match address {
        PeerAddress::Ip(it) => RespAddress { host: it.ip().to_string(), port: it.port() },
        PeerAddress::Name { host, port } => RespAddress { host, port },
    }
}

pub(crate) fn derive_settings(config: &Config) -> RespSettings {
    RespSettings {
        has_chosen_mode: config.overrides.contains_key("cluster.quorum_mode"),
        has_linearizable_databases: config.find_value(&DATABASES) == LINEARIZABLE,
    }
}

pub(crate) fn has_scripts(config: &Config) -> bool {
    config.find_value(&SCRIPTS) == ON
}

pub(crate) fn needs_atomic_transactions(config: &Config) -> bool {
    config.find_value(&TRANSACTIONS) == ATOMIC
}
