//! State of one core, shared by its driver, environment and sockets.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use coronet_lsm::env::Nanos;
use crossbeam_utils::CachePadded;

use super::coop::RunnableCount;
use super::driver_waker::DriverWaker;
use super::mesh::{Doorbell, MeshPort};
use super::park_timer::ParkTimer;
use super::ring::Ring;
use super::socket::Sockets;
use super::task_queues::TaskQueues;
use super::timers::Timers;
use super::tls::{TlsSession, TlsThread};
use super::watchdog::WatchdogHandle;
use crate::node::{ConnKind, CoreId, CoreMessage};

/// No step should take 1 ms, because all requests of the core wait for its end.
const LONG_STEP_TIME: Duration = Duration::from_millis(1);

/// A message from one core to another.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are messages, and a box would allocate")]
pub(super) enum Envelope {
    Message(CoreMessage),
    /// A connection for the receiving core, just accepted or dialed, or moved from another core.
    Socket {
        socket: OwnedFd,
        kind: ConnKind,
        /// Input that the previous core received and did not consume.
        unread: Vec<u8>,
        tls: Option<Box<TlsSession>>,
    },
    DialFailed {
        dial_id: u64,
    },
}

/// State shared by all cores. Only requests with large values touch it.
pub(super) struct ProcessState {
    /// Zero of `Env::now` on all cores.
    pub(super) origin: Instant,
    /// Open connections of all cores.
    pub(super) connections: AtomicUsize,
    /// Indexed by the receiving core; see `NodeEnv::transit_bytes`.
    pub(super) transit_bytes: Vec<CachePadded<AtomicUsize>>,
    /// Until when the cores expect syncs, in nanoseconds of `Env::now`.
    pub(super) syncs_until: AtomicU64,
    pub(super) stop: AtomicBool,
    /// Wakes every core when the process stops.
    pub(super) doorbells: Vec<Arc<Doorbell>>,
    /// Indexed by core; each holds at most one message per connection or dial.
    pub(super) mailboxes: Vec<Sender<Envelope>>,
}

impl ProcessState {
    /// Sends from a helper thread. Drops the message if the core has ended.
    pub(super) fn post(&self, to: CoreId, envelope: Envelope) {
        if self.mailboxes[to.index()].send(envelope).is_ok() {
            self.doorbells[to.index()].wake();
        }
    }

    /// A control core that shares the executor of a data core also shares its count.
    pub(super) fn transit_bytes_to(&self, to: CoreId) -> &AtomicUsize {
        &self.transit_bytes[to.index() % self.transit_bytes.len()]
    }

    #[inline]
    pub(super) fn record_transit(&self, to: CoreId, message: &CoreMessage) {
        if let bytes @ 1.. = message.count_transit_bytes() {
            self.transit_bytes_to(to).fetch_add(bytes, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(super) fn record_delivery(&self, to: CoreId, message: &CoreMessage) {
        if let bytes @ 1.. = message.count_transit_bytes() {
            self.transit_bytes_to(to).fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// Both clocks at one moment.
#[derive(Clone, Copy)]
pub(super) struct ClockReading {
    monotonic: Nanos,
    wall_micros: u64,
}

fn read_wall_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

pub(super) struct Core {
    pub(super) id: CoreId,
    pub(super) ring: Rc<Ring>,
    pub(super) driver_waker: Rc<DriverWaker>,
    pub(super) queues: TaskQueues,
    pub(super) runnable: Arc<RunnableCount>,
    pub(super) park_timer: ParkTimer,
    pub(super) watchdog: Arc<WatchdogHandle>,
    pub(super) mesh: RefCell<MeshPort<Envelope>>,
    pub(super) sockets: RefCell<Sockets>,
    /// Messages of helper threads; read when the doorbell has woken the core.
    pub(super) mailbox: Receiver<Envelope>,
    pub(super) tls: OnceCell<TlsThread>,
    pub(super) process: Arc<ProcessState>,
    pub(super) timers: Timers,
    /// The core's main future has finished: the driver drains the ring and ends.
    pub(super) main_done: Cell<bool>,
    /// The time while the driver passes a batch of input to the handler.
    pub(super) batch_time: Cell<Option<ClockReading>>,
    /// When the running task was polled, or last offered to yield.
    pub(super) task_step_start: Cell<Option<Nanos>>,
    /// Batches of input and steps of tasks that took at least 1 ms.
    pub(super) long_steps: Cell<u64>,
    /// State of SplitMix64.
    pub(super) random: Cell<u64>,
}

impl Core {
    pub(super) fn now(&self) -> Nanos {
        self.batch_time.get().map_or_else(|| self.read_clock(), |time| time.monotonic)
    }

    /// Frozen together with [`Self::now`], because the engine interprets a difference between the
    /// two as a step of the wall clock.
    pub(super) fn wall_micros(&self) -> u64 {
        self.batch_time.get().map_or_else(read_wall_clock, |time| time.wall_micros)
    }

    /// Freezes the clocks during `handle_batch`, as the simulator does during a step. Reading the
    /// clock for each message took 3 % of a quorum read.
    pub(super) fn run_batch(&self, handle_batch: impl FnOnce()) {
        let time = ClockReading { monotonic: self.read_clock(), wall_micros: read_wall_clock() };
        self.batch_time.set(Some(time));
        handle_batch();
        self.batch_time.set(None);
        self.finish_step(time.monotonic, self.read_clock());
    }

    /// Runs one poll of a task, which is one step unless the task offers to yield.
    pub(super) fn run_task_steps<T>(&self, poll: impl FnOnce() -> T) -> T {
        self.task_step_start.set(Some(self.read_clock()));
        let polled = poll();
        self.finish_task_step();
        self.task_step_start.set(None);
        polled
    }

    /// Ends the step of the running task, and begins its next one.
    pub(super) fn finish_task_step(&self) {
        let Some(start) = self.task_step_start.get() else { return };
        let now = self.read_clock();
        self.finish_step(start, now);
        self.task_step_start.set(Some(now));
        self.park_timer.renew(now);
    }

    /// Counts the step if it was long, even if only because the kernel ran another thread. Then
    /// lets the kernel complete syncs.
    fn finish_step(&self, start: Nanos, end: Nanos) {
        let is_long = end.since(start) >= LONG_STEP_TIME;
        self.long_steps.update(|steps| steps + u64::from(is_long));
        if self.ring.syncs.is_yield_due(end) {
            std::thread::yield_now();
            self.ring.syncs.record_yield(end, self.read_clock());
        }
    }

    pub(super) fn read_clock(&self) -> Nanos {
        let elapsed = self.process.origin.elapsed();
        Nanos(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Whether a parked driver has something to do: completions or messages wait, or the time slice
    /// is over and timers may have expired.
    pub(super) fn has_driver_work(&self) -> bool {
        self.ring.has_events()
            || (self.mesh.borrow().has_rung() && self.sockets.borrow().can_accept_messages())
            || glommio::executor().need_preempt()
    }

    pub(super) fn send(&self, to: CoreId, envelope: Envelope) {
        self.mesh.borrow_mut().send(to.index(), envelope);
        self.driver_waker.notify();
    }

    /// SplitMix64, seeded by the kernel.
    pub(super) fn random(&self) -> u64 {
        let state = self.random.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
        self.random.set(state);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

#[allow(unsafe_code)]
pub(super) fn draw_random_seed() -> io::Result<u64> {
    let mut bytes = [0u8; 8];
    // SAFETY: eight writable bytes.
    let got = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    if got == bytes.len() as isize {
        Ok(u64::from_ne_bytes(bytes))
    } else {
        Err(io::Error::last_os_error())
    }
}
