//! An operator who backs the cluster up and restores it, beside the other clients and under faults.
//!
//! The operator runs the code of `coronet backup` and `coronet restore` on a repository in memory,
//! and repeats a command until it succeeds. Each [`round`] has its own keys, in two keyspaces that
//! no other client uses. Runs that destroy disks check only that nothing panics, because they may
//! lose writes with W = 1.

mod round;
mod transport;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use object_store::memory::InMemory;

use super::history::History;
use super::pace::{MAX_QUIET_PAUSE, Pace};
use super::soak::BURST_TIME;
use super::world::World;
use coronet_backup::catalog::KeyspaceSettings;
use coronet_backup::keyspaces::restore_definition;
use coronet_backup::{Location, Repository, Result, Transport};
pub(super) use round::TARGET_KEYSPACE;
use round::{Round, SOURCE_KEYSPACE};
use transport::SimTransport;

const MAX_ROUNDS: u32 = 4;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Time for the last round in the healed cluster.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct BackupOperator {
    transport: SimTransport,
    history: Rc<RefCell<History>>,
    pace: Rc<Pace>,
    /// Time within the bursts of a soak run for which a backup ages; zero in other runs.
    aging_time: Duration,
    /// Set when the cluster is healed: the operator gives up at this time.
    deadline: Cell<Option<Duration>>,
    has_ended: Cell<bool>,
}

impl BackupOperator {
    pub(super) fn start(world: &World) -> Rc<Self> {
        let env = world.sim.node_env("backups");
        let transport = SimTransport { env: env.clone(), directory: Rc::clone(&world.directory) };
        let chaos_time = world.chaos_time;
        let operator = Rc::new(BackupOperator {
            pace: Rc::clone(&world.pace),
            aging_time: if world.is_soak { BURST_TIME } else { Duration::ZERO },
            deadline: Cell::new(None),
            transport,
            history: Rc::clone(&world.history),
            has_ended: Cell::new(false),
        });
        world.partner.iter().for_each(|partner| operator.create_target_in_partner(partner));
        let running = Rc::clone(&operator);
        env.spawn(TaskClass::Foreground, async move {
            if let Err(error) = running.run_rounds(chaos_time).await {
                running.report_violation(
                    b"",
                    &format!("liveness: a backup or restore fails: {error}"),
                );
            }
            running.has_ended.set(true);
        });
        operator
    }

    /// Creates the target keyspace in the partner region, so that the relays can copy restored
    /// keys.
    fn create_target_in_partner(&self, partner: &World) {
        let env = self.transport.env.clone();
        let transport = SimTransport { env, directory: Rc::clone(&partner.directory) };
        let settings = build_settings(&partner.history.borrow());
        let created = restore_definition(&transport, TARGET_KEYSPACE, &settings, usize::MAX);
        if let Err(error) = partner.sim.block_on(created) {
            self.report_violation(b"", &format!("liveness: a keyspace cannot be created: {error}"));
        }
    }

    /// All keys that may be restored.
    pub(super) fn list_keys(&self) -> Vec<Vec<u8>> {
        (0..MAX_ROUNDS).flat_map(|number| Round { operator: self, number }.list_keys()).collect()
    }

    pub(super) fn wait_for_end(&self, world: &mut World) {
        self.deadline.set(Some(self.transport.now() + FINISH_TIMEOUT));
        while !self.has_ended.get() {
            world.run_for(RETRY_BACKOFF);
        }
    }

    async fn run_rounds(&self, chaos_time: Duration) -> Result<()> {
        let store = Arc::new(InMemory::new());
        let location = Location { name: "memory".into(), store, secret: None };
        let repository = Repository::open_or_create(&location, 0).await?;
        let settings = build_settings(&self.history.borrow());
        for name in [SOURCE_KEYSPACE, TARGET_KEYSPACE] {
            self.repeat_command(async || {
                restore_definition(&self.transport, name, &settings, usize::MAX).await
            })
            .await?;
        }
        for number in 0..MAX_ROUNDS {
            self.sleep_in_bursts(chaos_time / (MAX_ROUNDS + 1)).await;
            Round { operator: self, number }.run(&repository).await?;
            if self.deadline.get().is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Sleeps for `time`, not counting quiet spans; returns early once the cluster is healed.
    async fn sleep_in_bursts(&self, time: Duration) {
        let env = &self.transport.env;
        let end = self.pace.busy_time(env.now()) + time;
        while self.deadline.get().is_none() && self.pace.busy_time(env.now()) < end {
            let quiet = self.pace.quiet_time_left(env.now()).min(MAX_QUIET_PAUSE);
            env.sleep(end - self.pace.busy_time(env.now()) + quiet).await;
        }
    }

    async fn repeat_command<T>(&self, command: impl AsyncFn() -> Result<T>) -> Result<T> {
        loop {
            match command().await {
                Err(_) if self.deadline.get().is_none_or(|end| self.transport.now() < end) => {
                    let now = self.transport.env.now();
                    let backoff = self.pace.stretch_pause(now, RETRY_BACKOFF, RETRY_BACKOFF * 4);
                    self.transport.sleep(backoff).await;
                }
                result => return result,
            }
        }
    }

    fn count_checked_restore(&self) {
        let mut history = self.history.borrow_mut();
        history.activity.restores += u64::from(history.has_stable_disks);
    }

    fn report_violation(&self, key: &[u8], text: &str) {
        let mut history = self.history.borrow_mut();
        if history.has_stable_disks {
            history.report_violation(key, text);
        }
    }
}

fn build_settings(history: &History) -> KeyspaceSettings {
    KeyspaceSettings([("n".into(), history.defined_n.to_string())].into())
}
