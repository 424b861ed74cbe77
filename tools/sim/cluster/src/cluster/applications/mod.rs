//! Applications: clients that use a cluster as programs do, through RESP, HTTP and the client
//! library. They write and delete without contexts, change lifetimes and repeat old writes.
//!
//! An `application` draws a `command`. Its `connections` send that as bytes to a front end (`resp`,
//! `http`), or through the whole of `coronet_net::client` (`library`), which runs on a simulated
//! `machine`. The `judge` checks each response: `service` whether it had to succeed, `ledger`
//! whether it returns the right values. Errors of clocks widen only the bounds of an expiry, and
//! of late writes whose quorums do not overlap.
//!
//! Applications have keys and random generators of their own, and ignore a selection of steps.

mod application;
mod command;
mod connections;
mod crash_loop;
pub(super) mod http;
mod judge;
mod ledger;
mod library;
mod machine;
pub(super) mod resp;
mod service;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use application::{Application, CONSTANT_KEYS, Habits};
pub(super) use command::Failure;
use command::{Action, Command, Protocol};
use connections::Connections;
use coronet_lsm::env::{Env, TaskClass};
use coronet_net::Quorum;
use coronet_sim::Rng;
use judge::Judge;
pub(super) use machine::Machine;

use super::Options;
use super::check::SERVE_TIMEOUT;
use super::world::World;
use crate::record::Lane;

const APPLICATIONS: usize = 6;

/// Applications run in 6 of 13 seeds whose faults and clients are drawn, in all seeds without
/// other clients, and in 2 of 3 soak runs. Takes no draw, so the other seeds do not depend on it.
pub(super) fn is_chosen(seed: u64, options: &Options) -> bool {
    if options.is_soak {
        return !seed.is_multiple_of(3);
    }
    let is_ordinary = !(options.is_queue || options.is_bulk);
    let has_other_workload = options.has_feed || options.has_backups || options.has_data_types;
    let is_drawn = options.faults.is_none() && seed % 13 >= 7;
    is_ordinary && !has_other_workload && options.clients.map_or(is_drawn, |clients| clients == 0)
}

pub(super) struct Applications {
    judge: Rc<Judge>,
    /// Sends the first writes and the last reads; its connections do not break.
    machine: Rc<Machine>,
    first_lane: usize,
    is_stopped: Cell<bool>,
}

impl Applications {
    pub fn start(world: &World) -> Rc<Self> {
        let env = world.sim.node_env("applications");
        let mut rng = Rng::new(!world.sim.seed());
        let this = Rc::new(Applications {
            judge: Rc::new(Judge::new(env.clone(), Rc::clone(&world.history))),
            machine: Machine::new(env.clone(), Rc::clone(&world.directory), 0),
            first_lane: world.client_count as usize,
            is_stopped: Cell::new(false),
        });
        for key in CONSTANT_KEYS {
            let action = Action::Set(this.judge.issue_number(), None);
            this.require_success(world, key, action);
        }
        let habits = Habits::draw(&mut rng);
        let breaks = [0, 0, 10_000, 40_000][rng.index(4)];
        for number in 0..APPLICATIONS {
            let own_env = world.sim.node_env(&format!("application-{number}"));
            let machine = Machine::new(own_env, Rc::clone(&world.directory), breaks);
            let lane = Lane::Client(this.first_lane + number);
            let mut application =
                Application::new(Rc::clone(&this.judge), machine, lane, habits, &world.pace);
            let this = Rc::clone(&this);
            env.spawn(TaskClass::Foreground, async move {
                while !this.is_stopped.get() {
                    application.run_step().await;
                    application.wait_for_tick().await;
                }
            });
        }
        this
    }

    pub fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Reads every key of the healed and repaired cluster.
    pub fn check_results(&self, world: &mut World) {
        self.judge.is_repaired.set(true);
        for key in self.judge.list_keys() {
            self.require_success(world, &key, Action::Get);
        }
        if crash_loop::is_chosen(world) && !world.is_soak {
            crash_loop::run(self, world);
        }
    }

    fn require_success(&self, world: &World, key: &str, action: Action) {
        let host = self.machine.list_running_hosts().first().copied().unwrap_or(0);
        if !world.sim.block_on(self.send_to_all_replicas(host, key, action)) {
            self.judge.report(key, "liveness: a request for all replicas keeps failing");
        }
    }

    /// Returns whether an attempt succeeded within [`SERVE_TIMEOUT`].
    async fn send_to_all_replicas(&self, host: usize, key: &str, mut action: Action) -> bool {
        let env = &self.judge.env;
        let mut connections = Connections::new(Rc::clone(&self.machine), host);
        let end = env.now().after(SERVE_TIMEOUT);
        while env.now() < end {
            let command =
                Command { quorum: Quorum::ALL, ..Command::new(Protocol::Http, key, action) };
            let sent = self.judge.send(Lane::Client(self.first_lane), &mut connections, &command);
            if sent.await.is_some_and(|exchange| exchange.response.is_ok()) {
                return true;
            }
            if let Action::Set(value, _) = &mut action {
                *value = self.judge.issue_number();
            }
            env.sleep(Duration::from_millis(100)).await;
        }
        false
    }
}
