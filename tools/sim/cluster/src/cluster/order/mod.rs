//! Clients that count on one order per key, through RESP, HTTP and the client library.
//!
//! They send plain and conditional commands, transactions, lifetimes and typed values. Each key has
//! a `Subject`: a reason for its order, and a type. Its history must be linearizable. A key is given
//! up after some calls, or a few in doubt, which bounds the search. In runs with scripts, 2 of 3
//! commands are sent as `lua`.
//!
//! The clients have random generators of their own. Nothing excuses a violation, so a run with them
//! must lose fewer disks than a majority.

mod lua;
mod subject;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::ErrorCode;
use coronet_sim::{Rng, SimEnv};

use super::applications::Machine;
use super::check::SERVE_TIMEOUT;
use super::fault::{Fault, MEMBERSHIP};
use super::history::History;
use super::keyspaces::create_keyspace;
use super::pace::Pace;
use super::world::World;
use crate::checkers::commands::{Call, Command, MAX_CALLS, find_violation};
use lua::LuaScript;
use subject::{Order, Subject, ValueType};
use wire::{Failure, Protocol, Wire};

const CLIENTS: usize = 5;
/// Leaves room for the calls under way, and for the last read.
const CALLS_PER_KEY: usize = MAX_CALLS - 2 * CLIENTS;
const DOUBTS_PER_KEY: usize = 3;
/// Steps begin just after a multiple of this time, so that they race.
const TICK: Duration = Duration::from_millis(60);
/// Expiries are rounded to milliseconds, and the cluster time differs a little between nodes.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(10);

struct KeyHistory {
    subject: Subject,
    calls: Vec<Call>,
}

pub(super) struct OrderedClients {
    env: SimEnv,
    history: Rc<RefCell<History>>,
    pace: Rc<Pace>,
    subjects: Vec<Subject>,
    has_exact_time: bool,
    has_scripts: bool,
    /// Scripts whose replies say that they have written.
    applied_scripts: Cell<u64>,
    keys: RefCell<BTreeMap<String, KeyHistory>>,
    /// The key that all clients use.
    current_key: RefCell<String>,
    last_value: Cell<i64>,
    is_stopped: Cell<bool>,
    ended_clients: Cell<usize>,
}

impl OrderedClients {
    pub(super) fn start(world: &World, has_scripts: bool) -> Rc<Self> {
        let env = world.sim.node_env("ordered");
        let history = world.history.borrow();
        let mut orders = vec![Order::Keyspace, Order::Keyspace];
        let is_alone = world.hosts.len() == 1;
        orders.extend([Order::Redis; 2].into_iter().filter(|_| history.is_resp_ordered));
        orders.extend([Order::OnlyNode; 2].into_iter().filter(|_| is_alone));
        // A partition that moves has two replicas, and a sloppy quorum has fallback replicas.
        let is_single = history.is_resp_ordered
            && !world.nemesis.has_any(&MEMBERSHIP)
            && !world.nemesis.has_any(&[Fault::Rebalance, Fault::Replicas]);
        orders.extend((is_single && history.has_stable_disks).then_some(Order::SingleReplica));
        let types = [ValueType::Text, ValueType::Text, ValueType::Counter, ValueType::Set];
        let this = Rc::new(OrderedClients {
            env: env.clone(),
            history: Rc::clone(&world.history),
            pace: Rc::clone(&world.pace),
            subjects: orders.iter().flat_map(|order| types.map(|it| Subject(*order, it))).collect(),
            has_exact_time: history.has_exact_clocks
                && !world.nemesis.has_any(&[Fault::ClockSpike]),
            has_scripts,
            applied_scripts: Cell::new(0),
            keys: RefCell::default(),
            current_key: RefCell::default(),
            last_value: Cell::new(0),
            is_stopped: Cell::new(false),
            ended_clients: Cell::new(0),
        });
        drop(history);
        orders.dedup();
        for (name, setting) in orders.iter().filter_map(|order| order.describe_keyspace()) {
            let creation = create_keyspace(&env, world, name, setting, SERVE_TIMEOUT);
            if world.sim.block_on(creation).is_none() {
                this.report(name, "liveness: the keyspace cannot be created");
            }
        }
        for number in 0..CLIENTS {
            let own_env = world.sim.node_env(&format!("ordered-{number}"));
            let machine = Machine::new(own_env, Rc::clone(&world.directory), 0);
            env.spawn(TaskClass::Foreground, Rc::clone(&this).run_client(Wire::new(machine)));
        }
        this
    }

    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Stops the clients, and runs the world until their last calls have ended.
    pub(super) fn wait_for_end(&self, world: &mut World) {
        self.stop();
        let deadline = self.env.now().after(SERVE_TIMEOUT);
        while self.ended_clients.get() < CLIENTS {
            if self.env.now() > deadline {
                return self.report("", "liveness: a client waits forever");
            }
            world.run_for(TICK);
        }
    }

    pub(super) fn applied_scripts(&self) -> u64 {
        self.applied_scripts.get()
    }

    fn report(&self, key: &str, what: &str) {
        self.history.borrow_mut().report_violation(key.as_bytes(), what);
    }

    async fn run_client(self: Rc<Self>, mut wire: Wire) {
        let mut rng = Rng::new(self.env.random());
        let mut known = 0;
        while !self.is_stopped.get() {
            let (key, subject) = self.choose_key(&mut rng);
            self.last_value.update(|value| value + 1000);
            let values = (known, self.last_value.get());
            let (mut command, mut protocol) =
                subject.draw_command(&mut rng, values, self.has_exact_time);
            if self.has_scripts && rng.below(3) > 0 {
                (command, protocol) = subject.draw_script(&mut rng, command, known);
            }
            if let Some(found) = self.send(&mut wire, &key, command, protocol).await {
                known = match command {
                    Command::Set(value, ..) => value,
                    Command::Get => found.unwrap_or(known),
                    _ => known,
                };
            }
            let now = self.env.now();
            let tick = TICK.as_nanos() as u64; // far below 2^64
            let pause = Duration::from_nanos(tick - now.0 % tick + rng.below(3_000_000));
            self.env.sleep(self.pace.stretch_pause(now, pause, TICK)).await;
        }
        self.ended_clients.update(|count| count + 1);
    }

    fn choose_key(&self, rng: &mut Rng) -> (String, Subject) {
        let mut keys = self.keys.borrow_mut();
        let mut key = self.current_key.borrow_mut();
        let is_usable = |known: &&KeyHistory| {
            let doubts = known.calls.iter().filter(|call| call.end.is_none()).count();
            known.calls.len() < CALLS_PER_KEY && doubts < DOUBTS_PER_KEY
        };
        if let Some(known) = keys.get(&*key).filter(is_usable) {
            return (key.clone(), known.subject);
        }
        let subject = self.subjects[rng.index(self.subjects.len())];
        *key = format!("order/{:04}", keys.len());
        keys.insert(key.clone(), KeyHistory { subject, calls: Vec::new() });
        if subject.0.describe_keyspace().is_none() {
            self.history.borrow_mut().other_keys.push(key.clone().into_bytes());
        }
        (key.clone(), subject)
    }

    /// Records the call, and returns its result if it has succeeded.
    async fn send(
        &self,
        wire: &mut Wire,
        key: &str,
        command: Command,
        protocol: Protocol,
    ) -> Option<Option<i64>> {
        let subject = self.keys.borrow().get(key)?.subject;
        let start = self.env.now();
        let response = wire.send(key, subject, command, protocol).await;
        let end = self.env.now();
        let mut call = Call { command, start: start.0, end: None, result: None };
        let script = if let Protocol::Lua(script) = protocol { Some(script) } else { None };
        let refusal = script.and_then(LuaScript::expected_refusal);
        match &response {
            Ok(result) => {
                (call.end, call.result) = (Some(end.0), *result);
                let history = &mut *self.history.borrow_mut();
                let is_read = command == Command::Get;
                *if is_read { &mut history.reads } else { &mut history.acknowledged } += 1;
                let is_applied = script.is_some() && !is_read && result.flatten() > Some(0);
                self.applied_scripts.update(|count| count + u64::from(is_applied));
            }
            Err(failure) if refusal.is_some_and(|it| failure.text.contains(it)) => return None,
            Err(Failure { is_in_doubt, text, code, .. }) => {
                let history = self.history.borrow();
                let culprits = history.disturbances.find_culprits(start, end);
                let is_healthy =
                    culprits.is_some_and(|it| it.is_empty()) && history.topology_changes == 0;
                // The library learns of a step of the cluster time from this error, at any later time.
                let has_old_time = protocol == Protocol::Library
                    && *code == Some(ErrorCode::TooOld)
                    && !history.has_exact_time();
                drop(history);
                if is_healthy && !has_old_time {
                    let what = format!("{command:?} by {protocol:?} at {start:?}: {text}");
                    self.report(key, &format!("availability: a healthy cluster fails {what}"));
                }
                if !is_in_doubt || command == Command::Get || refusal.is_some() {
                    return None;
                }
            }
        }
        self.keys.borrow_mut().get_mut(key)?.calls.push(call);
        response.ok().map(Option::flatten)
    }

    /// Reads every key of the healed cluster, and checks its history.
    pub(super) fn check_results(&self, world: &World) {
        let mut wire = Wire::new(Machine::new(self.env.clone(), Rc::clone(&world.directory), 0));
        let keys: Vec<_> = self.keys.borrow().keys().cloned().collect();
        let deadline = self.env.now().after(SERVE_TIMEOUT);
        for key in &keys {
            world.sim.block_on(async {
                while self.send(&mut wire, key, Command::Get, Protocol::Resp).await.is_none() {
                    if self.env.now() > deadline {
                        return self.report(key, "liveness: the healed cluster refuses a read");
                    }
                    self.env.sleep(Duration::from_secs(1)).await;
                }
            });
        }
        let error = EXPIRY_TOLERANCE.as_nanos() as u64; // far below 2^64
        for (key, KeyHistory { subject, calls }) in self.keys.borrow().iter() {
            if let Some(violation) = find_violation(calls, error) {
                self.report(key, &format!("{violation} ({subject:?})"));
            }
        }
    }
}
