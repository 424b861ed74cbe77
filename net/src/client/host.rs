//! The clocks, tasks, sockets and randomness of the client: Tokio's, or those of a simulation.
//!
//! Listings, `multi_get`, TLS and the blocking client always need Tokio.

use std::cell::RefCell;
use std::io;
use std::ops::Add;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use tokio::io::DuplexStream;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;

/// The machine on which a simulation runs a client.
pub trait SimulatedHost {
    /// The monotonic clock.
    fn now(&self) -> std::time::Instant;
    /// The wall clock, which may step.
    fn wall_time(&self) -> SystemTime;
    /// The result completes after `delay`.
    fn start_timer(&self, delay: Duration) -> oneshot::Receiver<()>;
    /// Runs the task within [`run_on`].
    fn spawn(self: Rc<Self>, task: Pin<Box<dyn Future<Output = ()>>>);
    /// Connects to the binary protocol of a node.
    fn connect(&self, host: &str) -> io::Result<DuplexStream>;
    /// A number that depends only on the seed of the simulation.
    fn random(&self) -> u64;
}

thread_local! {
    /// Set while [`run_on`] polls its future.
    static CURRENT: RefCell<Option<Rc<dyn SimulatedHost>>> = const { RefCell::new(None) };
}

/// Restores the previous host, also after a panic.
struct HostGuard(Option<Rc<dyn SimulatedHost>>);

impl Drop for HostGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Runs a future whose clients use `host` instead of Tokio and the operating system.
pub async fn run_on<T>(host: Rc<dyn SimulatedHost>, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    std::future::poll_fn(|context| {
        let _guard = HostGuard(CURRENT.replace(Some(Rc::clone(&host))));
        future.as_mut().poll(context)
    })
    .await
}

/// Returns `None` outside a simulation.
pub(super) fn with_simulated<T>(action: impl FnOnce(Rc<dyn SimulatedHost>) -> T) -> Option<T> {
    // The destructor of another thread-local value may still use a client.
    CURRENT.try_with(|current| current.borrow().clone()).ok()?.map(action)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Instant(tokio::time::Instant);

impl Instant {
    pub fn now() -> Self {
        Self(with_simulated(|host| host.now().into()).unwrap_or_else(tokio::time::Instant::now))
    }

    pub fn elapsed(self) -> Duration {
        Self::now().saturating_duration_since(self)
    }

    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

pub(super) fn wall_time() -> SystemTime {
    with_simulated(|host| host.wall_time()).unwrap_or_else(SystemTime::now)
}

fn start_simulated_timer(deadline: Instant) -> Option<oneshot::Receiver<()>> {
    with_simulated(|host| host.start_timer(deadline.saturating_duration_since(Instant::now())))
}

pub(super) async fn sleep_until(deadline: Instant) {
    match start_simulated_timer(deadline) {
        Some(timer) => timer.await.unwrap_or_default(),
        None => tokio::time::sleep_until(deadline.0).await,
    }
}

pub(super) async fn sleep(duration: Duration) {
    sleep_until(Instant::now() + duration).await;
}

#[derive(Debug)]
pub(super) struct TimedOut;

/// Takes the future pinned, because an `async fn` would store it twice.
pub(super) async fn timeout_at<T>(
    deadline: Instant,
    future: Pin<&mut impl Future<Output = T>>,
) -> Result<T, TimedOut> {
    match start_simulated_timer(deadline) {
        Some(timer) => run_until(future, timer).await.ok_or(TimedOut),
        None => tokio::time::timeout_at(deadline.0, future).await.map_err(|_| TimedOut),
    }
}

async fn run_until<T>(
    mut future: Pin<&mut impl Future<Output = T>>,
    end: impl Future,
) -> Option<T> {
    let mut end = pin!(end);
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => end.as_mut().poll(context).map(|_| None),
    })
    .await
}

pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    match with_simulated(|host| host) {
        Some(host) => host.spawn(Box::pin(task)),
        None => drop(tokio::spawn(task)),
    }
}

/// A task that is aborted when this handle is dropped.
#[derive(Debug)]
pub(super) enum OwnedTask {
    Tokio(AbortHandle),
    Simulated(Arc<Notify>),
}

impl OwnedTask {
    pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        let Some(host) = with_simulated(|host| host) else {
            return Self::Tokio(tokio::spawn(task).abort_handle());
        };
        let abort = Arc::new(Notify::new());
        let handle = Self::Simulated(Arc::clone(&abort));
        host.spawn(Box::pin(async move {
            run_until(pin!(task), abort.notified()).await;
        }));
        handle
    }

    pub fn abort(&self) {
        match self {
            Self::Tokio(handle) => handle.abort(),
            Self::Simulated(abort) => abort.notify_one(),
        }
    }
}

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.abort();
    }
}
