//! The network between nodes: connections with delays, bandwidth, resets and partitions.
//!
//! Each direction between two hosts can be cut separately. Bytes sent over a cut link are held and
//! arrive when the cut ends, unless the connection is reset first. A killed process resets its
//! connections. A host that loses power resets nothing: its peers notice when it is back.

mod dial;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_server::node::ConnId;
use coronet_sim::{Rng, SimEnv};

use super::node_transport::{NodeTransport, split_randomly};
use super::record::{EventKind, Lane, Recorder};

/// Upper bound of a delay, however slow the link: bytes in flight when the network heals must
/// arrive before the final checks time out.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// With a limited bandwidth, bytes arrive in segments of this size.
const SEGMENT_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PipeEnd {
    pipe: u64,
    side: usize,
}

impl PipeEnd {
    fn other(self) -> PipeEnd {
        PipeEnd { side: 1 - self.side, ..self }
    }
}

struct Endpoint {
    host: usize,
    network: Weak<NodeTransport>,
    conn: ConnId,
}

enum Packet {
    Bytes(Vec<u8>),
    Close,
}

/// A connection between two nodes. Arrays are indexed by the side that sends.
struct Pipe {
    ends: [Endpoint; 2],
    /// Arrival time of the last packet scheduled per direction, so that packets arrive in order.
    last_arrival: [Nanos; 2],
    /// Packets that wait until a cut ends or the receiver resumes.
    held: [VecDeque<Packet>; 2],
}

impl Pipe {
    /// The sending and the receiving host of packets that enter at `from`.
    fn hosts(&self, from: PipeEnd) -> (usize, usize) {
        (self.ends[from.side].host, self.ends[1 - from.side].host)
    }

    fn has_held_packets(&self) -> bool {
        self.held.iter().any(|held| !held.is_empty())
    }

    fn is_between(&self, a: usize, b: usize) -> bool {
        let hosts = [self.ends[0].host, self.ends[1].host];
        hosts == [a, b] || hosts == [b, a]
    }
}

struct Host {
    address: SocketAddr,
    env: Option<SimEnv>,
    network: Weak<NodeTransport>,
}

/// Limits the delay samples of a run to 160 kB.
const MAX_DELAY_SAMPLES: usize = 20_000;

/// What the network does to all packets.
#[derive(Debug, Clone, Copy)]
pub struct NetworkConditions {
    /// Typical one-way delay, microseconds.
    pub delay: u64,
    /// Packets per million that are late.
    pub late: u32,
    /// Factor on the delay of a late packet.
    pub late_factor: u64,
    /// Sends per million that reset the connection.
    pub reset: u32,
    /// Sends per million in which one bit flips.
    pub corrupt: u32,
    /// Bytes per second in each direction of a connection; `None` is unlimited.
    pub bandwidth: Option<u32>,
}

impl NetworkConditions {
    /// 25 to 75 µs one way, and ten times that for one send in 1000.
    pub const DATA_CENTER: Self =
        Self { delay: 50, late: 1_000, late_factor: 10, reset: 0, corrupt: 0, bandwidth: None };
}

pub struct PeerNetwork {
    env: SimEnv,
    rng: RefCell<Rng>,
    hosts: RefCell<Vec<Host>>,
    pipes: RefCell<BTreeMap<u64, Pipe>>,
    cuts: RefCell<BTreeSet<(usize, usize)>>,
    slowdowns: RefCell<BTreeMap<(usize, usize), u64>>,
    conditions: Cell<NetworkConditions>,
    next_pipe: Cell<u64>,
    sent_bytes: Cell<u64>,
    recorder: Rc<Recorder>,
    /// Time until a message arrived completely, microseconds: the first [`MAX_DELAY_SAMPLES`].
    delays: RefCell<Vec<u64>>,
}

impl PeerNetwork {
    /// All hosts are down at first. `env` must not belong to a host: a crash would drop its timers.
    pub fn new(
        env: SimEnv,
        rng: Rng,
        addresses: &[SocketAddr],
        conditions: NetworkConditions,
        recorder: &Rc<Recorder>,
    ) -> Rc<Self> {
        let host =
            |address: &SocketAddr| Host { address: *address, env: None, network: Weak::new() };
        Rc::new(PeerNetwork {
            env,
            rng: RefCell::new(rng),
            hosts: RefCell::new(addresses.iter().map(host).collect()),
            pipes: RefCell::default(),
            cuts: RefCell::default(),
            slowdowns: RefCell::default(),
            conditions: Cell::new(conditions),
            next_pipe: Cell::new(1),
            sent_bytes: Cell::new(0),
            recorder: Rc::clone(recorder),
            delays: RefCell::default(),
        })
    }

    /// A host's new process starts to listen. Connections of the previous one are reset.
    pub fn on_host_up(self: &Rc<Self>, host: usize, env: &SimEnv, network: &Rc<NodeTransport>) {
        self.reset_host(host);
        if let Some(host) = self.hosts.borrow_mut().get_mut(host) {
            host.env = Some(env.clone());
            host.network = Rc::downgrade(network);
        }
    }

    /// A host's process is gone. With `reset` its peers notice; after a power failure they do not.
    pub fn on_host_down(self: &Rc<Self>, host: usize, reset: bool) {
        if let Some(host) = self.hosts.borrow_mut().get_mut(host) {
            host.env = None;
            host.network = Weak::new();
        }
        if reset {
            self.reset_host(host);
        }
    }

    /// Cuts one direction.
    pub fn cut(&self, from: usize, to: usize) {
        self.cuts.borrow_mut().insert((from, to));
    }

    /// Multiplies the delays of one direction.
    pub fn slow_down(&self, from: usize, to: usize, factor: u64) {
        self.slowdowns.borrow_mut().insert((from, to), factor.max(1));
    }

    /// When the last packet that is under way arrives.
    pub fn find_last_arrival(&self) -> Nanos {
        self.pipes.borrow().values().flat_map(|pipe| pipe.last_arrival).max().unwrap_or_default()
    }

    pub(super) fn record_log_line(&self, host: usize, line: &str) {
        self.recorder.record_instant(EventKind::Log, Lane::Host(host), || line.to_owned());
    }

    /// Ends cuts and slowdowns of these links and delivers what they held.
    pub fn heal_links(self: &Rc<Self>, links: &[(usize, usize)]) {
        for link in links {
            self.cuts.borrow_mut().remove(link);
            self.slowdowns.borrow_mut().remove(link);
        }
        self.deliver_held_packets();
    }

    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.conditions.set(conditions);
    }

    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.get()
    }

    /// Ends all cuts and slowdowns. A third of the connections that held packets are reset, the
    /// others deliver them.
    pub fn heal(self: &Rc<Self>, conditions: NetworkConditions) {
        self.cuts.borrow_mut().clear();
        self.slowdowns.borrow_mut().clear();
        self.conditions.set(conditions);
        let held: Vec<u64> = {
            let pipes = self.pipes.borrow();
            pipes.iter().filter(|(_, pipe)| pipe.has_held_packets()).map(|(id, _)| *id).collect()
        };
        for pipe in held {
            if self.rng.borrow_mut().below(3) == 0 {
                self.reset(pipe);
            }
        }
        self.deliver_held_packets();
    }

    pub fn reset_between(self: &Rc<Self>, a: usize, b: usize) {
        self.reset_matching(|pipe| pipe.is_between(a, b));
    }

    fn reset_host(self: &Rc<Self>, host: usize) {
        self.reset_matching(|pipe| pipe.ends.iter().any(|end| end.host == host));
    }

    fn reset_matching(self: &Rc<Self>, which: impl Fn(&Pipe) -> bool) {
        let hit: Vec<u64> = {
            let pipes = self.pipes.borrow();
            pipes.iter().filter(|(_, pipe)| which(pipe)).map(|(id, _)| *id).collect()
        };
        hit.into_iter().for_each(|pipe| self.reset(pipe));
    }

    /// Both sides lose the connection and the packets in flight.
    fn reset(self: &Rc<Self>, pipe: u64) {
        let Some(pipe) = self.pipes.borrow_mut().remove(&pipe) else { return };
        for end in pipe.ends {
            let delay = self.draw_delay(end.host, end.host);
            self.env.after(delay, move || {
                if let Some(network) = end.network.upgrade() {
                    network.disconnect(end.conn);
                }
            });
        }
    }

    /// Delivers held packets whose link is open and whose receiver runs.
    pub fn deliver_held_packets(self: &Rc<Self>) {
        let ends: Vec<PipeEnd> = {
            let pipes = self.pipes.borrow();
            let sides = |pipe: &u64| [0, 1].map(|side| PipeEnd { pipe: *pipe, side });
            pipes.keys().flat_map(sides).collect()
        };
        for from in ends {
            while let Some(packet) = self.take_held_packet(from) {
                self.deliver(from, packet);
            }
        }
    }

    fn take_held_packet(&self, from: PipeEnd) -> Option<Packet> {
        if self.is_blocked(from)? {
            return None;
        }
        self.pipes.borrow_mut().get_mut(&from.pipe)?.held[from.side].pop_front()
    }

    /// Whether packets from this end are currently held; `None`: the connection is gone.
    fn is_blocked(&self, from: PipeEnd) -> Option<bool> {
        let (sender, receiver) = self.pipes.borrow().get(&from.pipe)?.hosts(from);
        let is_receiver_paused = self
            .hosts
            .borrow()
            .get(receiver)
            .and_then(|host| host.env.as_ref())
            .is_some_and(SimEnv::is_paused);
        Some(is_receiver_paused || self.cuts.borrow().contains(&(sender, receiver)))
    }

    fn draw_delay(&self, from: usize, to: usize) -> Duration {
        let conditions = self.conditions.get();
        let mut rng = self.rng.borrow_mut();
        let late = if rng.chance(conditions.late) { conditions.late_factor } else { 1 };
        let slowdown = self.slowdowns.borrow().get(&(from, to)).copied().unwrap_or(1);
        let nanos =
            (conditions.delay * 500 + rng.below(conditions.delay * 1_000)) * late * slowdown;
        Duration::from_nanos(nanos).min(MAX_DELAY)
    }

    pub(super) fn send(self: &Rc<Self>, from: PipeEnd, mut bytes: Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        self.sent_bytes.set(self.sent_bytes.get() + bytes.len() as u64);
        let corrupt = self.rng.borrow_mut().chance(self.conditions.get().corrupt);
        if corrupt {
            let mut rng = self.rng.borrow_mut();
            let at = rng.index(bytes.len());
            bytes[at] ^= 1 << rng.index(8);
        }
        if self.rng.borrow_mut().chance(self.conditions.get().reset) {
            return self.reset(from.pipe);
        }
        let whole = self.recorder.is_recording().then(|| bytes.clone());
        let pieces = match self.conditions.get().bandwidth {
            Some(_) => bytes.chunks(SEGMENT_BYTES).map(<[u8]>::to_vec).collect(),
            None => split_randomly(&mut self.rng.borrow_mut(), bytes),
        };
        pieces.into_iter().for_each(|piece| self.enqueue(from, Packet::Bytes(piece)));
        self.sample_delay(from);
        if let Some(bytes) = whole {
            self.record_message(from, &bytes);
        }
    }

    /// Sends bytes that arrive intact and in one piece.
    pub(super) fn send_whole(self: &Rc<Self>, from: PipeEnd, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.enqueue(from, Packet::Bytes(bytes));
        }
    }

    /// Closes one end. Bytes sent before still arrive.
    pub(super) fn close(self: &Rc<Self>, from: PipeEnd) {
        self.enqueue(from, Packet::Close);
    }

    fn enqueue(self: &Rc<Self>, from: PipeEnd, packet: Packet) {
        let (sender, receiver) = match self.pipes.borrow().get(&from.pipe) {
            Some(pipe) => pipe.hosts(from),
            None => return,
        };
        let due = self.env.now().after(self.draw_delay(sender, receiver));
        let transmission = match (&packet, self.conditions.get().bandwidth) {
            (Packet::Bytes(bytes), Some(rate)) => Duration::from_secs(bytes.len() as u64) / rate,
            _ => Duration::ZERO,
        };
        let at = match self.pipes.borrow_mut().get_mut(&from.pipe) {
            Some(pipe) => {
                let last_arrival = &mut pipe.last_arrival[from.side];
                *last_arrival = due.max(*last_arrival).after(transmission);
                *last_arrival
            }
            None => return,
        };
        let this = Rc::clone(self);
        self.env.after(at.since(self.env.now()), move || this.on_arrival(from, packet));
    }

    /// Samples the time until the last send has arrived, including the wait for earlier packets of
    /// the connection.
    fn sample_delay(&self, from: PipeEnd) {
        let pipes = self.pipes.borrow();
        let mut delays = self.delays.borrow_mut();
        if let Some(pipe) = pipes.get(&from.pipe).filter(|_| delays.len() < MAX_DELAY_SAMPLES) {
            let took = pipe.last_arrival[from.side].since(self.env.now());
            delays.push(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        }
    }

    /// Sampled times until a message arrived, microseconds.
    pub fn delays(&self) -> Vec<u64> {
        self.delays.borrow().clone()
    }

    fn record_message(&self, from: PipeEnd, bytes: &[u8]) {
        let pipes = self.pipes.borrow();
        if let Some(pipe) = pipes.get(&from.pipe) {
            let (sender, receiver) = pipe.hosts(from);
            self.recorder.record_message(sender, receiver, pipe.last_arrival[from.side], bytes);
        }
    }

    fn on_arrival(self: &Rc<Self>, from: PipeEnd, packet: Packet) {
        let Some(is_blocked) = self.is_blocked(from) else { return };
        {
            let mut pipes = self.pipes.borrow_mut();
            let Some(pipe) = pipes.get_mut(&from.pipe) else { return };
            if is_blocked || !pipe.held[from.side].is_empty() {
                return pipe.held[from.side].push_back(packet);
            }
        }
        self.deliver(from, packet);
    }

    fn deliver(self: &Rc<Self>, from: PipeEnd, packet: Packet) {
        let to = from.other();
        let (network, conn) = match self.pipes.borrow().get(&from.pipe) {
            Some(pipe) => (pipe.ends[to.side].network.upgrade(), pipe.ends[to.side].conn),
            None => return,
        };
        // The host has no power: packets vanish, and the sender is not notified until it is back.
        let Some(network) = network else { return };
        match packet {
            Packet::Bytes(bytes) => network.receive_chunk(conn, bytes),
            Packet::Close => {
                self.pipes.borrow_mut().remove(&from.pipe);
                network.disconnect(conn);
            }
        }
    }
}
