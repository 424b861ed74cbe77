//! Clients that write each key once and delete some, through any process that runs.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{DeleteBody, PutBody, Request};
use coronet_net::{Quorum, RequestHeader, Status};
use coronet_ring::KeyspaceId;
use coronet_sim::SimEnv;

use super::Outcome;
use crate::Client;
use crate::cluster::clients::Directory;
use crate::cluster::history::History;
use crate::cluster::requests::{
    self, GetRequest, RESPONSE_TIMEOUT, build_strict_consistency, connect, with_timeout,
};
use crate::cluster::world::World;

const CLIENTS: usize = 3;
const MAX_PAUSE_MILLIS: u64 = 400;
const MAX_FINAL_READS: usize = 100;

#[derive(Clone, Copy, PartialEq)]
struct Entry {
    has_value: bool,
    /// The number of losses from which on no disk may have the write; 0 if it is in doubt.
    lasts_until: u64,
}

pub(super) struct Ledger {
    env: SimEnv,
    directory: Directory,
    history: Rc<RefCell<History>>,
    entries: RefCell<Vec<Entry>>,
    /// How often a rack has lost disks. Each key has one replica per rack.
    losses: Cell<u64>,
}

fn to_key(index: usize) -> Vec<u8> {
    format!("key/{index}").into_bytes()
}

impl Ledger {
    pub fn new(world: &World) -> Rc<Ledger> {
        Rc::new(Ledger {
            env: world.sim.node_env("clients"),
            directory: Rc::clone(&world.directory),
            history: Rc::clone(&world.history),
            entries: RefCell::default(),
            losses: Cell::new(0),
        })
    }

    pub fn record_loss(&self) {
        self.losses.set(self.losses.get() + 1);
    }

    pub fn start_clients(self: &Rc<Self>) {
        for ledger in std::iter::repeat_n(Rc::clone(self), CLIENTS) {
            self.env.spawn(TaskClass::Foreground, async move {
                loop {
                    ledger
                        .env
                        .sleep(Duration::from_millis(ledger.env.random() % MAX_PAUSE_MILLIS))
                        .await;
                    if let Some(client) = ledger.connect_to_any().await {
                        ledger.take_step(&client).await;
                        client.disconnect();
                    }
                }
            });
        }
    }

    async fn connect_to_any(&self) -> Option<Rc<Client>> {
        let running: Vec<_> = self.directory.borrow().iter().flatten().map(Rc::clone).collect();
        connect(&self.env, running.get(self.env.random() as usize % running.len().max(1))?).await
    }

    async fn take_step(&self, client: &Client) -> Option<()> {
        let count = self.entries.borrow().len();
        if count == 0 || self.env.random().is_multiple_of(3) {
            self.entries.borrow_mut().push(Entry { has_value: true, lasts_until: 0 });
            let key = &to_key(count);
            return self
                .write(client, count, &Request::Put(PutBody { key, context: &[], value: key }))
                .await;
        }
        let index = self.env.random() as usize % count;
        let context = &self.check_key(client, index, Quorum::MAJORITY).await?;
        let entry = self.entries.borrow()[index];
        let context = context.as_ref().filter(|_| entry.has_value && entry.lasts_until > 0)?;
        if !self.env.random().is_multiple_of(6) {
            return None;
        }
        self.entries.borrow_mut()[index] = Entry { has_value: false, lasts_until: 0 };
        self.write(client, index, &Request::Delete(DeleteBody { key: &to_key(index), context }))
            .await
    }

    async fn write(&self, client: &Client, index: usize, request: &Request<'_>) -> Option<()> {
        let (w, copies) = [(Quorum::MAJORITY, 2), (Quorum::ALL, 3)][self.env.random() as usize % 2];
        let lasts_until = self.losses.get() + copies;
        let consistency = build_strict_consistency();
        let header = RequestHeader { w, consistency, ..RequestHeader::new(request.op(), 0) };
        let reply = with_timeout(&self.env, RESPONSE_TIMEOUT, client.call(request, &header, None))
            .await??;
        if reply.header.status == Status::Ok {
            self.entries.borrow_mut()[index].lasts_until = lasts_until;
            self.history.borrow_mut().acknowledged += 1;
        }
        Some(())
    }

    /// `None` without an answer; otherwise the context of the value, if there is one.
    async fn check_key(&self, client: &Client, index: usize, r: Quorum) -> Option<Option<Vec<u8>>> {
        let key = to_key(index);
        let entry = self.entries.borrow()[index];
        let read = GetRequest::new_strict(KeyspaceId::DEFAULT, &key, r);
        let found = requests::get(&self.env, client, &read).await.ok()?;
        let has_value = !found.values.is_empty();
        let is_certain =
            entry == self.entries.borrow()[index] && self.losses.get() < entry.lasts_until;
        let mut history = self.history.borrow_mut();
        history.reads += 1;
        if found.values.iter().any(|value| *value != key) {
            history.report_violation(&key, "phantom: a value that was never written");
        } else if is_certain && has_value != entry.has_value {
            let kind = if has_value { "resurrected" } else { "lost" };
            history.report_violation(
                &key,
                &format!("{kind}: read with {r:?} at {:?}", self.env.now()),
            );
        }
        Some(has_value.then_some(found.context))
    }

    /// Reads all keys from all replicas, which also repairs them.
    pub async fn check_all_keys(&self) -> Outcome {
        let entries = self.entries.borrow().clone();
        let client = self.connect_to_any().await.ok_or("liveness: a node does not run")?;
        let mut failures = 0;
        for (index, before) in entries.into_iter().enumerate() {
            while self.check_key(&client, index, Quorum::ALL).await.is_none() {
                failures += 1;
                if failures > MAX_FINAL_READS {
                    return Err(format!("liveness: key {index} cannot be read from all replicas"));
                }
                self.env.sleep(Duration::from_millis(MAX_PAUSE_MILLIS)).await;
            }
            let entry = &mut self.entries.borrow_mut()[index];
            if *entry == before && self.losses.get() < entry.lasts_until {
                entry.lasts_until = self.losses.get() + 3;
            }
        }
        // Time for the repairs to become durable.
        self.env.sleep(Duration::from_secs(2)).await;
        Ok(())
    }
}
