//! Clients of data types, and the check that each of their mutations has counted once.
//!
//! A *round* has a key of its own. Step `n` adds 4^n to a counter, which leaves a digit that shows
//! how often it has counted, then adds a member to a set. Even steps remove it again; odd ones
//! assign it to a register. Some steps mutate the key through one node until its receipts overflow.
//! One *hot* counter gets an increment of every step, and so the actors of all crashes and handoffs.
//! Each mutation goes to a random region, with its retries.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{PutBody, Request};
use coronet_net::{Mutation, Op, Quorum, RequestFlags, RequestHeader, Status, TypedValue};
use coronet_ring::data_types::{MAX_RECEIPTS, read_value};
use coronet_ring::{KeyspaceId, ObjectRef, Token};
use coronet_sim::{Rng, SimEnv};

use super::check::{HealedCluster, SERVE_TIMEOUT};
use super::clients::Directory;
use super::history::History;
use super::reply_checks::resolve_quorum;
use super::requests::{self, GetRequest, connect, with_timeout};
use super::world::World;
use crate::Client;

const STEPS_PER_ROUND: usize = 8;
const MAX_STEP_INTERVAL_MICROS: u64 = 300_000;
const MAX_ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT_MICROS: u64 = 3_000_000;
/// 1 of 3 attempts ends within this time, so that its retry races it.
const SHORT_TIMEOUT_MICROS: u64 = 2_000;
const FLOOD_ONE_IN: u64 = 16;
const HOT_KEY: &str = "typed/hot";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum MutationOutcome {
    #[default]
    NotApplied,
    InDoubt,
    /// By at least this many nodes.
    Acknowledged(u8),
}

#[derive(Debug, Default)]
struct StepOutcomes {
    increment: Cell<MutationOutcome>,
    addition: Cell<MutationOutcome>,
    removal: Cell<MutationOutcome>,
    assignment: Cell<MutationOutcome>,
    hot_increment: Cell<MutationOutcome>,
}

pub(super) struct TypedClients {
    env: SimEnv,
    rng: RefCell<Rng>,
    regions: Vec<Directory>,
    history: Rc<RefCell<History>>,
    /// Of all regions.
    histories: Vec<Rc<RefCell<History>>>,
    steps: RefCell<Vec<Rc<StepOutcomes>>>,
    is_stopped: Cell<bool>,
}

impl TypedClients {
    /// Each step has a task of its own, so that steps overlap.
    pub(super) fn start(world: &mut World) -> Rc<Self> {
        let clients = Rc::new(TypedClients {
            env: world.sim.node_env("clients"),
            rng: RefCell::new(world.rng.fork()),
            regions: world.regions().map(|region| Rc::clone(&region.directory)).collect(),
            history: Rc::clone(&world.history),
            histories: world.regions().map(|region| Rc::clone(&region.history)).collect(),
            steps: RefCell::default(),
            is_stopped: Cell::new(false),
        });
        let pace = Rc::clone(&world.pace);
        let starter = Rc::clone(&clients);
        clients.env.spawn(TaskClass::Foreground, async move {
            while !starter.is_stopped.get() {
                for _ in 0..=starter.draw_below(2) {
                    let clients = Rc::clone(&starter);
                    starter
                        .env
                        .spawn(TaskClass::Foreground, async move { clients.run_step().await });
                }
                let pause = Duration::from_micros(starter.draw_below(MAX_STEP_INTERVAL_MICROS));
                let max = Duration::from_micros(MAX_STEP_INTERVAL_MICROS);
                starter.env.sleep(pace.stretch_pause(starter.env.now(), pause, max)).await;
            }
        });
        clients
    }

    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
    }

    pub(super) fn list_keys(&self) -> Vec<Vec<u8>> {
        let rounds = 0..self.steps.borrow().len().div_ceil(STEPS_PER_ROUND);
        rounds.map(format_key).chain([HOT_KEY.to_owned()]).map(String::into_bytes).collect()
    }

    fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn draw_token(&self) -> Option<Token> {
        Some(u128::from(self.draw_below(u64::MAX)).to_le_bytes())
    }

    async fn run_step(&self) {
        let number = self.steps.borrow().len();
        let step = Rc::new(StepOutcomes::default());
        self.steps.borrow_mut().push(Rc::clone(&step));
        let key = format_key(number / STEPS_PER_ROUND);
        let digit = number % STEPS_PER_ROUND;
        let increment = Mutation::increment(1 << (2 * digit)).at(["count"]);
        step.increment.set(self.send_mutation(&key, increment, &[], self.draw_token()).await);
        if self.draw_below(FLOOD_ONE_IN) == 0 {
            self.flood_receipts(&key).await;
        }
        let addition = Mutation::add_members([format_member(digit)]).at(["members"]);
        step.addition.set(self.send_mutation(&key, addition, &[], self.draw_token()).await);
        if digit.is_multiple_of(2)
            && matches!(step.addition.get(), MutationOutcome::Acknowledged(_))
            && let Some(context) = self.read_member(&key, digit).await
        {
            let removal = Mutation::remove_members([format_member(digit)]).at(["members"]);
            step.removal.set(self.send_mutation(&key, removal, &context, self.draw_token()).await);
        }
        if !digit.is_multiple_of(2) {
            let assignment = Mutation::assign(format_member(digit)).at(["latest"]);
            step.assignment.set(self.send_mutation(&key, assignment, &[], self.draw_token()).await);
        }
        let increment = Mutation::increment(1).at(["count"]);
        let token = self.draw_token().filter(|_| digit != 0);
        step.hot_increment.set(self.send_mutation(HOT_KEY, increment, &[], token).await);
    }

    async fn flood_receipts(&self, key: &str) -> Option<()> {
        let client = self.connect_to_any_node(self.draw_region()).await?;
        let value = &Mutation::increment(0).at(["count"]).encode();
        let request = Request::Mutate(PutBody { key: key.as_bytes(), context: &[], value });
        let mut header = RequestHeader::new(Op::Mutate, 0);
        header.w = Quorum(1);
        for _ in (0..MAX_RECEIPTS).take_while(|_| !self.is_stopped.get()) {
            let reply = client.call(&request, &header, None);
            with_timeout(&self.env, Duration::from_micros(ATTEMPT_TIMEOUT_MICROS), reply).await??;
        }
        Some(())
    }

    fn draw_region(&self) -> &Directory {
        match self.regions.as_slice() {
            [only] => only,
            regions => &regions[self.draw_below(regions.len() as u64) as usize],
        }
    }

    async fn connect_to_any_node(&self, region: &Directory) -> Option<Rc<Client>> {
        let hosts = region.borrow().len() as u64;
        let network = region.borrow()[self.draw_below(hosts) as usize].clone();
        connect(&self.env, &network?).await.filter(|_| !self.is_stopped.get())
    }

    /// The context of a read that has returned the member.
    async fn read_member(&self, key: &str, digit: usize) -> Option<Vec<u8>> {
        let client = self.connect_to_any_node(self.draw_region()).await?;
        let read = GetRequest::new_strict(KeyspaceId::DEFAULT, key.as_bytes(), Quorum::MAJORITY);
        let found = requests::get(&self.env, &client, &read).await.ok()?;
        let value = TypedValue::decode(found.values.first()?);
        has_member(value.as_ref(), digit).then_some(found.context)
    }

    async fn send_mutation(
        &self,
        key: &str,
        mutation: Mutation,
        context: &[u8],
        token: Option<Token>,
    ) -> MutationOutcome {
        let value = &mutation.encode();
        let request = Request::Mutate(PutBody { key: key.as_bytes(), context, value });
        let mut header = RequestHeader::new(Op::Mutate, 0);
        header.w = if self.draw_below(2) == 0 { Quorum(1) } else { Quorum::MAJORITY };
        header.first_attempt = token.map(|_| self.env.wall_micros());
        let region = self.draw_region();
        let mut outcome = MutationOutcome::NotApplied;
        for _ in 0..if token.is_some() { MAX_ATTEMPTS } else { 1 } {
            let Some(client) = self.connect_to_any_node(region).await else { continue };
            let timeout = match token.is_some() && self.draw_below(3) == 0 {
                true => self.draw_below(SHORT_TIMEOUT_MICROS),
                false => ATTEMPT_TIMEOUT_MICROS,
            };
            let reply = client.call(&request, &header, token.as_ref());
            let reply = with_timeout(&self.env, Duration::from_micros(timeout), reply).await;
            match reply.flatten().map(|reply| reply.header.status) {
                Some(Status::Ok) => {
                    self.history.borrow_mut().activity.mutations += 1;
                    let replicas = self.histories.iter().map(|it| it.borrow().min_replicas()).min();
                    let copies = resolve_quorum(header.w, replicas.unwrap_or(1));
                    return MutationOutcome::Acknowledged(copies);
                }
                Some(Status::Error(code)) if !code.possibly_applied() => {}
                _ => {
                    outcome = MutationOutcome::InDoubt;
                    header.flags = RequestFlags::RETRY;
                }
            }
        }
        outcome
    }

    /// Checks the replicas without read repair: hints and anti-entropy must have made them equal.
    pub(super) async fn check_replicas(&self, cluster: &HealedCluster<'_>) -> Vec<String> {
        let steps = self.steps.borrow().clone();
        let end = self.env.now().after(SERVE_TIMEOUT);
        loop {
            let mut failed =
                check_key(cluster, HOT_KEY, |value| self.check_hot_counter(&steps, value)).await;
            for (number, round) in steps.chunks(STEPS_PER_ROUND).enumerate() {
                let key = format_key(number);
                let check = |value: Option<&TypedValue>| {
                    self.check_round(round, value).or_else(|| self.check_register(round, value))
                };
                failed.extend(check_key(cluster, &key, check).await);
            }
            if failed.is_empty() || self.env.now() >= end {
                return failed;
            }
            self.env.sleep(SERVE_TIMEOUT / 4).await;
        }
    }

    /// Each disk that is lost or corrupt may have had one copy.
    fn is_certain(&self, outcome: &Cell<MutationOutcome>) -> bool {
        let histories = self.histories.iter().map(|history| history.borrow());
        let lost: usize = histories.map(|it| it.disk_losses.len() + it.corrupt_disks.len()).sum();
        matches!(outcome.get(), MutationOutcome::Acknowledged(copies) if usize::from(copies) > lost)
    }

    fn check_hot_counter(
        &self,
        steps: &[Rc<StepOutcomes>],
        value: Option<&TypedValue>,
    ) -> Option<String> {
        let least = steps.iter().filter(|step| self.is_certain(&step.hot_increment)).count() as i64;
        let most = steps.iter().filter(|step| is_possible(&step.hot_increment)).count() as i64;
        let count = read_count(value);
        (count < least || count > most).then(|| format!("count {count} is not {least} to {most}"))
    }

    /// Any assignment may win, because they overlap and clocks jump.
    fn check_register(
        &self,
        steps: &[Rc<StepOutcomes>],
        value: Option<&TypedValue>,
    ) -> Option<String> {
        let is_valid = match value.and_then(|map| map.get_field("latest")) {
            Some(TypedValue::Register(found)) => (steps.iter().enumerate()).any(|(digit, step)| {
                is_possible(&step.assignment) && *found == format_member(digit)
            }),
            _ => !steps.iter().any(|step| self.is_certain(&step.assignment)),
        };
        (!is_valid).then(|| format!("the register is missing or wrong after {steps:?}"))
    }

    fn check_round(
        &self,
        steps: &[Rc<StepOutcomes>],
        value: Option<&TypedValue>,
    ) -> Option<String> {
        steps.iter().enumerate().find_map(|(digit, step)| {
            let times = read_count(value) >> (2 * digit) & 3;
            let least = i64::from(self.is_certain(&step.increment));
            if times < least || times > i64::from(is_possible(&step.increment)) {
                return Some(format!("increment {digit} counts {times} times after {step:?}"));
            }
            let must_exist = self.is_certain(&step.addition) && !is_possible(&step.removal);
            let may_exist = is_possible(&step.addition) && !self.is_certain(&step.removal);
            match has_member(value, digit) {
                true if !may_exist => Some(format!("member {digit} exists after {step:?}")),
                false if must_exist => Some(format!("member {digit} is missing after {step:?}")),
                _ => None,
            }
        })
    }
}

async fn check_key(
    cluster: &HealedCluster<'_>,
    key: &str,
    find_violation: impl Fn(Option<&TypedValue>) -> Option<String>,
) -> Vec<String> {
    let mut values = Vec::new();
    for copy in cluster.read_copies(key.as_bytes()).await {
        let object = copy.as_deref().map_or(Ok(ObjectRef::default()), ObjectRef::decode);
        values.push(object.and_then(|object| read_value(&object, 0)));
    }
    values.dedup();
    let violation = match values.as_slice() {
        [Ok(value)] => find_violation(value.as_ref()),
        _ => Some(format!("the replicas have {} values, or an invalid one", values.len())),
    };
    violation.iter().map(|what| format!("{key}: data type: {what}")).collect()
}

fn is_possible(outcome: &Cell<MutationOutcome>) -> bool {
    outcome.get() != MutationOutcome::NotApplied
}

fn format_key(round: usize) -> String {
    format!("typed/{round:03}")
}

/// Long enough for a set to travel as a delta.
fn format_member(digit: usize) -> Vec<u8> {
    format!("{digit:0300}").into_bytes()
}

fn read_count(value: Option<&TypedValue>) -> i64 {
    match value.and_then(|map| map.get_field("count")) {
        Some(TypedValue::Counter(count)) => *count,
        _ => 0,
    }
}

fn has_member(value: Option<&TypedValue>, digit: usize) -> bool {
    let members = value.and_then(|map| map.get_field("members"));
    matches!(members, Some(TypedValue::Set(members)) if members.contains(&format_member(digit)))
}
