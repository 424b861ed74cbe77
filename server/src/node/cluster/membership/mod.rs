//! Which nodes form the cluster, which of them are reachable, and where the partitions belong.
//!
//! [`Membership`] owns the view of the cluster and its file ([`stored_view`]); other components
//! read it through [`Members`]. [`members`] and [`gossip`] exchange gossip every 300 ms and decide
//! which nodes coordinators can rely on. [`topology`] takes part in the log that changes the
//! cluster ([`topology_log`]), for operators ([`pending_changes`]) and for nodes that are away for
//! too long ([`absences`]). [`upgrade`] raises the cluster version. [`clock`] compares the clocks
//! of the nodes and tells the data cores the time. [`founding`] begins a new cluster.
//!
//! Guarantees: a node counts as alive only while messages can travel both ways. Its heartbeats
//! count only while all its data cores make progress and can store. A node whose stored view of the
//! cluster is damaged does not start, because it would not know where its data belongs.

mod absences;
mod clock;
mod founding;
mod gossip;
mod identity;
mod members;
mod pending_changes;
mod stored_view;
mod topology;
mod topology_log;
mod upgrade;
mod voters;

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_ring::gossip::runs::Runs;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::upgrade::Upgrade;
use coronet_ring::{Epoch, KeyspaceId};

use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::coordination::{Admission, Coordination, Secondaries};
use crate::node::keyspaces::SaveTracker;
use crate::node::replica_sets::PlacementView;
use crate::node::state_file::CLUSTER_VIEW;
use crate::node::{NodeEnv, ReplyAddress};
use absences::Absences;
use clock::ClockDriver;
use founding::Founding;
pub use gossip::ALL_REACHED;
pub use identity::{IdentityError, check_identity};
pub(super) use members::{Members, is_comparable};
use pending_changes::PendingChanges;
pub(super) use stored_view::StoredView;
pub use stored_view::{ClusterError, read_stored_cluster, store_cluster_view};
use topology_log::TopologyDriver;
pub(super) use topology_log::save_topology_log;
use upgrade::UpgradeDriver;

pub(super) struct Membership<E: NodeEnv> {
    env: E,
    config: Rc<ClusterConfig>,
    members: Members,
    /// Replies to keyspace changes wait until their save of the cluster view is durable.
    saves: SaveTracker,
    /// The first save with the number of this run.
    run_save: Option<u64>,
    topology: TopologyDriver,
    pending_changes: PendingChanges<E>,
    absences: Absences,
    upgrade: UpgradeDriver,
    clock: ClockDriver<E>,
    founding: Founding<E>,
    /// The last epoch that was written to the log.
    reported_epoch: Epoch,
    /// [`ALL_REACHED`] was written to the log.
    has_reached_all: bool,
}

impl<E: NodeEnv> Membership<E> {
    pub(super) fn new(
        env: E,
        config: Rc<ClusterConfig>,
        stored: StoredView,
        data_cores: u16,
    ) -> Result<Self, ClusterError> {
        let me = config.node_id();
        let mut members = Members::new(&config, stored.snapshot.as_deref())?;
        for keyspace in stored.keyspaces {
            members.gossip_mut().adopt_keyspace(keyspace);
        }
        let release = env.release();
        let pledge = config.stored.decode_pledge(&release)?;
        Ok(Membership {
            upgrade: UpgradeDriver::new(Upgrade::new(me, release, pledge), members.topology()),
            members,
            clock: ClockDriver::new(env.clone(), me, data_cores),
            saves: SaveTracker::default(),
            run_save: None,
            topology: TopologyDriver::new(me, config.stored.topology_log.as_deref())?,
            pending_changes: PendingChanges::new(env.clone()),
            absences: Absences::new(&config),
            founding: Founding::new(env.clone(), Rc::clone(&config)),
            reported_epoch: Epoch(0),
            has_reached_all: false,
            env,
            config,
        })
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    pub(super) fn founding(&self) -> &Founding<E> {
        &self.founding
    }

    pub(super) fn upgrade(&self) -> &UpgradeDriver {
        &self.upgrade
    }

    pub(super) fn clock(&self) -> &ClockDriver<E> {
        &self.clock
    }

    pub(super) fn clock_mut(&mut self) -> &mut ClockDriver<E> {
        &mut self.clock
    }

    /// Returns the view if it has changed; see [`Members::refresh_view`].
    pub(super) fn refresh_view(
        &mut self,
        coordination: &Coordination<E>,
        secondaries: &Secondaries,
    ) -> Option<&PlacementView> {
        let has_changed = self.members.refresh_view(coordination, secondaries, &self.clock);
        has_changed.then(|| self.members.placement_view())
    }

    pub(super) fn on_marked_for_rebuild(&mut self) {
        self.members.on_marked_for_rebuild();
    }

    /// Adds a definition to the view, from where gossip spreads it.
    pub(super) fn define_keyspace(
        &mut self,
        definition: KeyspaceDefinition,
    ) -> Result<KeyspaceId, String> {
        self.members.gossip_mut().define_keyspace(definition).map_err(|error| error.to_string())
    }

    /// Records in this node's member entry that it has deleted the leftovers of a stage.
    pub(super) fn record_cleanup(&mut self, stage: u64) {
        self.members.gossip_mut().update_self(|me| me.cleaned = stage);
    }

    /// Replies with the view, for a node that joins.
    pub(super) fn send_view(&self, reply_to: ReplyAddress) {
        let mut view = Vec::new();
        self.members.gossip().encode_snapshot(&mut view);
        reply_to.send_ok(&self.env, |body| body.extend_from_slice(&view));
    }

    pub(super) fn saves(&self) -> &SaveTracker {
        &self.saves
    }

    /// Returns the number of the save that will include the present view.
    pub(super) fn request_save(&mut self) -> u64 {
        self.saves.request_save()
    }

    pub(super) fn retry_failed_save(&mut self) {
        self.saves.retry_failed_save();
    }

    /// Saves the cluster view if it has changed.
    pub(super) fn save_view(&mut self, admission: &Admission) {
        // A new directory stays free to join a cluster until its bootstrap is complete.
        if self.members.topology().is_none() && self.config.stored.view.is_none() {
            return;
        }
        if self.members.is_unfilled() {
            return;
        }
        let Some(save) = self.saves.start_save() else { return };
        let env = self.env.clone();
        let dir = self.config.data_dir.clone();
        let mut view = Vec::new();
        let mut snapshot = self.members.gossip().to_snapshot();
        if self.run_save.is_some() {
            snapshot.record_run(Runs::new(self.config.me.version).current);
        }
        snapshot.encode_pledged(self.upgrade.pledge(), &mut view);
        let version = self.members.topology_version();
        let stored_topology = admission.share_stored_topology();
        self.env.spawn(TaskClass::Background, async move {
            let written = CLUSTER_VIEW.write(&env, &dir, &view).await;
            if let Err(error) = &written
                && !save.is_retry()
            {
                // Not fatal: after a restart gossip brings the view again.
                env.log(&format!(
                    "cannot store the cluster state: {error}; retrying; until then no partition \
                     moves away from this node; check the disk"
                ));
            }
            if written.is_ok() {
                stored_topology.set(version);
            }
            save.finish(written.is_ok());
        });
    }
}
