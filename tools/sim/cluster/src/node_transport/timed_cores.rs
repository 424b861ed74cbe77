//! Cores whose work takes virtual time, so that requests queue for them.
//!
//! As in `server/src/rt`, a core runs in turns: it takes all input that has arrived, that of peers
//! first, then the messages that it has sent itself meanwhile, and sends once per connection.
//! Hence batches grow with the load. Tasks and ticks take no time
//! of their own, except for their [work with the disk](super::disk_work).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use coronet_server::node::{ConnId, CoreId, CoreMessage, OutputState};
use coronet_sim::Meter;

use super::NodeTransport;
use super::disk_work::{UnpaidWork, charge_disk_work};
use crate::service_times::{Bill, DiskTimes, PeerTraffic, ServiceTimes, Unit, Work};

/// Connections with output in most turns; `perf/counts` would count the growth of their list.
const EXPECTED_OUTPUTS: usize = 8;
/// As in `server/src/rt/driver.rs`.
const MAX_OWN_HOPS: usize = 2;

/// The cores of a node in a simulation of load.
#[derive(Debug, Clone, Copy)]
pub struct CpuModel {
    pub service_times: ServiceTimes,
    /// The control cores run on the executors of data cores.
    pub is_control_shared: bool,
}

/// What a node has done since the last [`NodeTransport::take_usage`].
#[derive(Debug, Default)]
pub struct Usage {
    /// Microseconds of work of each data core.
    pub data_cores: BTreeMap<CoreId, f64>,
    /// The same for the control cores with executors of their own.
    pub control_cores: BTreeMap<CoreId, f64>,
    pub traffic: PeerTraffic,
    pub work: BTreeMap<Unit, Work>,
}

#[derive(Default)]
struct Inbox {
    inputs: BTreeMap<ConnId, Input>,
    messages: Vec<CoreMessage>,
}

#[derive(Default)]
struct Input {
    bytes: Vec<u8>,
    /// Sends of the other host that make up `bytes`.
    segments: u32,
}

struct Output {
    conn: ConnId,
    bytes: Vec<u8>,
    state: OutputState,
}

pub(super) struct TimedCores {
    bill: Bill,
    unpaid: RefCell<BTreeMap<CoreId, UnpaidWork>>,
    /// The input for the next turn of each core that is in a turn; the other cores are idle.
    inboxes: RefCell<BTreeMap<CoreId, Inbox>>,
    /// The shared executor whose node code runs now, and the price of the messages that it has sent itself.
    running: Cell<Option<(CoreId, f64)>>,
    own_messages: RefCell<VecDeque<CoreMessage>>,
    /// Syncs of the node's disk that a data core has paid for.
    paid_syncs: Cell<u64>,
    usage: RefCell<Usage>,
    /// As in `server/src/rt`, the node's connections get buffers that have their size already.
    spare_buffers: RefCell<Vec<Vec<u8>>>,
}

impl TimedCores {
    pub(super) fn new(times: ServiceTimes, earlier_syncs: u64) -> Self {
        TimedCores {
            bill: Bill::new(times),
            unpaid: RefCell::default(),
            inboxes: RefCell::default(),
            running: Cell::default(),
            own_messages: RefCell::default(),
            paid_syncs: Cell::new(earlier_syncs),
            usage: RefCell::default(),
            spare_buffers: RefCell::default(),
        }
    }

    /// Starts a turn of the core, unless it is in one.
    pub(super) fn wake(&self, node: &Rc<NodeTransport>, core: CoreId) {
        if self.inboxes.borrow().contains_key(&core) {
            return;
        }
        self.inboxes.borrow_mut().insert(core, Inbox::default());
        let micros = self.bill.charge(Unit::Wakeup, 1.0);
        self.spend(node, core, micros, move |cores, node| cores.start_turn(node, core));
    }

    pub(super) fn post_bytes(
        &self,
        node: &Rc<NodeTransport>,
        core: CoreId,
        conn: ConnId,
        bytes: &[u8],
    ) {
        self.wake(node, core);
        let mut inboxes = self.inboxes.borrow_mut();
        let input = inboxes.entry(core).or_default().inputs.entry(conn).or_default();
        input.bytes.extend_from_slice(bytes);
        input.segments += 1;
    }

    pub(super) fn post_message(
        &self,
        node: &Rc<NodeTransport>,
        core: CoreId,
        message: CoreMessage,
    ) {
        if let Some((_, micros)) = self.running.get().filter(|(running, _)| *running == core) {
            self.running.set(Some((core, micros + self.bill.charge_core_message(&message, 1.0))));
            return self.own_messages.borrow_mut().push_back(message);
        }
        self.wake(node, core);
        self.inboxes.borrow_mut().entry(core).or_default().messages.push(message);
    }

    /// Keeps the core busy for `micros`, then continues with `next`.
    fn spend(
        &self,
        node: &Rc<NodeTransport>,
        core: CoreId,
        micros: f64,
        next: impl FnOnce(&TimedCores, &Rc<NodeTransport>) + 'static,
    ) {
        let usage = &mut *self.usage.borrow_mut();
        let cores =
            if core.0 < node.data_cores { &mut usage.data_cores } else { &mut usage.control_cores };
        *cores.entry(core).or_default() += micros;
        let this = Rc::clone(node);
        node.env.after(Duration::from_nanos((micros * 1e3) as u64), move || {
            if let Some(cores) = &this.timed_cores {
                next(cores, &this);
            }
        });
    }

    fn start_turn(&self, node: &Rc<NodeTransport>, core: CoreId) {
        let inbox = self.inboxes.borrow_mut().insert(core, Inbox::default()).unwrap_or_default();
        let micros = self.charge_inbox(node, &inbox) + self.charge_new_syncs(node, core);
        let disk_work = self.unpaid.borrow_mut().get_mut(&core).map(|it| it.take_turn(micros));
        let (disk_micros, operations) = disk_work.unwrap_or_default();
        self.spend(node, core, micros + disk_micros, move |cores, node| {
            operations.into_iter().for_each(|start| start());
            let mut outputs = Vec::with_capacity(EXPECTED_OUTPUTS);
            let (of_peers, of_clients): (Vec<_>, _) =
                inbox.inputs.into_iter().partition(|(conn, _)| node.is_peer_link(*conn));
            if node.find_executor(CoreId(node.data_cores)).0 < node.data_cores {
                cores.collect_own_messages(node, core);
            }
            cores.run_node_turn(node, core, [of_peers, of_clients], inbox.messages, &mut outputs);
            let mut own_micros = cores.running.take().map_or(0.0, |(_, micros)| micros);
            for message in cores.own_messages.borrow_mut().drain(..) {
                own_micros += cores.bill.charge_core_message(&message, -1.0);
                cores.post_message(node, core, message);
            }
            for output in &mut outputs {
                let sent = output.bytes.clone();
                output.bytes.clear();
                cores.spare_buffers.borrow_mut().push(std::mem::replace(&mut output.bytes, sent));
            }
            cores.send_outputs(node, core, outputs, own_micros);
        });
    }

    /// Begins with the messages since the start of the turn, which later ones must not overtake.
    fn collect_own_messages(&self, node: &Rc<NodeTransport>, core: CoreId) {
        let late = std::mem::take(&mut self.inboxes.borrow_mut().entry(core).or_default().messages);
        self.running.set(Some((core, 0.0)));
        late.into_iter().for_each(|message| self.post_message(node, core, message));
    }

    /// `perf/counts` finds the node's own instructions by the name of this function.
    #[inline(never)]
    fn run_node_turn(
        &self,
        node: &NodeTransport,
        core: CoreId,
        [of_peers, of_clients]: [Vec<(ConnId, Input)>; 2],
        messages: Vec<CoreMessage>,
        outputs: &mut Vec<Output>,
    ) {
        let Some(node_core) = node.node_core(core) else { return };
        let receive = |(conn, input): &(ConnId, Input)| node_core.receive(*conn, &input.bytes);
        let deliver = |message| node_core.on_core_message(message);
        let deliver_own = || {
            let count = self.own_messages.borrow().len();
            (0..count).map_while(|_| self.own_messages.borrow_mut().pop_front()).for_each(deliver);
        };
        // The messages include those that the core has sent itself earlier, and must stay in order.
        let mut messages = messages.into_iter();
        of_peers.iter().for_each(receive);
        if !of_peers.is_empty() && !of_clients.is_empty() {
            messages.by_ref().for_each(deliver);
            deliver_own();
        }
        of_clients.iter().for_each(receive);
        messages.for_each(deliver);
        deliver_own();
        for _ in 0..MAX_OWN_HOPS {
            node_core.flush_own_messages();
            deliver_own();
        }
        node.take_pump_request(core);
        while let Some(conn) = node_core.next_dirty() {
            let mut bytes = self.spare_buffers.borrow_mut().pop().unwrap_or_default();
            let state = node_core.take_output(conn, &mut bytes);
            outputs.push(Output { conn, bytes, state });
        }
    }

    fn charge_inbox(&self, node: &NodeTransport, inbox: &Inbox) -> f64 {
        let bill = &self.bill;
        let mut micros = inbox.messages.iter().map(|m| bill.charge_core_message(m, 1.0)).sum();
        for (conn, Input { bytes, segments }) in &inbox.inputs {
            let is_peer_link = node.is_peer_link(*conn);
            micros += bill.charge_segments(is_peer_link, *segments, bytes.len());
            micros += match is_peer_link {
                true => bill.charge_peer_input(bytes, &mut self.usage.borrow_mut().traffic),
                false => bill.charge_client_input(bytes),
            };
        }
        micros
    }

    /// The disk does not know which data core has synced, so the next one to run pays.
    fn charge_new_syncs(&self, node: &NodeTransport, core: CoreId) -> f64 {
        if core.0 >= node.data_cores {
            return 0.0;
        }
        let syncs = node.env.disk().stats().syncs;
        self.bill.charge(Unit::Sync, (syncs - self.paid_syncs.replace(syncs)) as f64)
    }

    fn send_outputs(
        &self,
        node: &Rc<NodeTransport>,
        core: CoreId,
        outputs: Vec<Output>,
        own_micros: f64,
    ) {
        let sends = outputs.iter().filter(|output| !output.bytes.is_empty());
        let micros: f64 = sends
            .map(|output| {
                self.bill.charge_segments(node.is_peer_link(output.conn), 1, output.bytes.len())
            })
            .sum();
        self.spend(node, core, micros + own_micros, move |cores, node| {
            for Output { conn, bytes, state } in outputs {
                node.apply_output(core, conn, bytes, state);
            }
            cores.end_turn(node, core);
        });
    }

    fn end_turn(&self, node: &Rc<NodeTransport>, core: CoreId) {
        let has_input = self.inboxes.borrow().get(&core).is_some_and(Inbox::has_input);
        let has_disk_work = self.unpaid.borrow().get(&core).is_some_and(|it| !it.is_empty());
        if node.take_pump_request(core) || has_input || has_disk_work {
            self.start_turn(node, core);
        } else {
            self.inboxes.borrow_mut().remove(&core);
        }
    }
}

impl Inbox {
    fn has_input(&self) -> bool {
        !self.inputs.is_empty() || !self.messages.is_empty()
    }
}

impl NodeTransport {
    /// Has no effect without a [`CpuModel`].
    pub fn set_disk_times(&self, times: DiskTimes) {
        self.timed_cores.iter().for_each(|cores| cores.bill.disk_times.set(times));
    }

    /// `None` if work takes no time.
    pub(crate) fn build_meter(self: &Rc<Self>, core: CoreId) -> Option<Meter> {
        self.timed_cores.as_ref()?;
        let (node, core) = (Rc::downgrade(self), self.find_executor(core));
        Some(Rc::new(move |work, operation| {
            let Some(node) = node.upgrade() else { return };
            let Some(cores) = &node.timed_cores else { return };
            let micros = charge_disk_work(&cores.bill, work);
            if micros == 0.0 {
                return operation();
            }
            cores.unpaid.borrow_mut().entry(core).or_default().push(work, micros, operation);
            cores.wake(&node, core);
        }))
    }

    /// Empty without a [`CpuModel`].
    pub fn take_usage(&self) -> Usage {
        let take =
            |cores: &TimedCores| Usage { work: cores.bill.take_work(), ..cores.usage.take() };
        self.timed_cores.as_ref().map(take).unwrap_or_default()
    }
}
