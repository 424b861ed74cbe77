//! Starts, stops and joins the executors.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use coronet_lsm::env::TaskClass;
use futures_util::future::{Either, select};
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement, Task};

use super::coop::{RunnableCount, track_runnable};
use super::core::{Core, Envelope, ProcessState, draw_random_seed};
use super::driver::Driver;
use super::driver_waker::DriverWaker;
use super::env::RtEnv;
use super::helper::run_on;
use super::mesh::{MeshPort, create_mesh};
use super::park_timer::ParkTimer;
use super::ring::Ring;
use super::socket::Sockets;
use super::task_queues::TaskQueues;
use super::timers::{Sleep, Timers};
use super::watchdog::{Watchdog, WatchdogHandle};
use crate::node::CoreId;

/// Time slice before the core's first step. An executor that is preempted before that step parks
/// forever, because the watchdog does not have its waker yet.
const STARTUP_TIME_SLICE: Duration = Duration::from_secs(3600);
/// Size of glommio's registered I/O buffers: its minimum, because file I/O runs on our ring.
const EXECUTOR_IO_BYTES: usize = 64 * 1024;
/// Depth of glommio's own rings, which carry only its timers.
const EXECUTOR_RING_DEPTH: usize = 32;
/// Longest wait for operations in flight after the core's main future has finished.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum RtError {
    #[error("cannot run {0} cores: use 1 to 1024 CPUs")]
    Cores(usize),
    #[error("cannot start the executor on CPU {cpu}: {cause}; run `coronet doctor`")]
    Start { cpu: usize, cause: String },
    #[error("io_uring failed on CPU {cpu}: {source}; run `coronet doctor`")]
    Ring { cpu: usize, source: io::Error },
    /// The kernel refused an eventfd, a thread or random bytes.
    #[error("cannot start the cores: {0}; check `ulimit -n` and `ulimit -u`")]
    System(#[from] io::Error),
    /// The panic message went to standard error.
    #[error("the thread of {0} panicked; restart the node and report the panic message as a bug")]
    Panicked(CoreId),
}

#[derive(Debug, Clone)]
pub struct CoresConfig {
    /// One executor is pinned to each CPU, core 0 to the first.
    pub cpus: Vec<usize>,
}

impl CoresConfig {
    /// The first `count` CPUs that this process may use.
    pub fn first(count: usize) -> Self {
        Self { cpus: available_cpus().into_iter().take(count).collect() }
    }
}

/// CPUs that this process may use, ascending.
pub fn available_cpus() -> Vec<usize> {
    let mut cpus: Vec<_> =
        core_affinity::get_core_ids().unwrap_or_default().into_iter().map(|core| core.id).collect();
    cpus.sort_unstable();
    cpus
}

pub struct CoreContext {
    pub env: RtEnv,
    /// The CPU that the core is pinned to.
    pub cpu: usize,
}

/// Stops all cores, from any thread.
#[derive(Clone)]
pub struct Stopper(Arc<ProcessState>);

impl Stopper {
    /// Lets requests in flight finish, then ends [`RtEnv::serve`] on all cores.
    pub fn stop(&self) {
        self.0.stop_all();
    }
}

impl ProcessState {
    pub(super) fn stop_all(&self) {
        self.stop.store(true, Ordering::SeqCst);
        for doorbell in &self.doorbells {
            doorbell.wake();
        }
    }
}

pub struct Cores<T: Send + 'static> {
    threads: Vec<(usize, ExecutorJoinHandle<Result<T, RtError>>)>,
    process: Arc<ProcessState>,
    // Declared last: must outlive the threads it watches.
    _watchdog: Watchdog,
}

impl<T: Send + 'static> Cores<T> {
    pub fn stopper(&self) -> Stopper {
        Stopper(Arc::clone(&self.process))
    }

    /// Waits for all cores and returns their results in core order.
    pub fn join(self) -> Vec<Result<T, RtError>> {
        let mut results = Vec::with_capacity(self.threads.len());
        for (core, (cpu, thread)) in self.threads.into_iter().enumerate() {
            let result = match thread.join() {
                Ok(result) => result,
                Err(glommio::GlommioError::BuilderError(_)) => {
                    Err(RtError::Panicked(CoreId(core as u16)))
                }
                Err(error) => Err(RtError::Start { cpu, cause: error.to_string() }),
            };
            results.push(result);
        }
        results
    }
}

/// Starts one executor per CPU and runs `main` on each. A core ends when its main future completes.
///
/// # Errors
/// See [`start_each`].
pub fn start<F, Fut, T>(config: &CoresConfig, main: F) -> Result<Cores<T>, RtError>
where
    F: FnOnce(CoreContext) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    start_each(config, |_| main.clone())
}

/// Starts one executor per CPU. `main` runs on the calling thread, once per core, and returns the
/// core's main function. A core ends when its main future completes.
///
/// # Errors
/// If there are no CPUs, or the kernel refuses threads or eventfds. [`Cores::join`] returns errors
/// of a core's own thread.
pub fn start_each<F, Fut, T>(
    config: &CoresConfig,
    mut main: impl FnMut(CoreId) -> F,
) -> Result<Cores<T>, RtError>
where
    F: FnOnce(CoreContext) -> Fut + Send + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let count = config.cpus.len();
    if count == 0 || count > 1024 {
        return Err(RtError::Cores(count));
    }
    let ports = create_mesh::<Envelope>(count)?;
    let (mailboxes, receivers): (_, Vec<_>) = (0..count).map(|_| channel()).unzip();
    let process = Arc::new(ProcessState {
        origin: Instant::now(),
        connections: AtomicUsize::new(0),
        transit_bytes: (0..count).map(|_| AtomicUsize::new(0).into()).collect(),
        syncs_until: 0.into(),
        stop: AtomicBool::new(false),
        mailboxes,
        doorbells: ports.iter().map(|port| Arc::clone(port.doorbell())).collect(),
    });
    let (watchdog, handles) = Watchdog::start(count)?;
    let mut threads = Vec::with_capacity(count);
    for ((id, (port, mailbox)), watchdog) in
        ports.into_iter().zip(receivers).enumerate().zip(handles)
    {
        let slot = CoreSlot {
            id: CoreId(id as u16),
            cpu: config.cpus[id],
            mailbox,
            process: Arc::clone(&process),
        };
        let cpu = slot.cpu;
        let main = main(slot.id);
        let builder = LocalExecutorBuilder::new(Placement::Fixed(cpu))
            .name(&format!("core-{id}"))
            .preempt_timer(STARTUP_TIME_SLICE)
            .io_memory(EXECUTOR_IO_BYTES)
            .ring_depth(EXECUTOR_RING_DEPTH);
        let run = move || async move { run_core(slot, port, watchdog, main).await };
        // The allocator notes the NUMA node of a thread before glommio has pinned it.
        let thread = run_on(cpu, || builder.spawn(run))
            .map_err(|error| RtError::Start { cpu, cause: error.to_string() })?;
        threads.push((cpu, thread));
    }
    Ok(Cores { threads, process, _watchdog: watchdog })
}

thread_local! {
    /// Dropped when the core's thread ends, even after a panic.
    static EXIT_GUARD: RefCell<Option<ExitGuard>> = const { RefCell::new(None) };
}

/// Stops all cores if this one ends by panic or error, because a node needs all of its cores.
struct ExitGuard {
    process: Arc<ProcessState>,
    is_clean: Cell<bool>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if !self.is_clean.get() {
            self.process.stop_all();
        }
    }
}

struct CoreSlot {
    mailbox: Receiver<Envelope>,
    id: CoreId,
    cpu: usize,
    process: Arc<ProcessState>,
}

async fn run_core<F, Fut, T>(
    slot: CoreSlot,
    mesh: MeshPort<Envelope>,
    watchdog: Arc<WatchdogHandle>,
    main: F,
) -> Result<T, RtError>
where
    F: FnOnce(CoreContext) -> Fut,
    Fut: Future<Output = T> + 'static,
    T: 'static,
{
    watchdog.register().await;
    EXIT_GUARD
        .set(Some(ExitGuard { process: Arc::clone(&slot.process), is_clean: Cell::new(false) }));
    let cpu = slot.cpu;
    let ring_error = move |source| RtError::Ring { cpu, source };
    let queues = TaskQueues::create();
    let driver_waker = Rc::new(DriverWaker::default());
    let ring = Rc::new(Ring::new(cpu, Rc::clone(&driver_waker)).map_err(ring_error)?);
    let sockets = Sockets::new(&ring).map_err(ring_error)?;
    let core = Rc::new(Core {
        id: slot.id,
        ring,
        driver_waker,
        queues,
        runnable: Arc::new(RunnableCount::default()),
        park_timer: ParkTimer::new(),
        watchdog: Arc::clone(&watchdog),
        mesh: RefCell::new(mesh),
        sockets: RefCell::new(sockets),
        mailbox: slot.mailbox,
        tls: OnceCell::new(),
        process: slot.process,
        timers: Timers::default(),
        main_done: Cell::new(false),
        random: Cell::new(draw_random_seed()?),
        batch_time: Cell::new(None),
        task_step_start: Cell::new(None),
        long_steps: Cell::new(0),
    });

    // Not counted as runnable, because it serves the executor, not the core. It never ends: the
    // executor can park wrongly up to its last step.
    let weak_core = Rc::downgrade(&core);
    let wake_task = Arc::clone(&watchdog).run_wake_task(move || {
        if let Some(core) = weak_core.upgrade() {
            core.driver_waker.wake();
            core.park_timer.renew(core.now());
        }
    });
    spawn_foreground(&core, wake_task).detach();
    let context = CoreContext { env: RtEnv { core: Rc::clone(&core) }, cpu };
    let main = spawn_foreground(&core, track_runnable(&core, main(context)));
    let result = track_runnable(&core, run_driver(&core, main)).await;
    watchdog.finish();
    EXIT_GUARD.with_borrow(|exit| exit.iter().for_each(|exit| exit.is_clean.set(result.is_ok())));
    result.map_err(ring_error)
}

/// Runs the driver until `main` has finished and the kernel has completed all operations.
async fn run_driver<T: 'static>(core: &Rc<Core>, main: Task<T>) -> io::Result<T> {
    let driver = spawn_foreground(core, Driver::new(Rc::clone(core)).run());
    match select(main, driver).await {
        Either::Left((result, driver)) => {
            core.main_done.set(true);
            core.driver_waker.notify();
            match select(driver, Sleep::new(core, DRAIN_TIMEOUT)).await {
                Either::Left((ended, _)) => ended.map(|()| result),
                // Operations still in flight leak their memory.
                Either::Right(_) => Ok(result),
            }
        }
        Either::Right((Err(broken), _)) => Err(broken),
        // The driver ends without error only after `main_done` was set.
        Either::Right((Ok(()), main)) => Ok(main.await),
    }
}

fn spawn_foreground<T: 'static>(core: &Core, task: impl Future<Output = T> + 'static) -> Task<T> {
    match glommio::spawn_local_into(task, core.queues.get(TaskClass::Foreground)) {
        Ok(task) => task,
        // Task queues live as long as their executor.
        Err(error) => unreachable!("a task queue of this executor is closed: {error}"),
    }
}
