//! Starts and stops a simulated node in the order that production uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_ring::PartitionMap;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::upgrade::Release;
use coronet_server::config::ClusterSettings;
use coronet_server::data_dir::{DataDir, DataDirError, DataDirOptions, Identity};
use coronet_server::node::{
    BlindWrites, Cluster, ClusterConfig, ClusterError, Control, ControlId, ControlRole, CoreId,
    Limits, LiveSettings, NodeCore, OpenError, SecondaryControl, Shard, ShardConfig, StoredCluster,
    read_stored_cluster,
};
use coronet_sim::{Rng, SimEnv};
use futures_util::future::LocalBoxFuture;
use thiserror::Error;

use super::env::SimNodeEnv;
use super::node_transport::{CoreLayout, CpuModel, NodeTransport};
use super::peer_network::PeerNetwork;

/// Why a simulated node does not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error("{0}")]
    DataDir(#[from] DataDirError),
    #[error("{0}")]
    Shard(#[from] OpenError),
    /// The stored view of the cluster cannot be read.
    #[error("{0}")]
    View(std::io::Error),
    /// The stored view belongs to another cluster.
    #[error("{0}")]
    Cluster(#[from] ClusterError),
}

/// A running node. Dropping it leaves its tasks to the next simulated crash or kill.
pub struct SimNode {
    network: Rc<NodeTransport>,
}

/// How a simulated node takes part in a cluster.
#[derive(Clone)]
pub struct Membership {
    pub peer_network: Rc<PeerNetwork>,
    /// Index of this node in `peer_network`.
    pub host: usize,
    pub settings: ClusterSettings,
    /// Address at which the other nodes reach this one.
    pub address: SocketAddr,
    /// The view with which the node begins, unless it is an initial node.
    pub joined_view: Option<Vec<u8>>,
    pub blind_writes: BlindWrites,
    /// Longest value that a client may write.
    pub max_value_bytes: usize,
    pub control_cores: u8,
    /// `None`: work takes no time.
    pub cpu_model: Option<CpuModel>,
}

impl SimNode {
    /// Starts a member of a cluster. The future is boxed, because each crate that awaits an
    /// `async fn` compiles its body again, and this one contains the whole generic node.
    #[inline(never)]
    pub fn start_member<'a>(
        env: SimEnv,
        rng: Rng,
        dir: &'a Path,
        options: DataDirOptions,
        membership: &'a Membership,
    ) -> LocalBoxFuture<'a, Result<Self, StartError>> {
        Box::pin(Self::start_release(Release::this(), env, rng, dir, options, membership))
    }

    pub(super) async fn start_release(
        release: Release,
        env: SimEnv,
        rng: Rng,
        dir: &Path,
        options: DataDirOptions,
        membership: &Membership,
    ) -> Result<Self, StartError> {
        let data_dir = DataDir::open(&SimNodeEnv::offline(&env), dir, &options).await?;
        let mut view = read_stored_cluster(&env, dir).await.map_err(StartError::View)?;
        view.view = view.view.or_else(|| membership.joined_view.clone());
        let peers = Some((Rc::clone(&membership.peer_network), membership.host));
        let control_cores = membership.control_cores;
        let layout = CoreLayout {
            data_cores: options.cores,
            control_cores,
            cpu_model: membership.cpu_model,
        };
        let network = NodeTransport::new(env.clone(), rng, layout, peers);
        network.set_release(release);
        network.set_node_id(data_dir.identity().node_id);
        let node = SimNode { network: Rc::clone(&network) };
        let mut config = ShardConfig {
            is_new_node: data_dir.is_new_node,
            limits: membership.limits(),
            control_cores,
            ..build_shard_config(data_dir.identity(), &options, &membership.settings)
        };
        config.live.blind_writes = membership.blind_writes;
        let settings = &membership.settings;
        let address = match settings.is_clustered() {
            true => membership.address.to_string(),
            false => BootstrapConfig::STANDALONE.to_owned(),
        };
        let me = build_member(settings, &address, data_dir.identity(), &env);
        let mut cluster = build_cluster_config(settings, me, data_dir.identity(), dir, view);
        cluster.control_cores = control_cores;
        if membership.joined_view.is_some() {
            cluster.bootstrap.joined = Some(cluster.bootstrap.fingerprint());
        }
        node.open_cores(&env, &data_dir, &config, &cluster).await?;
        membership.peer_network.on_host_up(membership.host, &env, &network);
        Ok(node)
    }

    /// Starts a standalone node. If `options` has another number of cores than the data directory,
    /// the data is resharded first. Boxed like [`Self::start_member`].
    #[inline(never)]
    pub fn start(
        env: SimEnv,
        rng: Rng,
        dir: &Path,
        options: DataDirOptions,
    ) -> LocalBoxFuture<'_, Result<Self, StartError>> {
        Box::pin(Self::start_standalone(env, rng, dir, options))
    }

    async fn start_standalone(
        env: SimEnv,
        rng: Rng,
        dir: &Path,
        options: DataDirOptions,
    ) -> Result<Self, StartError> {
        let data_dir = DataDir::open(&SimNodeEnv::offline(&env), dir, &options).await?;
        let layout = CoreLayout { data_cores: options.cores, control_cores: 1, cpu_model: None };
        let network = NodeTransport::new(env.clone(), rng, layout, None);
        let node = SimNode { network: Rc::clone(&network) };
        let settings = ClusterSettings::default();
        let config = build_shard_config(data_dir.identity(), &options, &settings);
        let view = read_stored_cluster(&env, dir).await.map_err(StartError::View)?;
        let address = BootstrapConfig::STANDALONE;
        let me = build_member(&settings, address, data_dir.identity(), &env);
        let cluster = build_cluster_config(&settings, me, data_dir.identity(), dir, view);
        node.open_cores(&env, &data_dir, &config, &cluster).await?;
        Ok(node)
    }

    async fn open_cores(
        &self,
        env: &SimEnv,
        data_dir: &DataDir,
        config: &ShardConfig,
        cluster: &ClusterConfig,
    ) -> Result<(), StartError> {
        let network = &self.network;
        let mut roles = self.build_control_cores(config, cluster)?;
        for core in 0..config.cores {
            let core_env = SimNodeEnv::new(env.clone(), CoreId(core), Rc::clone(network));
            let shard = Shard::open(core_env, &data_dir.core_dir(core), config.clone()).await?;
            network.attach(CoreId(core), NodeCore::new(Some(shard), roles.remove(&CoreId(core))));
        }
        for (executor, role) in roles {
            network.attach(executor, NodeCore::new(None, Some(role)));
        }
        Ok(())
    }

    /// Returns the control cores by their executors.
    fn build_control_cores(
        &self,
        config: &ShardConfig,
        cluster: &ClusterConfig,
    ) -> Result<BTreeMap<CoreId, ControlRole<SimNodeEnv>>, StartError> {
        let network = &self.network;
        let map = PartitionMap::new(config.partitions, config.cores).map_err(OpenError::from)?;
        let mut roles = BTreeMap::new();
        for (control, executor) in (0..).map(ControlId).zip(network.control_executors()) {
            let address = CoreId(config.cores + u16::from(control.0));
            let env = SimNodeEnv::new(network.env().clone(), address, Rc::clone(network));
            let role = if control == ControlId::PRIMARY {
                let cluster = Cluster::new(env.clone(), cluster.clone(), map)?;
                cluster.set_context_key(config.context_secret);
                ControlRole::Primary(Control::new(env, config.cores, cluster))
            } else {
                ControlRole::Secondary(SecondaryControl::new(env, control, cluster, map))
            };
            roles.insert(*executor, role);
        }
        Ok(roles)
    }

    pub fn network(&self) -> &Rc<NodeTransport> {
        &self.network
    }

    pub fn is_rebuilding(&self) -> bool {
        let cores = self.network.node_cores();
        cores.iter().filter_map(NodeCore::shard).any(|shard| shard.incomplete_partitions() > 0)
    }

    /// Clean shutdown: refuses new requests, finishes the pending ones, then closes the engines.
    #[inline(never)]
    pub fn stop(&self) -> LocalBoxFuture<'_, Result<(), coronet_lsm::Error>> {
        Box::pin(self.drain_and_close())
    }

    async fn drain_and_close(&self) -> Result<(), coronet_lsm::Error> {
        let cores = self.network.node_cores();
        cores.iter().for_each(NodeCore::drain);
        while cores.iter().any(|core| core.in_flight() > 0) {
            self.network.env().sleep(Duration::from_millis(1)).await;
        }
        for shard in cores.iter().filter_map(NodeCore::shard) {
            shard.close().await?;
        }
        Ok(())
    }
}

fn build_shard_config(
    identity: &Identity,
    options: &DataDirOptions,
    settings: &ClusterSettings,
) -> ShardConfig {
    ShardConfig {
        context_secret: settings.derive_context_key(),
        replicas: settings.default_replicas(),
        max_hint_bytes: settings.max_hint_bytes,
        live: LiveSettings {
            quorum_mode: settings.quorum_mode,
            repair_rate: settings.repair_rate,
            blind_writes: BlindWrites::Siblings,
            ..LiveSettings::default()
        },
        engine: options.engine.clone(),
        ..ShardConfig::new(
            options.cores,
            identity.partitions,
            identity.node_id,
            identity.incarnation,
        )
    }
}

impl Membership {
    fn limits(&self) -> Limits {
        Limits { max_value_bytes: self.max_value_bytes, ..Limits::default() }
    }
}

fn build_member(
    settings: &ClusterSettings,
    address: &str,
    identity: &Identity,
    env: &SimEnv,
) -> Member {
    let generation = (env.wall_micros() / 1_000_000).max(1);
    Member {
        id: identity.node_id,
        version: MemberVersion { generation, ..MemberVersion::default() },
        incarnation: identity.incarnation,
        status: MemberStatus::Up,
        client_address: address.to_owned(),
        peer_address: address.to_owned(),
        rack: settings.rack.clone(),
        weight: 1,
        cores: identity.cores,
        topology: 0,
        cleaned: 0,
    }
}

/// Mirrors what production derives from its settings and the data directory.
fn build_cluster_config(
    settings: &ClusterSettings,
    me: Member,
    identity: &Identity,
    dir: &Path,
    stored: StoredCluster,
) -> ClusterConfig {
    ClusterConfig {
        bootstrap: settings.to_bootstrap_config(identity.partitions),
        awaits_founding: false,
        me,
        stored,
        replicas: settings.default_replicas(),
        data_dir: dir.to_owned(),
        transfer_rate: settings.transfer_rate,
        control_cores: 1,
        phi_threshold: settings.phi_threshold,
        max_key_bytes: Limits::default().max_key_bytes,
        repair_rate: settings.repair_rate,
        repair_interval: settings.repair_interval,
        stale_after: settings.stale_after,
    }
}

impl Drop for SimNode {
    fn drop(&mut self) {
        self.network.detach();
    }
}
