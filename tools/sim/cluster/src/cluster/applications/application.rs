//! What one application does.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_net::{Quorum, QuorumMode};
use coronet_sim::Rng;

use super::command::{Action, Command, Protocol, Success};
use super::connections::Connections;
use super::judge::Judge;
use super::machine::Machine;
use crate::cluster::pace::Pace;
use crate::record::Lane;

/// Keys that all replicas store before the first fault, and that never change.
pub(super) const CONSTANT_KEYS: [&str; 3] = ["app/a", "app/b", "app/c"];
/// A write in doubt excuses later losses of its key, so keys change after this many ticks.
const TICKS_PER_KEY: u64 = 40;
/// Leaves 30 s of the documented minute for a request that waits at a paused node.
const MAX_REPETITION_AGE: Duration = Duration::from_secs(30);
/// Longer than an ordinary run, shorter than a step of a clock.
const MEDIUM_LIFETIME: Duration = Duration::from_secs(1800);
/// Longer than any error of a clock.
const LONG_LIFETIME: Duration = Duration::from_secs(86_400);

/// What the applications of a seed have in common.
#[derive(Debug, Clone, Copy)]
pub(super) struct Habits {
    /// Steps begin just after a multiple of this time, so that they race; nanoseconds.
    tick: u64,
    /// Keys that are in use at the same time.
    keys: u64,
    /// Percentage of commands with another quorum than a strict majority.
    other_quorums: u64,
    /// Percentage of lifetimes that end during the run.
    short_lifetimes: u64,
}

impl Habits {
    pub fn draw(rng: &mut Rng) -> Self {
        Habits {
            tick: [40, 100, 200][rng.index(3)] * 1_000_000,
            keys: [1, 1, 2, 6][rng.index(4)],
            other_quorums: [0, 20, 60][rng.index(3)],
            short_lifetimes: [0, 30, 80][rng.index(3)],
        }
    }
}

pub(super) struct Application {
    judge: Rc<Judge>,
    machine: Rc<Machine>,
    connections: Connections,
    lane: Lane,
    habits: Habits,
    pace: Rc<Pace>,
    rng: Rng,
    /// Recent writes with an idempotency key, and the times of their first attempts.
    repeatable: Vec<(Nanos, Command)>,
}

impl Application {
    pub fn new(
        judge: Rc<Judge>,
        machine: Rc<Machine>,
        lane: Lane,
        habits: Habits,
        pace: &Rc<Pace>,
    ) -> Self {
        let rng = Rng::new(machine.env.random());
        let connections = Connections::new(Rc::clone(&machine), 0);
        let pace = Rc::clone(pace);
        Application { judge, machine, connections, lane, habits, pace, rng, repeatable: Vec::new() }
    }

    pub async fn wait_for_tick(&mut self) {
        let env = &self.machine.env;
        let left = self.habits.tick * self.rng.range(1, 3) - env.now().0 % self.habits.tick;
        let spread = [200_000, 5_000_000][self.rng.index(2)];
        let pause = Duration::from_nanos(left + self.rng.below(spread));
        let longest = Duration::from_nanos(3 * self.habits.tick);
        env.sleep(self.pace.stretch_pause(env.now(), pause, longest)).await;
    }

    pub async fn run_step(&mut self) {
        if self.rng.below(6) == 0 {
            self.switch_host();
        }
        match self.rng.below(200) {
            0 => self.machine.suspend(Duration::from_millis(self.rng.below(4_000))).await,
            1..4 => {
                let hours = [-5, 0, 0, 2][self.rng.index(4)];
                self.machine.env.set_wall_offset(hours * 3_600_000_000);
            }
            4..7 => self.connections.close_library(),
            7..10 => drop(self.count_twice().await),
            10..20 => self.read_constant().await,
            20..30 => self.repeat_write().await,
            30..90 => {
                let key = self.draw_key();
                let read = self.draw_command(&key, Action::Get);
                self.send(&read).await;
            }
            _ => self.write_key().await,
        }
    }

    /// Returns `None` after a failure, and then uses another host.
    async fn send(&mut self, command: &Command) -> Option<Success> {
        let exchange = self.judge.send(self.lane, &mut self.connections, command).await;
        let success = exchange.and_then(|exchange| exchange.response.ok());
        if success.is_none() {
            self.switch_host();
        }
        success
    }

    fn switch_host(&mut self) {
        let hosts = self.machine.list_running_hosts();
        if let Some(host) = hosts.get(self.rng.index(hosts.len())) {
            self.connections.switch_host(*host);
        }
    }

    fn draw_key(&mut self) -> String {
        let Habits { tick, keys, .. } = self.habits;
        let busy_time = self.pace.busy_time(self.machine.env.now()).as_nanos() as u64; // below 2^64
        let generation = busy_time / (tick * TICKS_PER_KEY * keys);
        format!("app/{:03}", generation * keys + self.rng.below(keys))
    }

    fn draw_lifetime(&mut self) -> Duration {
        match self.rng.below(100) < self.habits.short_lifetimes {
            true => Duration::from_millis(self.rng.range(20, 600)),
            false => [MEDIUM_LIFETIME, LONG_LIFETIME][self.rng.index(2)],
        }
    }

    fn draw_command(&mut self, key: &str, action: Action) -> Command {
        let protocol = match action {
            Action::Get | Action::Set(..) | Action::Delete | Action::Increment => {
                [Protocol::Resp, Protocol::Http, Protocol::Library][self.rng.index(3)]
            }
            _ => Protocol::Resp,
        };
        let mut command = Command::new(protocol, key, action);
        if protocol != Protocol::Resp && self.rng.below(100) < self.habits.other_quorums {
            let quorums =
                [Quorum(1), Quorum::MAJORITY, Quorum::ALL, Quorum::AVAILABLE, Quorum::AVAILABLE];
            command.quorum = quorums[self.rng.index(quorums.len())];
            command.mode = [QuorumMode::Strict, QuorumMode::Sloppy][self.rng.index(2)];
        }
        command
    }

    async fn write_key(&mut self) {
        let number = self.judge.issue_number();
        let lifetime = self.draw_lifetime();
        let action = match self.rng.below(16) {
            0..5 => Action::Set(number, None),
            5..8 => Action::Set(number, Some(lifetime)),
            8..11 => Action::Delete,
            11 => Action::SetKeepTtl(number),
            12 => Action::Persist,
            13 => Action::GetEx(lifetime),
            _ => Action::Expire(lifetime),
        };
        let key = self.draw_key();
        let mut command = self.draw_command(&key, action);
        if command.protocol != Protocol::Resp && self.rng.below(4) == 0 {
            // Only a quorum that overlaps the first one can recognize a repetition.
            command = Command::new(command.protocol, &key, action);
            command.idempotency_key = Some(number);
            self.repeatable.push((self.machine.env.now(), command.clone()));
        }
        if self.send(&command).await.is_none() && command.idempotency_key.is_some() {
            self.send(&command).await;
        }
    }

    async fn repeat_write(&mut self) {
        let now = self.machine.env.now();
        self.repeatable.retain(|(first, _)| now.since(*first) < MAX_REPETITION_AGE);
        let at = self.rng.index(self.repeatable.len());
        if let Some((_, command)) = self.repeatable.get(at).cloned() {
            self.send(&command).await;
            self.send(&Command::new(command.protocol, &command.key, Action::Get)).await;
        }
    }

    async fn read_constant(&mut self) {
        let key = CONSTANT_KEYS[self.rng.index(CONSTANT_KEYS.len())];
        let read = self.draw_command(key, Action::Get);
        if self.send(&read).await.is_some_and(|found| found.values.is_empty() && found.acks > 0)
            && self.judge.count_lost_disks(Nanos(0)) < self.judge.replicas()
        {
            self.judge.report(key, &format!("no value: every replica has one ({read:?})"));
        }
    }

    /// Uses a new key as a rate limiter does. Returns `None` if the count cannot be judged.
    async fn count_twice(&mut self) -> Option<()> {
        let start = self.machine.env.now();
        let key = &format!("app/count-{}", self.judge.issue_number());
        let lifetime = [MEDIUM_LIFETIME, LONG_LIFETIME][self.rng.index(2)];
        let mut first = Command::new(Protocol::Http, key, Action::Increment);
        first.idempotency_key = Some(self.judge.issue_number());
        let second = self.draw_command(key, Action::Increment);
        self.send(&first).await?;
        self.send(&Command::new(Protocol::Resp, key, Action::Expire(lifetime))).await?;
        self.switch_host();
        let copies = self.send(&second).await?.count_replicas();
        self.send(&first).await?;
        let found = self.send(&Command::new(Protocol::Library, key, Action::Get)).await?;
        let is_owed = copies + found.count_replicas() > self.judge.replicas();
        let skew = self.judge.skew();
        let is_safe = skew < lifetime / 2 && self.judge.count_lost_disks(start) == 0;
        if is_owed && is_safe && found.values != [2] {
            self.judge.report(key, &format!("counter: two increments yield {:?}", found.values));
        }
        Some(())
    }
}
