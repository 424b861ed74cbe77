//! Connections of one simulated node: between its cores, and with its clients.
//!
//! Bytes arrive in order, in chunks of random size after random delays. For each core this does
//! what the event loop in `server/src/rt` does: it moves bytes, pauses reads, closes connections
//! and moves them between cores. With a [`CpuModel`] the work of a core takes time instead, and
//! sends arrive whole.

mod connections;
mod disk_work;
mod timed_cores;

pub(crate) use connections::{ClientEnd, Connection, RemoteEnd, split_randomly};
pub use timed_cores::{CpuModel, Usage};

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_ring::NodeId;
use coronet_ring::rpc::Reply;
use coronet_ring::upgrade::Release;
use coronet_server::node::{ConnId, ControlMessage, CoreId, CoreMessage, NodeCore, OutputState};
use coronet_sim::{Rng, SimEnv};
use timed_cores::TimedCores;

use super::env::SimNodeEnv;
use super::peer_network::PeerNetwork;

const TICK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
struct CoreSlot {
    node: Option<NodeCore<SimNodeEnv>>,
    /// Messages that arrived before the core was attached.
    undelivered: Vec<CoreMessage>,
    is_pump_scheduled: bool,
    /// End of the core's current or last stall.
    stalled_until: Nanos,
}

/// The messages from one core to another. They arrive in order, however stalls defer them.
#[derive(Default)]
struct Channel {
    in_transit: VecDeque<CoreMessage>,
    last_arrival: Nanos,
}

/// The cores of one process.
#[derive(Debug, Clone, Copy)]
pub struct CoreLayout {
    pub data_cores: u16,
    pub control_cores: u8,
    /// `None`: work takes no time.
    pub cpu_model: Option<CpuModel>,
}

/// All connections of one process.
pub struct NodeTransport {
    env: SimEnv,
    rng: RefCell<Rng>,
    data_cores: u16,
    /// Executor of each control core: its own, or that of the data core with the same number.
    control_executors: Vec<CoreId>,
    cores: RefCell<Vec<CoreSlot>>,
    timed_cores: Option<TimedCores>,
    pub(super) connections: RefCell<BTreeMap<ConnId, Connection>>,
    channels: RefCell<BTreeMap<(CoreId, CoreId), Channel>>,
    next_conn: Cell<u64>,
    log: RefCell<Vec<String>>,
    /// The network between nodes and this node's index in it; `None` for a standalone node.
    pub(super) peer_network: Option<(Rc<PeerNetwork>, usize)>,
    release: RefCell<Release>,
    node_id: Cell<Option<NodeId>>,
    /// Pending [`NodeTransport::fetch_copy`] calls by RPC id.
    pub(super) probes: RefCell<BTreeMap<u64, tokio::sync::oneshot::Sender<Reply>>>,
}

/// Lowest RPC id of [`NodeTransport::fetch_copy`]; nodes count from 1.
pub(super) const FIRST_PROBE_ID: u64 = 1 << 63;

impl NodeTransport {
    /// Without a CPU model, draws from `rng` whether the control cores have their own executors.
    pub fn new(
        env: SimEnv,
        mut rng: Rng,
        layout: CoreLayout,
        peer_network: Option<(Rc<PeerNetwork>, usize)>,
    ) -> Rc<Self> {
        let cores = layout.data_cores;
        let control_cores = u16::from(layout.control_cores);
        let slots = (0..cores + control_cores).map(|_| CoreSlot::default()).collect();
        let is_shared =
            layout.cpu_model.map_or_else(|| rng.below(2) == 0, |model| model.is_control_shared);
        let first = if is_shared && control_cores <= cores { 0 } else { cores };
        let syncs = env.disk().stats().syncs;
        Rc::new(NodeTransport {
            timed_cores: layout.cpu_model.map(|model| TimedCores::new(model.service_times, syncs)),
            env,
            rng: RefCell::new(rng),
            data_cores: cores,
            control_executors: (first..first + control_cores).map(CoreId).collect(),
            cores: RefCell::new(slots),
            connections: RefCell::default(),
            channels: RefCell::default(),
            next_conn: Cell::new(1),
            log: RefCell::default(),
            peer_network,
            release: RefCell::new(Release::this()),
            node_id: Cell::new(None),
            probes: RefCell::default(),
        })
    }

    /// `None` until the node's data directory is open.
    pub fn node_id(&self) -> Option<NodeId> {
        self.node_id.get()
    }

    pub(super) fn release(&self) -> Release {
        self.release.borrow().clone()
    }

    pub(super) fn set_release(&self, release: Release) {
        self.release.replace(release);
    }

    pub(super) fn set_node_id(&self, id: NodeId) {
        self.node_id.set(Some(id));
    }

    /// The process's environment, shared by its cores.
    pub fn env(&self) -> &SimEnv {
        &self.env
    }

    /// Lines the node logged, each with its core in front.
    pub fn log_lines(&self) -> Vec<String> {
        self.log.borrow().clone()
    }

    pub(super) fn log(&self, core: CoreId, line: &str) {
        let line = format!("{core}: {line}");
        self.peer_network.iter().for_each(|(network, host)| network.record_log_line(*host, &line));
        self.log.borrow_mut().push(line);
    }

    pub(super) fn issue_conn_id(&self) -> ConnId {
        ConnId(self.next_conn.replace(self.next_conn.get() + 1))
    }

    fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// A delay of up to twice the typical one; without a CPU model, one in 50 is 40 times longer.
    fn draw_delay(&self, typical_micros: u64) -> Duration {
        let factor = if self.timed_cores.is_none() && self.draw_below(50) == 0 { 40 } else { 1 };
        Duration::from_nanos(self.draw_below(typical_micros * 2_000) * factor)
    }

    pub(super) fn node_core(&self, core: CoreId) -> Option<NodeCore<SimNodeEnv>> {
        self.cores.borrow().get(core.index())?.node.clone()
    }

    /// The executor of the primary control core comes first.
    pub fn control_executors(&self) -> &[CoreId] {
        &self.control_executors
    }

    /// The addresses of the control cores follow those of the data cores.
    pub(super) fn find_executor(&self, address: CoreId) -> CoreId {
        let control = address.0.checked_sub(self.data_cores);
        control.map_or(address, |index| self.control_executors[usize::from(index)])
    }

    /// Stalls a core for `duration`, as a lock or a long computation would. Its messages and
    /// connections wait in both directions. A stall under way keeps its end, for which they wait.
    pub fn stall_core(&self, core: CoreId, duration: Duration) {
        if self.remaining_stall(core).is_none()
            && let Some(slot) = self.cores.borrow_mut().get_mut(core.index())
        {
            slot.stalled_until = self.env.now().after(duration);
        }
    }

    /// Time until a stalled core continues.
    pub(super) fn remaining_stall(&self, core: CoreId) -> Option<Duration> {
        let until = self.cores.borrow().get(core.index())?.stalled_until;
        let left = until.since(self.env.now());
        (!left.is_zero()).then_some(left)
    }

    /// Connects a started core, delivers the messages that waited for it, and begins its ticks.
    pub(super) fn attach(self: &Rc<Self>, core: CoreId, node: NodeCore<SimNodeEnv>) {
        self.cores.borrow_mut()[core.index()].node = Some(node.clone());
        for message in self.take_undelivered(core) {
            node.on_core_message(message);
        }
        self.schedule_pump(core);
        self.schedule_tick(core);
    }

    /// The messages that have arrived before the core was attached.
    pub fn take_undelivered(&self, core: CoreId) -> Vec<CoreMessage> {
        std::mem::take(&mut self.cores.borrow_mut()[core.index()].undelivered)
    }

    /// Ticks the core every 50 ms. A core with output calls `output_ready`, which schedules the
    /// pump.
    fn schedule_tick(self: &Rc<Self>, core: CoreId) {
        let this = Rc::downgrade(self);
        self.env.after(TICK_INTERVAL, move || {
            let Some(this) = this.upgrade() else { return };
            let Some(node) = this.node_core(core) else { return };
            if this.remaining_stall(core).is_none() {
                node.tick();
            }
            this.schedule_tick(core);
        });
    }

    /// Drops the cores. They hold this transport, which would otherwise never be freed.
    pub(super) fn detach(&self) {
        let cores = std::mem::take(&mut *self.cores.borrow_mut());
        drop(cores);
        self.connections.borrow_mut().clear();
        drop(self.channels.take());
    }

    pub(super) fn node_cores(&self) -> Vec<NodeCore<SimNodeEnv>> {
        self.cores.borrow().iter().filter_map(|slot| slot.node.clone()).collect()
    }

    pub fn data_cores(&self) -> u16 {
        self.data_cores
    }

    pub fn send_to_core(self: &Rc<Self>, from: CoreId, to: CoreId, message: CoreMessage) {
        let message = match message {
            CoreMessage::Control(ControlMessage::Response { rpc_id, response })
                if rpc_id >= FIRST_PROBE_ID =>
            {
                if let Some(caller) = self.probes.borrow_mut().remove(&rpc_id) {
                    // The caller may have timed out.
                    let _ = caller.send(response);
                }
                return;
            }
            message => message,
        };
        let from = self.find_executor(from);
        let to = self.find_executor(to);
        if let Some(cores) = self.timed_cores.as_ref().filter(|_| self.node_core(to).is_some()) {
            // A task that sends a message has woken its core.
            cores.wake(self, from);
            return cores.post_message(self, to, message);
        }
        let delay = self.draw_delay(3);
        let at = {
            let mut channels = self.channels.borrow_mut();
            let channel = channels.entry((from, to)).or_default();
            channel.in_transit.push_back(message);
            channel.last_arrival = self.env.now().after(delay).max(channel.last_arrival);
            channel.last_arrival
        };
        let this = Rc::clone(self);
        self.env.after(at.since(self.env.now()), move || this.deliver_to_core(from, to));
    }

    fn deliver_to_core(self: &Rc<Self>, from: CoreId, to: CoreId) {
        if let Some(left) = self.remaining_stall(from).max(self.remaining_stall(to)) {
            let this = Rc::clone(self);
            return self.env.after(left, move || this.deliver_to_core(from, to));
        }
        let next = self.channels.borrow_mut().entry((from, to)).or_default().in_transit.pop_front();
        let Some(message) = next else { return };
        match self.node_core(to) {
            Some(node) => {
                node.on_core_message(message);
                self.schedule_pump(to);
            }
            None => {
                if let Some(slot) = self.cores.borrow_mut().get_mut(to.index()) {
                    slot.undelivered.push(message);
                }
            }
        }
    }

    /// Schedules the core's event loop to send its output, typically after 5 µs.
    pub(super) fn schedule_pump(self: &Rc<Self>, core: CoreId) {
        match self.cores.borrow_mut().get_mut(core.index()) {
            Some(slot) if !slot.is_pump_scheduled => slot.is_pump_scheduled = true,
            _ => return,
        }
        if let Some(cores) = &self.timed_cores {
            return cores.wake(self, core);
        }
        let this = Rc::clone(self);
        self.env.after(self.draw_delay(5), move || this.pump_output(core));
    }

    /// Returns whether the core has reported output since the last call.
    fn take_pump_request(&self, core: CoreId) -> bool {
        let mut cores = self.cores.borrow_mut();
        cores.get_mut(core.index()).is_some_and(|slot| std::mem::take(&mut slot.is_pump_scheduled))
    }

    fn pump_output(self: &Rc<Self>, core: CoreId) {
        if let Some(left) = self.remaining_stall(core) {
            let this = Rc::clone(self);
            return self.env.after(left, move || this.pump_output(core));
        }
        self.take_pump_request(core);
        let Some(node) = self.node_core(core) else { return };
        while let Some(conn) = node.next_dirty() {
            let mut output = Vec::new();
            let state = node.take_output(conn, &mut output);
            self.apply_output(core, conn, output, state);
        }
    }

    fn apply_output(
        self: &Rc<Self>,
        core: CoreId,
        conn: ConnId,
        bytes: Vec<u8>,
        state: OutputState,
    ) {
        self.send_output(conn, bytes);
        self.set_paused(conn, state.paused);
        if state.close_after {
            self.close_connection(conn);
        } else if let Some(target) = state.hand_over {
            let target = self.find_executor(target);
            let this = Rc::clone(self);
            self.env.after(self.draw_delay(20), move || this.move_connection(conn, core, target));
        }
    }
}
