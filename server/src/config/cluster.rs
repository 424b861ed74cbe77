//! Settings named `cluster.*`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::quorum::QuorumMode;
use coronet_ring::{NodeId, key_hash};
use coronet_text::format_count;
use toml::Value;

use super::{Config, ConfigError, PeerAddress};

/// Longest preference list of a partition.
const MAX_REPLICAS: usize = 7;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// `cluster.name`: nodes with another name are refused.
    pub name: String,
    /// `cluster.initial_nodes`: peer addresses of the nodes that found the cluster, the same on each.
    /// An empty node joins the cluster of any of them. Empty for a standalone node.
    pub initial_nodes: Vec<PeerAddress>,
    /// `cluster.join`: client address of any node of the cluster that this node joins when it
    /// starts with an empty data directory. Later starts do not contact it, but are refused without
    /// this setting or `cluster.initial_nodes`.
    pub join: Option<String>,
    /// `cluster.replace`: the id of a node that has lost its disk. This node
    /// takes its place and rebuilds its partitions.
    pub replace: Option<NodeId>,
    /// `cluster.advertise_address`: the address at which other nodes
    /// reach this one, if it differs from `listen.peers` (all interfaces, forwarded ports).
    pub advertise_address: Option<PeerAddress>,
    /// `cluster.advertise_client_address`: the address of this node that clients learn from any
    /// node, if it differs from `listen.clients`.
    pub advertise_client_address: Option<PeerAddress>,
    /// `cluster.replicas`: N, the number of replicas of a key.
    pub replicas: u8,
    /// `cluster.rack`: failure domain; replicas of a key are placed on distinct racks.
    pub rack: String,
    /// `cluster.quorum_mode`: whether fallback replicas count for requests that do not choose;
    /// `sloppy` or `strict`.
    pub quorum_mode: QuorumMode,
    /// `cluster.repair_rate`: bytes per second that anti-entropy may read and send; 0 turns it off.
    pub repair_rate: u64,
    /// `cluster.repair_interval`: time in which anti-entropy compares all partitions once.
    pub repair_interval: Duration,
    /// `cluster.stale_after`: time after which garbage is collected without an unreachable node.
    pub stale_after: Duration,
    /// `cluster.max_hint_bytes`: size of the hints that this node stores for one other node.
    pub max_hint_bytes: u64,
    /// `cluster.transfer_rate`: bytes per second that this node's transfers and rebuilds may read
    /// and fetch.
    pub transfer_rate: u64,
    /// `cluster.phi_threshold`: the failure detector suspects a node at or above this phi.
    pub phi_threshold: u8,
    /// `cluster.context_secret`: secret that authenticates causal contexts, the same on all nodes.
    /// Defaults to the name, which prevents accidents but not attacks.
    pub context_secret: Option<String>,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        ClusterSettings {
            name: "coronet".to_owned(),
            initial_nodes: Vec::new(),
            join: None,
            replace: None,
            advertise_address: None,
            advertise_client_address: None,
            replicas: 3,
            rack: "default".to_owned(),
            quorum_mode: QuorumMode::Sloppy,
            repair_rate: 16 << 20,
            repair_interval: Duration::from_secs(60),
            stale_after: Duration::from_hours(24),
            max_hint_bytes: 1 << 30,
            transfer_rate: 256 << 20,
            phi_threshold: 8,
            context_secret: None,
        }
    }
}

impl ClusterSettings {
    pub fn is_clustered(&self) -> bool {
        !self.initial_nodes.is_empty() || self.join.is_some()
    }

    /// Whether this node takes part in the founding of a cluster, if it finds none.
    pub(crate) fn is_founder(&self, config: &Config) -> bool {
        self.join.is_none()
            && self.replace.is_none()
            && self.initial_nodes.contains(&self.advertised_address(config))
    }

    /// N of keyspaces that do not set it. While there are fewer than N nodes, keys get one replica
    /// per node.
    pub fn default_replicas(&self) -> u8 {
        if self.is_clustered() { self.replicas.clamp(1, MAX_REPLICAS as u8) } else { 1 }
    }

    /// N, limited to the number of initial nodes.
    pub fn effective_replicas(&self) -> u8 {
        self.replicas.min(u8::try_from(self.initial_nodes.len()).unwrap_or(u8::MAX)).max(1)
    }

    /// Warning for the operator if keys get fewer replicas than `cluster.replicas`.
    pub(crate) fn find_replica_shortfall(&self) -> Option<String> {
        let configured = self.replicas;
        let n = self.effective_replicas();
        if self.initial_nodes.is_empty() || n >= configured {
            return None;
        }
        Some(format!(
            "cluster.replicas is {configured}, but cluster.initial_nodes has only {}: keys \
             get {} and requests for more are refused until more nodes have joined; start \
             them with the same settings, or set cluster.replicas to {n}",
            format_count(n, "node"),
            format_count(n, "replica")
        ))
    }

    /// Warning for the operator if nodes on other machines advertise a client address that only
    /// this machine can reach.
    pub(crate) fn find_unreachable_client_address(&self, config: &Config) -> Option<String> {
        let is_remote = !self.advertised_address(config).is_loopback();
        let is_local = self.advertised_client_address(config, config.clients).is_loopback();
        if !self.is_clustered() || !is_remote || !is_local {
            return None;
        }
        Some(format!(
            "clients on other machines cannot reach listen.clients = {}, but learn it from the other \
             nodes; set it to an address of this machine, or to 0.0.0.0:{}",
            config.clients,
            config.clients.port()
        ))
    }

    /// All initial nodes must derive the same configuration, or they refuse each other.
    pub fn to_bootstrap_config(&self, partitions: u32) -> BootstrapConfig {
        if !self.is_clustered() {
            return BootstrapConfig::standalone(partitions);
        }
        let addresses: BTreeSet<String> =
            self.initial_nodes.iter().map(PeerAddress::to_string).collect();
        // Room for the replicas that keys get once more nodes have joined.
        let most = addresses.len().max(usize::from(self.replicas));
        let max_replicas = most.clamp(1, MAX_REPLICAS) as u8; // at most 7
        BootstrapConfig {
            cluster_id: self.derive_cluster_id(),
            partitions,
            max_replicas,
            addresses,
            joined: None,
        }
    }

    /// The cluster id depends only on `cluster.name`.
    pub fn derive_cluster_id(&self) -> u128 {
        let half = |salt: &str| u128::from(key_hash(format!("{salt}{}", self.name).as_bytes()));
        half("cluster ") << 64 | half("name ")
    }

    /// The key that authenticates causal contexts; the same on all nodes.
    pub fn derive_context_key(&self) -> u64 {
        let key = self.context_secret.as_ref().unwrap_or(&self.name);
        key_hash(format!("contexts of {key}").as_bytes())
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        if let Some(peers) = self.advertise_address.clone()
            && self.is_clustered()
            && peers.is_unspecified()
        {
            return Err(ConfigError::NotDialable { peers });
        }
        if self.replace.is_some() && !self.is_clustered() {
            return Err(ConfigError::ReplaceWithoutJoin);
        }
        Ok(())
    }

    /// [`Self::advertised_address`] as the other nodes know it.
    pub fn peer_address(&self, config: &Config) -> String {
        match self.is_clustered() {
            true => self.advertised_address(config).to_string(),
            false => BootstrapConfig::STANDALONE.to_owned(),
        }
    }

    /// The address that other nodes dial.
    pub(crate) fn advertised_address(&self, config: &Config) -> PeerAddress {
        self.advertise_address.clone().unwrap_or(config.peers.into())
    }

    /// The address that clients dial. A node that listens for them on all interfaces is reached at
    /// the host that other nodes dial.
    pub(crate) fn advertised_client_address(
        &self,
        config: &Config,
        listening: SocketAddr,
    ) -> PeerAddress {
        if let Some(address) = &self.advertise_client_address {
            address.clone()
        } else if listening.ip().is_unspecified() {
            self.advertised_address(config).with_port(listening.port())
        } else {
            listening.into()
        }
    }
}

/// Accepts an array of addresses or a comma-separated string.
pub(super) fn read_nodes(value: &Value) -> Result<Vec<PeerAddress>, String> {
    let expected = || {
        "must be the peer addresses of all initial nodes, such as [\"10.0.0.1:4721\", \
         \"db2.example:4721\"]"
            .to_owned()
    };
    let texts: Vec<&str> = match value {
        Value::String(text) => {
            text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect()
        }
        Value::Array(values) => {
            let texts: Option<Vec<_>> = values.iter().map(Value::as_str).collect();
            texts.ok_or_else(expected)?
        }
        _ => return Err(expected()),
    };
    let nodes: Result<Vec<PeerAddress>, _> = texts.iter().map(|text| text.trim().parse()).collect();
    let mut nodes = nodes.map_err(|_| expected())?;
    nodes.sort_unstable();
    nodes.dedup();
    Ok(nodes)
}

pub(super) fn read_node_id(value: &Value) -> Result<NodeId, String> {
    let digits = value.as_str().filter(|text| text.len() == 32);
    let id = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    id.map(NodeId).ok_or_else(|| "must be a 32-digit node id from coronet status".to_owned())
}

pub(super) fn read_repair_interval(value: &Value) -> Result<Duration, String> {
    let interval = super::value::read_duration(value)?;
    match interval.as_secs() {
        3..=86_400 => Ok(interval),
        _ => Err("must be a duration from 3 s to 24 h".to_owned()),
    }
}

pub(super) fn read_stale_after(value: &Value) -> Result<Duration, String> {
    let time = super::value::read_duration(value)?;
    match time.as_secs() {
        3.. => Ok(time),
        _ => Err("must be a duration of at least 3 s".to_owned()),
    }
}

pub(super) fn read_quorum_mode(value: &Value) -> Result<QuorumMode, String> {
    match super::value::read_word(value).as_str() {
        "sloppy" => Ok(QuorumMode::Sloppy),
        "strict" => Ok(QuorumMode::Strict),
        _ => Err("must be \"sloppy\" or \"strict\"".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn node_lists_are_sorted_and_deduplicated() {
        let text = read_nodes(&Value::String("127.0.0.1:2, 127.0.0.1:1,".to_owned())).unwrap();
        let array = Value::Array(vec![
            Value::String("127.0.0.1:1".to_owned()),
            Value::String("127.0.0.1:2".to_owned()),
            Value::String("127.0.0.1:2".to_owned()),
        ]);
        assert_eq!(read_nodes(&array).unwrap(), text);
        assert!(read_nodes(&Value::Integer(1)).is_err());
        assert!(read_nodes(&Value::String("nowhere".to_owned())).is_err());
    }

    #[test]
    fn only_a_listed_node_founds_a_cluster() {
        let here = SocketAddr::from(([127, 0, 0, 1], 4721));
        let outside = SocketAddr::from(([10, 0, 0, 1], 7000));
        let mut config = Config { peers: here, ..Config::default() };
        config.cluster.initial_nodes = vec![outside.into()];
        assert_eq!(config.cluster.validate(), Ok(()));
        assert!(!config.cluster.is_founder(&config));
        config.cluster.advertise_address = Some(outside.into());
        assert!(config.cluster.is_founder(&config));
    }

    #[test]
    fn node_on_all_interfaces_advertises_a_dialable_address() {
        let any: SocketAddr = ([0, 0, 0, 0], 4721).into();
        let mut config = Config { peers: any, ..Config::default() };
        config.cluster.initial_nodes = vec![SocketAddr::from(([10, 0, 0, 1], 7000)).into()];
        config.cluster.advertise_address = Some(any.into());
        let refused = config.cluster.validate().unwrap_err();
        assert!(refused.to_string().contains("set cluster.advertise_address"), "{refused}");
        config.cluster.advertise_address = Some(SocketAddr::from(([10, 0, 0, 1], 7000)).into());
        assert_eq!(config.cluster.validate(), Ok(()));
        for (listening, expected) in [([0, 0, 0, 0], [10, 0, 0, 1]), ([10, 5, 0, 1], [10, 5, 0, 1])]
        {
            let advertised =
                config.cluster.advertised_client_address(&config, (listening, 4720).into());
            assert_eq!(advertised, SocketAddr::from((expected, 4720)).into());
        }
        let warning = config.cluster.find_unreachable_client_address(&config).unwrap();
        assert!(warning.contains("127.0.0.1:4720"), "{warning}");
        config.clients = any;
        assert_eq!(config.cluster.find_unreachable_client_address(&config), None);
    }

    #[test]
    fn bootstrap_config_depends_only_on_name_and_nodes() {
        let settings = |name: &str, nodes: &[u16]| ClusterSettings {
            name: name.to_owned(),
            initial_nodes: nodes
                .iter()
                .map(|port| SocketAddr::from(([127, 0, 0, 1], *port)).into())
                .collect(),
            ..ClusterSettings::default()
        };
        let fingerprint =
            |settings: &ClusterSettings| settings.to_bootstrap_config(64).fingerprint();
        let one = settings("a", &[1, 2, 3]);
        let same = ClusterSettings { rack: "other".to_owned(), ..settings("a", &[3, 2, 1]) };
        assert_eq!(fingerprint(&one), fingerprint(&same));
        assert_ne!(fingerprint(&one), fingerprint(&settings("b", &[1, 2, 3])));
        assert_ne!(fingerprint(&one), fingerprint(&settings("a", &[1, 2])));
        assert_eq!((one.effective_replicas(), settings("a", &[1]).effective_replicas()), (3, 1));
    }

    #[test]
    fn more_replicas_than_nodes_is_reported() {
        let find_shortfall = |replicas, count: u16| {
            let nodes =
                (1..=count).map(|port| SocketAddr::from(([127, 0, 0, 1], port)).into()).collect();
            ClusterSettings { replicas, initial_nodes: nodes, ..ClusterSettings::default() }
                .find_replica_shortfall()
        };
        assert_eq!(
            (find_shortfall(3, 3), find_shortfall(1, 3), find_shortfall(3, 0)),
            (None, None, None)
        );
        let text = find_shortfall(5, 2).unwrap();
        assert!(
            text.starts_with("cluster.replicas is 5, but cluster.initial_nodes has only 2 nodes"),
            "{text}"
        );
        assert!(text.ends_with("or set cluster.replicas to 2"), "{text}");
        let joined = ClusterSettings { join: Some("a:1".to_owned()), ..ClusterSettings::default() };
        assert_eq!((joined.find_replica_shortfall(), joined.default_replicas()), (None, 3));
    }

    #[test]
    fn cluster_id_and_context_key_have_fixed_bytes() {
        let mut cluster = Config::default().cluster;
        pin_bytes("derived.cluster_id", &cluster.derive_cluster_id().to_le_bytes());
        pin_bytes("derived.context_key.default", &cluster.derive_context_key().to_le_bytes());
        cluster.context_secret = Some("secret".to_owned());
        pin_bytes("derived.context_key.secret", &cluster.derive_context_key().to_le_bytes());
    }
}
