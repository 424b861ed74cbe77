//! The clients of these runs, and their histories.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{ConditionalReply, GetReply, PutBody, Request};
use coronet_net::{Durability, RequestFlags, RequestHeader, Status};
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::{PartitionMap, Subpartition};
use coronet_sim::{Rng, SimEnv};

use crate::Reply;
use crate::checkers::swaps::{Swap, find_violation};
use crate::cluster::clients::Directory;
use crate::cluster::history::History;
use crate::cluster::requests::{build_strict_consistency, connect, with_timeout};
use crate::cluster::world::{PARTITIONS, World};

const CONTENDERS: usize = 5;
const MAX_PAUSE_MICROS: u64 = 150_000;
const MAX_ATTEMPTS: usize = 3;
const DEADLINE_MICROS: u32 = 3_000_000;
/// 1 of 4 attempts is abandoned within this time, so that its retry races it.
const SHORT_TIMEOUT_MICROS: u64 = 8_000;
/// One per second; the node of an attempt may have left the cluster.
const MAX_FINAL_READS: usize = 30;

/// What a client last knew of a key. The value 0 stands for none.
#[derive(Clone, Default)]
struct Known {
    value: u64,
    context: Vec<u8>,
}

enum Failure {
    NotApplied,
    InDoubt,
}

pub(super) struct Contenders {
    env: SimEnv,
    rng: RefCell<Rng>,
    directory: Directory,
    history: Rc<RefCell<History>>,
    swaps: RefCell<BTreeMap<Vec<u8>, Vec<Swap>>>,
    last_value: Cell<u64>,
    is_stopped: Cell<bool>,
}

/// The first two have the same leaf.
fn list_shared_keys() -> Vec<Vec<u8>> {
    let map = PartitionMap::new(PARTITIONS, 1).ok();
    let locate = |key: &[u8]| map.map(|map| Subpartition::of_key(map.partition_of(key), key));
    let keys = (0..u32::MAX).map(|n| format!("shared/{n}").into_bytes());
    let neighbors = keys.filter(|key| locate(key) == locate(b"shared/0")).take(2);
    neighbors.chain([b"apart".to_vec()]).collect()
}

impl Contenders {
    pub(super) fn start(world: &mut World) -> Rc<Self> {
        let all = Rc::new(Contenders {
            env: world.sim.node_env("clients"),
            rng: RefCell::new(world.rng.fork()),
            directory: Rc::clone(&world.directory),
            history: Rc::clone(&world.history),
            swaps: RefCell::default(),
            last_value: Cell::new(0),
            is_stopped: Cell::new(false),
        });
        for keys in vec![list_shared_keys(); CONTENDERS] {
            all.env.spawn(TaskClass::Foreground, Rc::clone(&all).compete(keys));
        }
        all.env.spawn(TaskClass::Foreground, Rc::clone(&all).mix_with_plain_requests());
        all
    }

    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
    }

    fn draw(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn next_value(&self) -> u64 {
        self.last_value.update(|value| value + 1);
        self.last_value.get()
    }

    async fn pause(&self) {
        self.env.sleep(Duration::from_micros(self.draw(MAX_PAUSE_MICROS))).await;
    }

    async fn compete(self: Rc<Self>, keys: Vec<Vec<u8>>) {
        let mut known = vec![Known::default(); keys.len()];
        while !self.is_stopped.get() {
            let at = self.draw(keys.len() as u64) as usize;
            for _ in 0..=self.draw(3) {
                let learned = match self.draw(5) {
                    0 => self.read(&keys[at], RequestFlags::LINEARIZABLE).await,
                    _ => self.swap(&keys[at], &known[at]).await,
                };
                known[at] = learned.unwrap_or_default();
            }
            self.pause().await;
        }
    }

    /// Takes a new key after each failure: a write in doubt may be concurrent with the next one.
    async fn mix_with_plain_requests(self: Rc<Self>) {
        while !self.is_stopped.get() {
            let key = format!("mixed/{}", self.next_value()).into_bytes();
            let mut last = Some(Known::default());
            while let Some(known) = last.filter(|_| !self.is_stopped.get()) {
                last = match self.draw(4) {
                    0 => self.read(&key, RequestFlags::NONE).await,
                    1 => self.put(&key).await,
                    _ => self.swap(&key, &known).await,
                };
                self.pause().await;
            }
        }
    }

    /// Repeats a conditional write through other nodes.
    async fn send(&self, request: &Request<'_>, flags: RequestFlags) -> Result<Reply, Failure> {
        let mut header = RequestHeader { flags, ..RequestHeader::new(request.op(), 0) };
        header.consistency = build_strict_consistency();
        header.consistency.durability = Some(Durability::Durable);
        header.consistency.lww = request.op().is_write() && flags == RequestFlags::NONE;
        header.deadline_us = DEADLINE_MICROS;
        let has_token = request.op().is_write() && !header.consistency.lww && self.draw(4) > 0;
        let token = has_token.then(|| u128::from(self.next_value()).to_le_bytes());
        header.first_attempt = has_token.then(|| self.env.wall_micros());
        let mut failure = Failure::NotApplied;
        for _ in 0..if has_token { MAX_ATTEMPTS } else { 1 } {
            let nodes: Vec<_> = self.directory.borrow().iter().flatten().cloned().collect();
            let Some(node) = nodes.get(self.draw(nodes.len().max(1) as u64) as usize) else {
                break;
            };
            let client =
                with_timeout(&self.env, Duration::from_millis(100), connect(&self.env, node));
            let Some(client) = client.await.flatten() else { continue };
            let is_short = has_token && self.draw(4) == 0;
            let micros =
                if is_short { self.draw(SHORT_TIMEOUT_MICROS) } else { DEADLINE_MICROS.into() };
            let reply = client.call(request, &header, token.as_ref());
            let reply =
                with_timeout(&self.env, Duration::from_micros(micros), reply).await.flatten();
            client.disconnect();
            match reply.as_ref().map(|reply| reply.header.status) {
                Some(Status::Ok | Status::NotFound) => return reply.ok_or(failure),
                Some(Status::Error(code)) if !code.possibly_applied() => {}
                _ => {
                    failure = Failure::InDoubt;
                    header.flags = flags | RequestFlags::RETRY;
                }
            }
        }
        Err(failure)
    }

    fn record(&self, key: &[u8], swap: Swap) {
        let mut history = self.history.borrow_mut();
        let is_read = swap.from == Some(swap.to);
        history.reads += u64::from(is_read);
        history.acknowledged += u64::from(!is_read && swap.ret.is_some());
        self.swaps.borrow_mut().entry(key.to_vec()).or_default().push(swap);
    }

    fn record_answer(&self, key: &[u8], call: u64, from: Option<u64>, to: u64) {
        self.record(key, Swap { call, ret: Some(self.env.now().0), from, to });
    }

    fn report(&self, key: &[u8], what: &str) {
        self.history.borrow_mut().report_violation(key, what);
    }

    fn to_known(&self, key: &[u8], found: GetReply<'_>) -> Known {
        if found.len() > 1 {
            self.report(key, "not linearizable: the key has siblings");
        }
        let decode = |bytes: &[u8]| bytes.try_into().map_or(u64::MAX, u64::from_le_bytes);
        let value = found.iter().next().map_or(0, |sibling| decode(sibling.value));
        Known { value, context: found.context().to_vec() }
    }

    async fn read(&self, key: &[u8], flags: RequestFlags) -> Option<Known> {
        let call = self.env.now().0;
        let reply = self.send(&Request::Get { key }, flags).await.ok()?;
        let found = GetReply::decode(&reply.body).unwrap_or_else(|error| panic!("{error}"));
        let known = self.to_known(key, found);
        self.record_answer(key, call, Some(known.value), known.value);
        Some(known)
    }

    async fn put(&self, key: &[u8]) -> Option<Known> {
        let call = self.env.now().0;
        let value = self.next_value();
        let request = Request::Put(PutBody { key, context: &[], value: &value.to_le_bytes() });
        self.send(&request, RequestFlags::NONE).await.ok()?;
        self.record_answer(key, call, None, value);
        Some(Known { value, context: Vec::new() })
    }

    async fn swap(&self, key: &[u8], known: &Known) -> Option<Known> {
        let to = if known.value != 0 && self.draw(3) == 0 { 0 } else { self.next_value() };
        let [old, new] = [known.value, to].map(u64::to_le_bytes);
        let (condition, context): (_, &[u8]) = match self.draw(8) {
            0 if to != 0 => (Condition::Always, &[]),
            _ if known.value == 0 => (Condition::Absent, &[]),
            ..5 if !known.context.is_empty() => (Condition::Unchanged, &known.context),
            _ => (Condition::Equal(&old), &[]),
        };
        let action = if to == 0 { Action::Delete } else { Action::Put(&new) };
        let mut write = ConditionalWrite::new(condition, action);
        write.returns_previous = condition == Condition::Always;
        let from = (!write.returns_previous).then_some(known.value);
        let call = self.env.now().0;
        let request = Request::Put(PutBody { key, context, value: &write.encode() });
        let reply = self.send(&request, RequestFlags::LINEARIZABLE).await;
        if let Err(Failure::InDoubt) = reply {
            self.record(key, Swap { call, ret: None, from, to });
        }
        let reply = reply.ok()?;
        let reply = ConditionalReply::decode(&reply.body).unwrap_or_else(|error| panic!("{error}"));
        let found = self.to_known(key, reply.found);
        if let Some(written) = reply.written {
            self.record_answer(key, call, from.or(Some(found.value)), to);
            return Some(Known { value: to, context: written.context.to_vec() });
        }
        if from.is_none_or(|expected| expected == found.value) {
            self.report(key, &format!("not linearizable: {condition:?} has failed, but holds"));
        }
        self.record_answer(key, call, Some(found.value), found.value);
        Some(found)
    }

    pub(super) async fn check_results(&self) {
        for key in list_shared_keys() {
            let mut attempts = 0..MAX_FINAL_READS;
            while self.read(&key, RequestFlags::LINEARIZABLE).await.is_none() {
                if attempts.next().is_none() {
                    self.report(&key, "liveness: the healed cluster refuses a linearizable read");
                    break;
                }
                self.env.sleep(Duration::from_secs(1)).await;
            }
        }
        for (key, swaps) in self.swaps.borrow().iter() {
            if let Some(swap) = find_violation(swaps) {
                self.report(key, &format!("not linearizable: no order has {swap:?}"));
            }
        }
    }
}
