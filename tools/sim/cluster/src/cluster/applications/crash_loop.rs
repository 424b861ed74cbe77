//! Two keys are written between more crashes than a causal context has room for actors.

use std::time::Duration;

use super::Applications;
use super::command::Action;
use crate::cluster::check::SERVE_TIMEOUT;
use crate::cluster::world::World;

const CRASHES: usize = 270;
const PLAIN_KEY: &str = "app/worn";
const COUNTER_KEY: &str = "app/worn-count";

/// The loop costs as much as several seeds. It needs hosts that all issue writes of the keys.
pub(super) fn is_chosen(world: &World) -> bool {
    let replicas = usize::from(world.history.borrow().min_replicas());
    world.sim.seed() % 29 == 11 && world.hosts.len() <= replicas.min(3) && world.operator.is_none()
}

pub(super) fn run(applications: &Applications, world: &mut World) {
    for crash in 1..=CRASHES {
        let host = crash % world.hosts.len();
        world.stop_process(host, false);
        world.start_process(host);
        let end = world.sim.elapsed() + SERVE_TIMEOUT;
        while world.directory.borrow()[host].is_none() && world.sim.elapsed() < end {
            world.run_for(Duration::from_millis(10));
        }
        let write = match crash {
            CRASHES => Action::Delete,
            _ => Action::Set(applications.judge.issue_number(), None),
        };
        for (key, action) in [(PLAIN_KEY, write), (COUNTER_KEY, Action::Increment)] {
            if !world.sim.block_on(applications.send_to_all_replicas(host, key, action)) {
                let what = format!("worn: {action:?} keeps failing after {crash} crashes");
                return applications.judge.report(key, &what);
            }
        }
    }
    applications.require_success(world, PLAIN_KEY, Action::Get);
}
