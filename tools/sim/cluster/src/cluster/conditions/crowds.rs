//! Clients that rush for four keys in bursts, through all nodes, and never retry.
//!
//! Transactions draw tickets, so that rounds have riders. Blind writes replace a page, so that they
//! collide and are combined. Plain increments change a large hash, so that they form groups.
//! Conditional overwrites replace a banner, so that rounds leave values out.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos, TaskClass};
use coronet_net::codec::{MutateReply, PutBody, Request};
use coronet_net::{ErrorCode, Mutation, MutationOp, Op, RequestHeader, Status};
use coronet_sim::{Rng, SimEnv};
use futures_util::future::{join, join_all};

use crate::cluster::check::SERVE_TIMEOUT;
use crate::cluster::clients::Directory;
use crate::cluster::history::History;
use crate::cluster::requests::{build_strict_consistency, call_redis, connect, with_timeout};
use crate::cluster::world::World;
use crate::node_transport::NodeTransport;

const MAX_PAUSE_MICROS: u64 = 500_000;
const MAX_CROWD: u64 = 24;
/// The clients of a burst start within this time, which is that of a few rounds.
const MAX_BURST_MICROS: u64 = 8_000;
/// Above the timeout of the nodes.
const REPLY_TIMEOUT: Duration = Duration::from_secs(12);
/// Enough for the hash to be slow to update, and for a page to be admitted by its bytes.
const HASH_BYTES: usize = 17 << 10;
const LARGE_PAGE_BYTES: usize = 33 << 10;
/// A round that returns the banner, and creates the first one.
const READ_BANNER: &str = "SET banner 0 NX GET";
const NEVER: Nanos = Nanos(u64::MAX);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    Tickets,
    Page,
    Hash,
    Banner,
}

#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub key: Key,
    pub is_write: bool,
    pub start: Nanos,
    /// [`NEVER`] for a write in doubt.
    pub end: Nanos,
    /// The ticket, the count or the number of the page or banner; 0 for none.
    pub number: u64,
}

pub(super) struct Crowds {
    env: SimEnv,
    rng: RefCell<Rng>,
    directory: Directory,
    history: Rc<RefCell<History>>,
    /// Without the writes that were refused, and the reads that have failed.
    calls: RefCell<Vec<Call>>,
    last_page: Cell<u64>,
    bursts: Cell<usize>,
    is_stopped: Cell<bool>,
}

impl Crowds {
    pub fn start(world: &mut World) -> Rc<Self> {
        let crowds = Rc::new(Crowds {
            env: world.sim.node_env("clients"),
            rng: RefCell::new(world.rng.fork()),
            directory: Rc::clone(&world.directory),
            history: Rc::clone(&world.history),
            calls: RefCell::default(),
            last_page: Cell::new(0),
            bursts: Cell::new(0),
            is_stopped: Cell::new(false),
        });
        // Where the nodes limit the values, the hash stays small.
        world
            .sim
            .block_on(crowds.exchange(&format!("HSET hash filler {}", "x".repeat(HASH_BYTES))));
        world.sim.block_on(crowds.exchange(READ_BANNER));
        crowds.env.spawn(TaskClass::Foreground, Rc::clone(&crowds).start_bursts());
        crowds
    }

    pub(super) async fn stop(&self) {
        self.is_stopped.set(true);
        while self.bursts.get() > 0 {
            self.env.sleep(Duration::from_millis(100)).await;
        }
    }

    fn draw(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    async fn start_bursts(self: Rc<Self>) {
        while !self.is_stopped.get() {
            let key = [Key::Tickets, Key::Tickets, Key::Page, Key::Hash, Key::Banner]
                [self.draw(5) as usize];
            self.bursts.update(|count| count + 1);
            self.env.spawn(TaskClass::Foreground, Rc::clone(&self).run_burst(key));
            self.env.sleep(Duration::from_micros(self.draw(MAX_PAUSE_MICROS))).await;
        }
    }

    async fn run_burst(self: Rc<Self>, key: Key) {
        let spread = 1 + self.draw(MAX_BURST_MICROS);
        let clients = (0..=self.draw(MAX_CROWD)).map(async |_| {
            self.env.sleep(Duration::from_micros(self.draw(spread))).await;
            self.call(key, self.draw(6) > 0).await;
        });
        join(join_all(clients), self.pipeline_increments(key)).await;
        self.call(key, false).await;
        self.bursts.update(|count| count - 1);
    }

    fn choose_node(&self) -> Option<Rc<NodeTransport>> {
        let nodes: Vec<_> = self.directory.borrow().iter().flatten().cloned().collect();
        nodes.get(self.draw(nodes.len().max(1) as u64) as usize).cloned()
    }

    /// `None` if the command may have been sent and has no reply.
    async fn exchange(&self, command: &str) -> Option<String> {
        let reply = call_redis(&self.env, self.choose_node()?, command);
        with_timeout(&self.env, REPLY_TIMEOUT, reply).await?
    }

    /// Simulated work takes no time, so only mutations that arrive together wait for each other.
    async fn pipeline_increments(&self, key: Key) -> Option<()> {
        let client = connect(&self.env, &self.choose_node().filter(|_| key == Key::Hash)?).await?;
        let value =
            &Mutation { path: vec![b"count".to_vec()], op: MutationOp::Increment(1) }.encode();
        let increment = |_| Request::Mutate(PutBody { key: b"hash", context: &[], value });
        let requests = Vec::from_iter((0..self.draw(2 * MAX_CROWD)).map(increment));
        let consistency = build_strict_consistency();
        let header = RequestHeader { consistency, ..RequestHeader::new(Op::Mutate, 0) };
        let start = self.env.now();
        join_all(client.send_pipeline(&requests, &header).into_iter().map(async |mut replies| {
            let reply = with_timeout(&self.env, REPLY_TIMEOUT, replies.recv()).await.flatten();
            let result = match reply.as_ref().map(|it| (it.header.status, &it.body)) {
                Some((Status::Ok, body)) => MutateReply::decode(body).ok().map(|it| it.result),
                Some((Status::Error(ErrorCode::Busy | ErrorCode::NotEnoughReplicas), _)) => return,
                _ => None,
            };
            let end = if result.is_some() { self.env.now() } else { NEVER };
            let number = result.unwrap_or(0).unsigned_abs();
            self.record(Call { key, is_write: true, start, end, number });
        }))
        .await;
        client.disconnect();
        Some(())
    }

    fn record(&self, call: Call) {
        let history = &mut *self.history.borrow_mut();
        let count = if call.is_write { &mut history.acknowledged } else { &mut history.reads };
        *count += u64::from(call.end != NEVER);
        self.calls.borrow_mut().push(call);
    }

    /// Returns whether the call has succeeded.
    async fn call(&self, key: Key, is_write: bool) -> bool {
        self.last_page.update(|page| page + 1);
        let page = self.last_page.get();
        let pad = || "0".repeat(if self.draw(12) == 0 { LARGE_PAGE_BYTES } else { 0 });
        let command = match (key, is_write) {
            (Key::Tickets, true) => "MULTI\nINCR tickets\nEXEC".to_owned(),
            // A transaction that only reads would be no round.
            (Key::Tickets, false) => "MULTI\nINCRBY tickets 0\nEXEC".to_owned(),
            (Key::Page, true) => format!("SET page {}{page}", pad()),
            (Key::Page, false) => "GET page".to_owned(),
            (Key::Hash, true) => "HINCRBY hash count 1".to_owned(),
            (Key::Hash, false) => "HGET hash count".to_owned(),
            (Key::Banner, true) => format!("SET banner {}{page} XX", pad()),
            (Key::Banner, false) => READ_BANNER.to_owned(),
        };
        let start = self.env.now();
        let reply = self.exchange(&command).await.unwrap_or_else(|| "-lost".to_owned());
        let has_failed = reply.lines().any(|line| line.starts_with('-'));
        let last_line = reply.lines().last().unwrap_or_default().trim_start_matches(':');
        let is_overwrite = is_write && matches!(key, Key::Page | Key::Banner);
        let number = if is_overwrite { page } else { last_line.parse().unwrap_or(0) };
        let is_refused = reply.contains("not applied") || reply.starts_with("-NOREPLICAS");
        if has_failed && (is_refused || !is_write) {
            return false;
        }
        let end = if has_failed { NEVER } else { self.env.now() };
        self.record(Call { key, is_write, start, end, number });
        !has_failed
    }

    /// Reads every key of the healed cluster, and checks its history.
    pub(super) async fn check_results(&self) {
        let deadline = self.env.now().after(SERVE_TIMEOUT);
        for key in [Key::Tickets, Key::Page, Key::Hash, Key::Banner] {
            let mut violation = None;
            while violation.is_none() && !self.call(key, false).await {
                let is_late = self.env.now() > deadline;
                violation =
                    is_late.then(|| "liveness: the healed cluster refuses a read".to_owned());
                self.env.sleep(Duration::from_secs(1)).await;
            }
            let calls =
                Vec::from_iter(self.calls.borrow().iter().copied().filter(|it| it.key == key));
            let violation = violation.or_else(|| match key {
                Key::Tickets => check_count(&calls).or_else(|| check_order(&calls)),
                Key::Page | Key::Banner => check_pages(&calls),
                Key::Hash => check_count(&calls),
            });
            if let Some(what) = violation {
                self.history.borrow_mut().report_violation(format!("{key:?}").as_bytes(), &what);
            }
        }
    }
}

/// A read counts all writes that were acknowledged before it, and nothing counts more than have begun.
pub fn check_count(calls: &[Call]) -> Option<String> {
    let count = |is_counted: &dyn Fn(&Call) -> bool| {
        calls.iter().filter(|it| it.is_write && is_counted(it)).count() as u64
    };
    calls.iter().filter(|call| call.end != NEVER).find_map(|call| {
        let least = if call.is_write { 1 } else { count(&|write| write.end < call.start) };
        let possible = least..=count(&|write| write.start <= call.end);
        (!possible.contains(&call.number))
            .then(|| format!("not linearizable: {call:?} is outside of {possible:?}"))
    })
}

/// No ticket is drawn twice, and the numbers follow the order of calls that do not overlap.
pub fn check_order(calls: &[Call]) -> Option<String> {
    let mut drawn = BTreeSet::new();
    let answered = calls.iter().filter(|call| call.end != NEVER);
    answered.clone().find_map(|call| {
        let earlier = answered.clone().filter(|it| it.end < call.start).map(|it| it.number).max();
        let is_wrong = call.number < earlier.unwrap_or(0) + u64::from(call.is_write)
            || (call.is_write && !drawn.insert(call.number));
        is_wrong
            .then(|| format!("not linearizable: {call:?} repeats a number or precedes {earlier:?}"))
    })
}

/// A read returns a page that was written, and not one that a later write had replaced before.
pub fn check_pages(calls: &[Call]) -> Option<String> {
    let writes = calls.iter().filter(|call| call.is_write);
    calls.iter().filter(|call| !call.is_write).find_map(|read| {
        let written = writes.clone().find(|it| it.number == read.number && it.start <= read.end);
        let Some(end) = written.map(|it| it.end).or((read.number == 0).then_some(Nanos(0))) else {
            return Some(format!("phantom: {read:?} returns a page that was not written"));
        };
        let later = writes.clone().find(|it| end < it.start && it.end < read.start)?;
        Some(format!("irregular: {read:?} misses {later:?}"))
    })
}
