//! Methods and variants under their names in release 57a38a05.
#![allow(non_upper_case_globals)]

use crate::config::{ClusterSettings, DataCores};
use crate::daemon::ServeArgs;
use crate::data_dir::{DataDir, DataDirError};
use crate::inspect::FileKind;
use crate::node::{
    AdminTask, Cluster, ConnId, ConnKind, Control, ControlMessage, CoreMessage, CoreStats,
    HintDelivery, NodeCore, NodeEnv, OpLatencies, Shard,
};
use crate::rt::mesh::{Doorbell, MeshPort};
use coronet_lsm::env::Env;
use coronet_lsm::histogram::Histogram;
use coronet_ring::gossip::state::BootstrapConfig;
use std::path::Path;
use std::sync::Arc;

impl ClusterSettings {
    #[deprecated(note = "use `effective_replicas`")]
    pub fn n(&self) -> u8 {
        self.effective_replicas()
    }

    #[deprecated(note = "use `find_replica_shortfall`")]
    pub fn shortfall(&self) -> Option<String> {
        self.find_replica_shortfall()
    }

    #[deprecated(note = "use `to_bootstrap_config`")]
    pub fn founding(&self, partitions: u32) -> BootstrapConfig {
        self.to_bootstrap_config(partitions)
    }

    #[deprecated(note = "use `derive_context_key`")]
    pub fn secret(&self) -> u64 {
        self.derive_context_key()
    }
}

impl DataCores {
    #[deprecated(note = "use `requested`")]
    pub fn at_least(&self) -> usize {
        self.requested()
    }
}

impl ServeArgs {
    #[deprecated(note = "use `to_settings`")]
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        self.to_settings()
    }
}

impl DataDir {
    #[deprecated(note = "use `record_clean_shutdown`")]
    pub async fn mark_clean<E: Env>(&self, env: &E) -> Result<(), DataDirError> {
        self.record_clean_shutdown(env).await
    }
}

impl FileKind {
    #[deprecated(note = "use `CleanShutdown`")]
    pub const CleanEnd: Self = Self::CleanShutdown;

    #[deprecated(note = "use `ClusterView`")]
    pub const View: Self = Self::ClusterView;

    #[deprecated(note = "use `description`")]
    pub fn what(self) -> &'static str {
        self.description()
    }

    #[deprecated(note = "use `from_magic`")]
    pub fn of_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_magic(bytes)
    }

    #[deprecated(note = "use `from_path`")]
    pub fn of_name(path: &Path) -> Option<Self> {
        Self::from_path(path)
    }
}

impl AdminTask {
    #[deprecated(note = "use `StartScrub`")]
    pub const ScrubNow: Self = Self::StartScrub;
}

impl<E: NodeEnv> Cluster<E> {
    #[deprecated(note = "use `deliver_hint`")]
    pub fn hand_off(&self, delivery: HintDelivery) {
        self.deliver_hint(delivery);
    }
}

impl<E: NodeEnv> Control<E> {
    #[deprecated(note = "use `on_message`")]
    pub fn message(&self, message: ControlMessage) {
        self.on_message(message);
    }
}

impl CoreStats {
    #[deprecated(note = "use `to_named_counters`")]
    pub fn named(&self) -> Vec<(String, u64)> {
        self.to_named_counters()
    }
}

impl ConnKind {
    #[deprecated(note = "use `Client`")]
    pub const Clients: Self = Self::Client;

    #[deprecated(note = "use `Peer`")]
    pub const Peers: Self = Self::Peer;
}

impl<E: NodeEnv> NodeCore<E> {
    #[deprecated(note = "use `on_dial_failed`")]
    pub fn dial_failed(&self, dial_id: u64) {
        self.on_dial_failed(dial_id);
    }

    #[deprecated(note = "use `on_end_of_input`")]
    pub fn end_of_input(&self, conn: ConnId) {
        self.on_end_of_input(conn);
    }

    #[deprecated(note = "use `on_core_message`")]
    pub fn core_message(&self, message: CoreMessage) {
        self.on_core_message(message);
    }
}

impl OpLatencies {
    #[deprecated(note = "use `by_op`")]
    pub fn named(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        self.by_op()
    }
}

impl<E: NodeEnv> Shard<E> {
    #[deprecated(note = "use `on_end_of_input`")]
    pub fn end_of_input(&self, conn: ConnId) {
        self.on_end_of_input(conn);
    }

    #[deprecated(note = "use `on_core_message`")]
    pub fn core_message(&self, message: CoreMessage) {
        self.on_core_message(message);
    }

    #[deprecated(note = "use `can_retain_incarnation`")]
    pub fn keeps_its_name(&self) -> bool {
        self.can_retain_incarnation()
    }
}

impl Doorbell {
    #[deprecated(note = "use `set_sleeping`")]
    pub fn announce_sleep(&self) {
        self.set_sleeping();
    }

    #[deprecated(note = "use `clear_sleeping`")]
    pub fn awake(&self) {
        self.clear_sleeping();
    }

    #[deprecated(note = "use `wake`")]
    pub fn force(&self) {
        self.wake();
    }
}

impl<M: Send> MeshPort<M> {
    #[deprecated(note = "use `doorbell`")]
    pub fn bell(&self) -> &Arc<Doorbell> {
        self.doorbell()
    }
}
