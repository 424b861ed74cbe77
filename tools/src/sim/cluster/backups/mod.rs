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
use super::world::World;
use crate::backup::catalog::KeyspaceSettings;
use crate::backup::keyspaces::restore_definition;
use crate::backup::{Location, Repository, Result, Transport};
use round::{Round, SOURCE_KEYSPACE, TARGET_KEYSPACE};
use transport::SimTransport;

const MAX_ROUNDS: u32 = 4;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Time for the last round in the healed cluster.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct BackupOperator {
    transport: SimTransport,
    history: Rc<RefCell<History>>,
    /// A tombstone stays at least this long.
    repair_interval: Duration,
    /// The operator gives up at this time.
    deadline: Duration,
    has_ended: Cell<bool>,
}

impl BackupOperator {
    pub(super) fn start(world: &World) -> Rc<Self> {
        let env = world.sim.node_env("backups");
        let transport = SimTransport { env: env.clone(), directory: Rc::clone(&world.directory) };
        let chaos_time = world.chaos_time;
        let operator = Rc::new(BackupOperator {
            deadline: transport.now() + chaos_time + FINISH_TIMEOUT,
            transport,
            history: Rc::clone(&world.history),
            repair_interval: world.settings().repair_interval,
            has_ended: Cell::new(false),
        });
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

    pub(super) fn wait_for_end(&self, world: &mut World) {
        while !self.has_ended.get() {
            world.run_for(RETRY_BACKOFF);
        }
    }

    async fn run_rounds(&self, chaos_time: Duration) -> Result<()> {
        let chaos_end = self.transport.now() + chaos_time;
        let store = Arc::new(InMemory::new());
        let location = Location { name: "memory".into(), store, secret: None };
        let repository = Repository::open_or_create(&location, 0).await?;
        let n = self.history.borrow().defined_n;
        let settings = KeyspaceSettings([("n".into(), n.to_string())].into());
        for name in [SOURCE_KEYSPACE, TARGET_KEYSPACE] {
            self.repeat_command(async || {
                restore_definition(&self.transport, name, &settings, false).await
            })
            .await?;
        }
        for number in 0..MAX_ROUNDS {
            self.transport.sleep(chaos_time / (MAX_ROUNDS + 1)).await;
            Round { operator: self, name: format!("round-{number}") }.run(&repository).await?;
            if self.transport.now() > chaos_end {
                break;
            }
        }
        Ok(())
    }

    async fn repeat_command<T>(&self, command: impl AsyncFn() -> Result<T>) -> Result<T> {
        loop {
            match command().await {
                Err(_) if self.transport.now() < self.deadline => {
                    self.transport.sleep(RETRY_BACKOFF).await;
                }
                result => return result,
            }
        }
    }

    fn report_violation(&self, key: &[u8], text: &str) {
        let mut history = self.history.borrow_mut();
        if history.has_stable_disks {
            history.report_violation(key, text);
        }
    }
}
