//! A standalone node whose messages between cores wait in a queue, until a test delivers them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::error::Error;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use coronet_ring::PartitionMap;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_server::node::{
    Cluster, ClusterConfig, Control, ControlId, ControlRole, CoreId, CoreMessage, NodeCore,
    SecondaryControl, Shard, ShardConfig, StoredCluster, read_stored_cluster,
};
use coronet_sim::{Sim, SimEnv};

use crate::SimNodeEnv;

/// Each message with its receiver, oldest first.
pub type MessageQueue = RefCell<VecDeque<(CoreId, CoreMessage)>>;

/// The control cores share the first data cores.
pub fn open_cores(
    sim: &Sim,
    base: &SimEnv,
    config: &ShardConfig,
    messages: &Rc<MessageQueue>,
) -> Result<Vec<NodeCore<SimNodeEnv>>, Box<dyn Error>> {
    let map = PartitionMap::new(config.partitions, config.cores)?;
    let mut cores = Vec::new();
    for core in 0..config.cores {
        let env = SimNodeEnv::stepped(base.clone(), CoreId(core), Rc::clone(messages));
        let dir = PathBuf::from(format!("/data/core-{core:03}"));
        let shard = sim.block_on(Shard::open(env.clone(), &dir, config.clone()))?;
        let mut role = None;
        if core < config.control_cores.into() {
            let stored = sim.block_on(read_stored_cluster(&env, "/data".as_ref()))?;
            let cluster = build_cluster_config(config, stored);
            role = Some(match core {
                0 => ControlRole::Primary(Control::new(
                    env.clone(),
                    config.cores,
                    Cluster::new(env, cluster, map)?,
                )),
                _ => ControlRole::Secondary(SecondaryControl::new(
                    env,
                    ControlId(core as u8),
                    &cluster,
                    map,
                )),
            });
        }
        cores.push(NodeCore::new(Some(shard), role));
    }
    Ok(cores)
}

pub fn build_cluster_config(config: &ShardConfig, stored: StoredCluster) -> ClusterConfig {
    let me = Member {
        id: config.node_id,
        version: MemberVersion { generation: 1, ..MemberVersion::default() },
        incarnation: config.incarnation,
        status: MemberStatus::Up,
        client_address: "127.0.0.1:4720".to_owned(),
        peer_address: BootstrapConfig::STANDALONE.to_owned(),
        rack: "default".to_owned(),
        weight: 1,
        cores: config.cores,
        topology: 0,
        cleaned: 0,
    };
    ClusterConfig {
        bootstrap: BootstrapConfig::standalone(config.partitions),
        awaits_founding: false,
        me,
        stored,
        replicas: 1,
        data_dir: PathBuf::from("/data"),
        max_key_bytes: config.limits.max_key_bytes,
        repair_rate: 1 << 20,
        repair_interval: Duration::from_secs(60),
        stale_after: Duration::from_hours(24),
        transfer_rate: 1 << 20,
        control_cores: config.control_cores,
        phi_threshold: 8,
    }
}
