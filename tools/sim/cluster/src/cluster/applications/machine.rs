//! The machine of an application, with clocks of its own.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::client::host::{SimulatedHost, run_on};
use coronet_server::node::ConnKind;
use coronet_sim::SimEnv;
use tokio::io::DuplexStream;
use tokio::sync::oneshot;

use crate::cluster::clients::Directory;
use crate::cluster::setup::build_address;
use crate::socket::{self, Breaks};

pub(in crate::cluster) struct Machine {
    pub env: SimEnv,
    directory: Directory,
    breaks: Rc<Breaks>,
    /// Stands for virtual time zero; only differences of instants have an effect.
    origin: Instant,
    /// Time that the monotonic clock has missed.
    suspended: Cell<Duration>,
}

impl Machine {
    pub fn new(env: SimEnv, directory: Directory, breaks: u32) -> Rc<Self> {
        let breaks = Rc::new(Breaks { per_million_sends: breaks, count: Cell::default() });
        let origin = Instant::now();
        Rc::new(Machine { env, directory, breaks, origin, suspended: Cell::default() })
    }

    pub fn list_running_hosts(&self) -> Vec<usize> {
        self.directory.borrow().iter().flatten().filter_map(|node| node.host()).collect()
    }

    pub fn open_socket(&self, host: usize, kind: ConnKind) -> Option<DuplexStream> {
        let node = self.directory.borrow()[host].clone()?;
        socket::connect(&self.env, node, kind, Rc::clone(&self.breaks))
    }

    pub fn count_broken_connections(&self) -> u64 {
        self.breaks.count.get()
    }

    pub async fn suspend(&self, duration: Duration) {
        self.env.sleep(duration).await;
        self.suspended.set(self.suspended.get() + duration);
    }
}

impl SimulatedHost for Machine {
    fn now(&self) -> Instant {
        self.origin + (Duration::from_nanos(self.env.now().0) - self.suspended.get())
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_micros(self.env.wall_micros())
    }

    fn start_timer(&self, delay: Duration) -> oneshot::Receiver<()> {
        let (sender, timer) = oneshot::channel();
        self.env.after(delay, move || sender.send(()).unwrap_or_default());
        timer
    }

    fn spawn(self: Rc<Self>, task: Pin<Box<dyn Future<Output = ()>>>) {
        self.env.clone().spawn(TaskClass::Foreground, run_on(self, task));
    }

    fn connect(&self, host: &str) -> io::Result<DuplexStream> {
        let mut hosts = self.list_running_hosts().into_iter();
        let found = hosts.find(|at| host.parse() == Ok(build_address(*at).ip()));
        let stream = found.and_then(|at| self.open_socket(at, ConnKind::Client));
        stream.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
    }

    fn random(&self) -> u64 {
        self.env.random()
    }
}
