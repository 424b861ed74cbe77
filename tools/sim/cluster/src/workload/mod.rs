//! Clients of a single simulated node. They write and read until the node stops, and check each
//! response against the [`model`](super::model).

mod reads;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{DeleteBody, PutBody, PutReply, Request};
use coronet_net::frame::TOKEN_BYTES;
use coronet_net::{Consistency, Durability, Op, RequestFlags, RequestHeader, Status};
use coronet_ring::CoreId;
use coronet_sim::Rng;

use super::client::{Client, Replies, Reply};
use super::model::{Model, WriteMode};
use super::node_transport::NodeTransport;

const KEY_PREFIX: &[u8] = b"sim/";

/// Bound on the siblings of a blindly written key, below the node's limit, so that no write is
/// refused.
const MAX_BLIND_WRITES: usize = 20;

/// The clients of one process.
pub struct Workload {
    network: Rc<NodeTransport>,
    model: Rc<RefCell<Model>>,
    rng: RefCell<Rng>,
    is_stopping: Cell<bool>,
    running: Cell<usize>,
    /// Writes that this process has acknowledged, summed over all workers.
    pub acknowledged: Cell<u64>,
}

struct PendingWrite {
    key: Vec<u8>,
    number: u64,
    value: Option<Vec<u8>>,
    context: Vec<u8>,
    header: RequestHeader,
    token: [u8; TOKEN_BYTES],
    replies: Replies,
}

impl PendingWrite {
    fn request(&self) -> Request<'_> {
        build_write_request(&self.key, &self.context, self.value.as_deref())
    }
}

fn build_write_request<'a>(
    key: &'a [u8],
    context: &'a [u8],
    value: Option<&'a [u8]>,
) -> Request<'a> {
    match value {
        Some(value) => Request::Put(PutBody { key, context, value }),
        None => Request::Delete(DeleteBody { key, context }),
    }
}

impl Workload {
    /// `model` outlives the process and the workload.
    pub fn new(network: &Rc<NodeTransport>, model: &Rc<RefCell<Model>>, rng: Rng) -> Rc<Self> {
        Rc::new(Workload {
            network: Rc::clone(network),
            model: Rc::clone(model),
            rng: RefCell::new(rng),
            is_stopping: Cell::new(false),
            running: Cell::new(0),
            acknowledged: Cell::new(0),
        })
    }

    /// Starts one to four workers with their own keys, and in a third of all runs a client that
    /// sends garbage.
    pub fn start(self: &Rc<Self>) {
        let workers = 1 + self.draw_below(4);
        for worker in 0..workers {
            let keys = self.add_keys(worker);
            let this = Rc::clone(self);
            self.spawn(async move { this.run_worker(keys).await });
        }
        if self.draw_below(3) == 0 {
            let this = Rc::clone(self);
            self.spawn(async move { this.send_garbage().await });
        }
    }

    /// Stops the clients and waits until their current steps are done.
    pub async fn finish(&self) {
        self.is_stopping.set(true);
        while self.running.get() > 0 {
            self.network.env().sleep(Duration::from_millis(1)).await;
        }
    }

    fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.running.set(self.running.get() + 1);
        let this = Rc::clone(self);
        self.network.env().spawn(TaskClass::Foreground, async move {
            task.await;
            this.running.set(this.running.get() - 1);
        });
    }

    fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn draw_index(&self, len: usize) -> usize {
        self.rng.borrow_mut().index(len)
    }

    async fn pause(&self, max_micros: u64) {
        let pause = Duration::from_micros(self.draw_below(max_micros));
        self.network.env().sleep(pause).await;
    }

    fn add_keys(&self, worker: u64) -> Vec<Vec<u8>> {
        let count = 2 + self.draw_below(12);
        let mut model = self.model.borrow_mut();
        (0..count)
            .map(|number| {
                let mode = [WriteMode::Replace, WriteMode::Context, WriteMode::Blind]
                    [(number % 3) as usize];
                let key = format!("sim/{worker}/{number:03}").into_bytes();
                model.add_key(key.clone(), mode);
                key
            })
            .collect()
    }

    /// Connects to a random or to any core. `None`: the connection broke.
    pub async fn connect(&self) -> Option<Rc<Client>> {
        let client = Client::connect(&self.network);
        let core = match self.draw_below(3) {
            0 => CoreId::ANY,
            _ => CoreId(
                u16::try_from(self.draw_below(u64::from(self.network.data_cores()))).unwrap_or(0),
            ),
        };
        client.send_hello(core).await?;
        Some(client)
    }

    async fn reconnect(&self) -> Rc<Client> {
        loop {
            match self.connect().await {
                Some(client) => return client,
                None => self.pause(500).await,
            }
        }
    }

    async fn run_worker(self: Rc<Self>, keys: Vec<Vec<u8>>) {
        let mut client = self.reconnect().await;
        while !self.is_stopping.get() {
            if self.draw_below(60) == 0 || !client.is_open() {
                client.disconnect();
                client = self.reconnect().await;
            }
            match self.draw_below(12) {
                0 => self.check_multi_get(&client, &keys).await,
                1 => self.check_list(&client).await,
                2 => self.check_other_requests(&client, &keys).await,
                3..=5 => {
                    let key = keys[self.draw_index(keys.len())].clone();
                    self.check_key(&client, &key).await;
                }
                _ => self.write_keys(&mut client, &keys).await,
            }
            self.pause(400).await;
        }
    }

    /// Writes several keys at once and waits for each response.
    async fn write_keys(&self, client: &mut Rc<Client>, keys: &[Vec<u8>]) {
        let chosen: BTreeSet<usize> =
            (0..1 + self.draw_below(6)).map(|_| self.draw_index(keys.len())).collect();
        let sent: Vec<PendingWrite> =
            chosen.into_iter().filter_map(|at| self.send_write(client, &keys[at])).collect();
        if self.draw_below(40) == 0 {
            self.pause(300).await;
            client.disconnect();
        }
        for pending in sent {
            self.await_write(client, pending).await;
        }
    }

    fn send_write(&self, client: &Client, key: &[u8]) -> Option<PendingWrite> {
        let mut model = self.model.borrow_mut();
        let number = model.issue_attempt_id();
        let key_model = model.key(key);
        let mode = key_model.mode;
        let context = key_model.context.clone();
        if mode == WriteMode::Blind && key_model.attempt_count() >= MAX_BLIND_WRITES {
            return None;
        }
        let is_durable = self.draw_below(2) == 0;
        let deletes = mode != WriteMode::Blind && self.draw_below(5) == 0;
        let value = (!deletes).then(|| self.draw_value(number));
        key_model.record_attempt(number, value.clone(), is_durable);
        let mut header = RequestHeader::new(if deletes { Op::Delete } else { Op::Put }, 0);
        header.consistency = Consistency {
            durability: Some(if is_durable { Durability::Durable } else { Durability::Buffered }),
            lww: mode == WriteMode::Replace,
            ..Consistency::default()
        };
        let context = if mode == WriteMode::Context { context } else { Vec::new() };
        let mut token = [0; TOKEN_BYTES];
        token[..8].copy_from_slice(&number.to_le_bytes());
        let request = build_write_request(key, &context, value.as_deref());
        let replies = client.send(&request, &header, Some(&token));
        Some(PendingWrite { key: key.to_vec(), number, value, context, header, token, replies })
    }

    fn draw_value(&self, number: u64) -> Vec<u8> {
        let most = if self.draw_below(20) == 0 { 5_000 } else { 200 };
        let mut value = format!("{number}:").into_bytes();
        let start = value.len();
        value.resize(start + self.draw_index(most), 0);
        Rng::new(number).fill(&mut value[start..]);
        value
    }

    /// Waits for the response. If the connection breaks, retries on a new one or leaves the write
    /// in doubt.
    async fn await_write(&self, client: &mut Rc<Client>, mut pending: PendingWrite) {
        loop {
            if let Some(reply) = pending.replies.recv().await {
                return self.record_response(&pending, &reply);
            }
            if self.draw_below(3) == 0 {
                return; // in doubt
            }
            if !client.is_open() {
                *client = self.reconnect().await;
            }
            pending.header.flags = RequestFlags::RETRY;
            pending.replies =
                client.send(&pending.request(), &pending.header, Some(&pending.token));
        }
    }

    fn record_response(&self, pending: &PendingWrite, reply: &Reply) {
        let mut model = self.model.borrow_mut();
        let key = model.key(&pending.key);
        match reply.header.status {
            Status::Ok | Status::NotFound => {
                key.record_ack(pending.number);
                self.acknowledged.set(self.acknowledged.get() + 1);
                match PutReply::decode(&reply.body) {
                    Ok(written) => key.context = written.context.to_vec(),
                    Err(error) => panic!("cannot decode the reply to a write: {error}"),
                }
            }
            Status::Error(code) if code.possibly_applied() => {}
            // An earlier attempt of this write may have been applied.
            Status::Error(_) if pending.header.flags.contains(RequestFlags::RETRY) => {}
            Status::Error(code) => {
                assert!(code.is_retryable(), "write refused permanently: {code}");
                key.record_refusal(pending.number);
            }
        }
    }

    /// Sends truncated, corrupt and random frames; the node must survive them.
    async fn send_garbage(self: Rc<Self>) {
        while !self.is_stopping.get() {
            let client = Client::connect(&self.network);
            let mut bytes = Vec::new();
            let request = Request::Get { key: b"sim/vandal" };
            request.encode(&RequestHeader::new(Op::Get, 0), None, &mut bytes);
            match self.draw_below(3) {
                0 => bytes.truncate(self.draw_index(bytes.len())),
                1 => {
                    let at = self.draw_index(bytes.len());
                    bytes[at] ^= 1 << self.draw_below(8);
                }
                _ => self.rng.borrow_mut().fill(&mut bytes),
            }
            client.send_garbage(bytes);
            self.pause(2_000).await;
        }
    }
}
