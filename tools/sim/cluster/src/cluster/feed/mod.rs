//! Writers and consumers of the default keyspace's change feed, beside the other clients of a run.
//!
//! Each key is written in up to three *steps*, each of which supersedes the one before: two values
//! and a deletion. One consumer follows closely, one pauses for seconds, one reads only after the
//! run. Each request goes to another node.
//!
//! Checks: whenever a consumer has caught up with all nodes, it has received each step that was
//! acknowledged before, or a later one. If disks are lost, that holds for the steps with more
//! acknowledgments than lost disks, and in the end for all values that survive. Only lost logs make
//! a position too old. Without faults each step arrives, and repeats only after an older one.

mod consumer;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos, TaskClass};
use coronet_net::codec::{
    DeleteBody, GetReply, KeyspaceAction, KeyspaceRequest, PutBody, PutReply, Request, Settings,
};
use coronet_net::{Quorum, RequestHeader, Status};
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_sim::{Rng, SimEnv};

use super::check::SERVE_TIMEOUT;
use super::clients::Directory;
use super::fault::Fault;
use super::history::History;
use super::pace::Pace;
use super::requests::{RESPONSE_TIMEOUT, connect, with_timeout};
use super::world::World;
use crate::Reply;
use consumer::Consumer;

const PREFIX: &str = "feed/";
const WRITERS: usize = 2;
const DELETION_STEP: u8 = 3;
const MAX_VALUE_BYTES: u64 = 3000;
/// In 1 of 5 seeds values are so large and the feed so small that slow consumers fall off its end.
const MAX_OVERFLOWING_VALUE_BYTES: u64 = 60_000;
const MAX_WRITER_PAUSE: Duration = Duration::from_millis(400);
/// The longest pauses of the consumers between two pages; all end with the run.
const MAX_CONSUMER_PAUSES: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_secs(20), Duration::from_secs(1 << 20)];
const REQUEST_TIMEOUT_MICROS: u32 = 2_000_000;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A node that departs takes its logs along.
const DEPARTURES: [Fault; 2] = [Fault::Leave, Fault::Remove];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Writing,
    Healing,
    Checking,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunKind {
    Ordinary,
    /// A queue damages and restores disks itself.
    Queue {
        can_lose_writes: bool,
    },
}

struct AcknowledgedStep {
    item: usize,
    step: u8,
    start_time: Nanos,
    acks: u8,
}

pub(super) struct FeedRun {
    kind: RunKind,
    env: SimEnv,
    rng: RefCell<Rng>,
    directory: Directory,
    history: Rc<RefCell<History>>,
    pace: Rc<Pace>,
    phase: Cell<Phase>,
    /// The last acknowledged step of each key; 0 for none.
    steps: RefCell<Vec<u8>>,
    /// In the order of the replies.
    acknowledged: RefCell<Vec<AcknowledgedStep>>,
    running_consumers: Cell<usize>,
    can_remove_node: bool,
    can_lose_writes: bool,
    can_lose_logs: bool,
    is_fault_free: bool,
    can_overflow: bool,
}

fn format_key(item: usize) -> Vec<u8> {
    format!("{PREFIX}{item}").into_bytes()
}

impl FeedRun {
    /// Starts writers and consumers; `None` if the run has no feed.
    pub(super) fn start(world: &mut World, kind: RunKind) -> Option<Rc<Self>> {
        if !world.has_feed {
            return None;
        }
        let is_queue = kind != RunKind::Ordinary;
        let can_lose_writes = match kind {
            RunKind::Ordinary => !world.history.borrow().has_stable_disks,
            RunKind::Queue { can_lose_writes } => can_lose_writes,
        };
        let can_overflow = world.sim.seed() % 5 == 3 && !is_queue;
        let run = Rc::new(FeedRun {
            kind,
            env: world.sim.node_env("clients"),
            rng: RefCell::new(world.rng.fork()),
            directory: Rc::clone(&world.directory),
            history: Rc::clone(&world.history),
            pace: Rc::clone(&world.pace),
            phase: Cell::new(Phase::Writing),
            steps: RefCell::default(),
            acknowledged: RefCell::default(),
            running_consumers: Cell::new(MAX_CONSUMER_PAUSES.len()),
            can_remove_node: world.nemesis.has_any(&[Fault::Remove]),
            can_lose_writes,
            can_overflow,
            can_lose_logs: can_overflow || can_lose_writes || world.nemesis.has_any(&DEPARTURES),
            is_fault_free: !is_queue && world.fault_ids.is_empty(),
        });
        let started = with_timeout(&run.env, SERVE_TIMEOUT, run.enable_feed());
        let Some(consumer_position) = world.sim.block_on(started) else {
            run.report_violation(b"", "no watch starts in the new cluster");
            return None;
        };
        for max_pause in MAX_CONSUMER_PAUSES {
            let consumer = Consumer::new(Rc::clone(&run), consumer_position.clone());
            run.env.spawn(TaskClass::Foreground, consumer.follow_feed(max_pause));
        }
        for _ in 0..WRITERS {
            let writer = Rc::clone(&run);
            run.env.spawn(TaskClass::Foreground, async move {
                while writer.phase.get() == Phase::Writing {
                    writer.write_key().await;
                }
            });
        }
        Some(run)
    }

    pub(super) fn stop_writers(&self) {
        self.phase.set(Phase::Healing);
    }

    /// Lets all consumers catch up with the healed cluster.
    pub(super) fn check_consumers(&self, world: &mut World) {
        if self.can_lose_writes {
            world.sim.block_on(self.read_surviving_steps());
        }
        self.phase.set(Phase::Checking);
        let end = world.sim.elapsed() + SERVE_TIMEOUT;
        while self.running_consumers.get() > 0 {
            if world.sim.elapsed() >= end {
                return self.report_violation(b"", "a consumer does not catch up");
            }
            world.run_for(RETRY_PAUSE);
        }
    }

    /// Enables the feed of the default keyspace and returns its first position.
    async fn enable_feed(&self) -> Vec<u8> {
        let mut buffer = Vec::new();
        let size = if self.can_overflow { "1MiB" } else { "1GiB" };
        let settings = Settings::encode([("feed", size)], &mut buffer);
        let alter = KeyspaceRequest { action: KeyspaceAction::Alter, name: DEFAULT_NAME, settings };
        while self.fetch_body(&Request::Keyspace(alter)).await.is_none() {
            self.env.sleep(RETRY_PAUSE).await;
        }
        loop {
            if let Some(position) = consumer::fetch_first_position(self).await {
                return position;
            }
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Writes the steps of a new key; stops at the first one that is not acknowledged.
    async fn write_key(&self) -> Option<()> {
        let item = self.steps.borrow().len();
        self.steps.borrow_mut().push(0);
        let key = &format_key(item);
        self.history.borrow_mut().other_keys.push(key.clone());
        let mut context = Vec::new();
        for step in (1..=DELETION_STEP).take(1 + self.draw_below(DELETION_STEP.into()) as usize) {
            self.env.sleep(self.draw_pause(MAX_WRITER_PAUSE)).await;
            let value = &self.draw_value(step);
            let request = match step {
                DELETION_STEP => Request::Delete(DeleteBody { key, context: &context }),
                _ => Request::Put(PutBody { key, context: &context, value }),
            };
            let start_time = self.env.now();
            let reply = self.call_any_node(&request).await;
            let reply = reply.filter(|reply| reply.header.status == Status::Ok)?;
            context = PutReply::decode(&reply.body).ok()?.context.to_vec();
            let acks = reply.header.acks;
            self.acknowledged.borrow_mut().push(AcknowledgedStep { item, step, start_time, acks });
            self.steps.borrow_mut()[item] = step;
            self.history.borrow_mut().acknowledged += 1;
        }
        Some(())
    }

    /// Among the first `count` acknowledged steps, the last of each key that cannot have lost all
    /// its disks; 0 for none.
    fn list_certain_steps(&self, count: usize) -> Vec<u8> {
        // The history lacks the losses that a queue causes.
        if self.kind != RunKind::Ordinary {
            return Vec::new();
        }
        let history = self.history.borrow();
        // A consumer can learn of a removal before the history does.
        let can_lag = self.can_remove_node && self.phase.get() != Phase::Checking;
        let doubtful = history.corrupt_disks.len() + usize::from(can_lag);
        let mut steps = vec![0; self.steps.borrow().len()];
        for write in self.acknowledged.borrow().iter().take(count) {
            let lost = history.disk_losses.iter().filter(|at| **at >= write.start_time).count();
            if usize::from(write.acks) > lost + doubtful {
                steps[write.item] = write.step;
            }
        }
        steps
    }

    /// Replaces the acknowledged steps by the values that the replicas have.
    async fn read_surviving_steps(&self) {
        let keys = self.steps.borrow().len();
        for item in 0..keys {
            let body = self.fetch_body(&Request::Get { key: &format_key(item) }).await;
            let reply = body.as_deref().and_then(|body| GetReply::decode(body).ok());
            let step = reply.and_then(|reply| reply.iter().map(|found| found.value[0]).max());
            self.steps.borrow_mut()[item] = step.unwrap_or(0);
        }
    }

    /// `None` unless the request succeeds.
    async fn fetch_body(&self, request: &Request<'_>) -> Option<Vec<u8>> {
        let reply = self.call_any_node(request).await?;
        (reply.header.status == Status::Ok).then_some(reply.body)
    }

    async fn call_any_node(&self, request: &Request<'_>) -> Option<Reply> {
        let nodes: Vec<_> = self.directory.borrow().iter().flatten().cloned().collect();
        let node = nodes.get(self.draw_below(nodes.len().max(1) as u64) as usize)?;
        let client = connect(&self.env, node).await?;
        let header = RequestHeader {
            w: if self.draw_below(2) == 0 { Quorum(1) } else { Quorum::MAJORITY },
            deadline_us: REQUEST_TIMEOUT_MICROS,
            ..RequestHeader::new(request.op(), 0)
        };
        let reply = client.call(request, &header, None);
        let reply = with_timeout(&self.env, RESPONSE_TIMEOUT, reply).await;
        client.disconnect();
        reply?
    }

    /// The step, then bytes that do not compress.
    fn draw_value(&self, step: u8) -> Vec<u8> {
        let max = if self.can_overflow { MAX_OVERFLOWING_VALUE_BYTES } else { MAX_VALUE_BYTES };
        let words = (0..self.draw_below(max / 8)).map(|_| self.draw_below(u64::MAX).to_le_bytes());
        [&[step], words.collect::<Vec<_>>().as_flattened()].concat()
    }

    fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn draw_pause(&self, max: Duration) -> Duration {
        let pause = Duration::from_millis(1 + self.draw_below(max.as_millis() as u64));
        self.pace.stretch_pause(self.env.now(), pause, max)
    }

    fn report_violation(&self, key: &[u8], what: &str) {
        self.history.borrow_mut().report_violation(key, &format!("feed: {what}"));
    }
}
