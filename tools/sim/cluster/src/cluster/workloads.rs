//! The clients and operators of an ordinary or soak run, from their start to their final checks.

use std::rc::Rc;
use std::time::Duration;

use super::applications::Applications;
use super::backups::BackupOperator;
use super::clients::Clients;
use super::data_types::TypedClients;
use super::feed::{FeedRun, RunKind};
use super::world::World;
use super::{check, leftovers, membership};

/// Time without faults and clients before the final checks.
const QUIESCE_TIME: Duration = Duration::from_secs(20);

pub(super) struct Workloads {
    pub clients: Clients,
    pub backups: Option<Rc<BackupOperator>>,
    feed: Option<Rc<FeedRun>>,
}

impl World {
    pub(super) fn start_workloads(&mut self) -> Workloads {
        let client_env = self.sim.node_env("clients");
        self.create_keyspace();
        self.applications = self.has_applications.then(|| Applications::start(self));
        let feed = FeedRun::start(self, RunKind::Ordinary);
        membership::start_operator(self);
        let rng = self.rng.fork();
        let step_selection = self.step_selection.take();
        let clients = Clients::new(client_env, rng, self, step_selection);
        clients.start(self.client_count);
        self.clients = Some(clients.clone());
        self.typed_clients = self.has_data_types.then(|| TypedClients::start(self));
        let backups = self.has_backups.then(|| BackupOperator::start(self));
        Workloads { clients, backups, feed }
    }
}

impl Workloads {
    /// Runs the healed cluster until the last requests have ended.
    pub(super) fn stop(&self, world: &mut World) {
        self.clients.stop();
        world.applications.iter().for_each(|applications| applications.stop());
        self.feed.iter().for_each(|feed| feed.stop_writers());
        world.typed_clients.iter().for_each(|clients| clients.stop());
        self.backups.iter().for_each(|operator| operator.wait_for_end(world));
        world.run_for(QUIESCE_TIME);
        if !self.clients.has_ended() {
            world.run_for(QUIESCE_TIME * 3); // longer than any client timeout
        }
        if !self.clients.has_ended() {
            world.report_violation("liveness: a client waits forever");
        }
    }

    pub(super) fn check_results(&self, world: &mut World) {
        membership::wait_until_settled(world);
        check::check_cluster(world);
        self.feed.iter().for_each(|feed| feed.check_consumers(world));
        leftovers::check_cleanup(world);
        if let Some(applications) = world.applications.clone() {
            applications.check_results(world);
        }
    }
}
