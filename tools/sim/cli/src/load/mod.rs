//! Simulation of load: how a cluster that does not fit on this machine performs.
//!
//! The nodes run the production code, but the work of their cores takes the virtual time that the
//! [cost model](coronet_sim_cluster::service_times) assigns to it. So quorums, hedges, batches, group commits,
//! failure detection and repair emerge from the code, while only the price of each step is assumed.
//! `cluster` has the hosts and the assumptions about disks and network, `clients` the load.
//!
//! A run is a sequence of *windows*, each with one line in the report. A request takes far longer
//! to simulate than to serve, so windows under full load are short, and the long waits for failure
//! detection and repair run at 1/500 of the rate.
//!
//! Limits: links have no limit on bandwidth, and clients notice a lost node at once.
//! Percentiles omit the requests that are still in flight at the end of a window, so read them
//! together with that number.

mod clients;
mod cluster;
mod costs;
mod redis;
mod storage;
mod window;

use std::rc::Rc;
use std::time::Duration;

use clients::Clients;
use cluster::Cluster;
use coronet_net::Quorum;
pub use costs::parse_costs;
pub use redis::RedisLoad;
pub use storage::Storage;
pub use window::Report;
pub use window::Window;

use coronet_sim_cluster::service_times::ServiceTimes;

/// Queues and the latency estimates of the coordinators settle within this time.
const WARM_UP_TIME: Duration = Duration::from_millis(20);
/// The trees of a scale model work off the debt of the fill within this time.
const COMPACTION_TIME: Duration = Duration::from_secs(2);
/// The failure detectors suspect a silent node within this time.
const DETECTION_TIME: Duration = Duration::from_secs(20);
/// Covers one round of anti-entropy at the default `cluster.repair_interval`.
const REPAIR_TIME: Duration = Duration::from_secs(70);
const MAX_GROWTH_TIME: Duration = Duration::from_secs(600);
/// Queues and compactions work off an overloaded trial within this time.
const RECOVERY_TIME: Duration = Duration::from_millis(300);
const QUIET_RATE_DIVISOR: f64 = 500.0;

#[derive(Clone)]
pub struct Options {
    pub seed: u64,
    /// 1 to 250. N is 3, or the number of nodes if that is lower.
    pub nodes: usize,
    pub racks: usize,
    pub data_cores: u16,
    /// With 0, one control core shares the executor of the first data core.
    pub control_cores: u8,
    pub service_times: ServiceTimes,
    /// Client connections per data core.
    pub connections: usize,
    pub pace: Pace,
    pub keys: u64,
    /// Writes all keys before the first window; otherwise reads find no value at first.
    pub has_fill: bool,
    pub read_percent: u64,
    pub value_bytes: usize,
    pub r: Quorum,
    pub w: Quorum,
    /// All requests are ordered.
    pub is_linearizable: bool,
    /// After the fill, the clients send pipelines of Redis commands. Needs a closed loop that never changes.
    pub redis: Option<RedisLoad>,
    /// Length of a window under full load.
    pub window: Duration,
    /// Cuts the power of a node, then of its rack, and restores it.
    pub has_failures: bool,
    /// The control cores share the executors of the first data cores, however many they are.
    pub is_control_shared: bool,
    /// Further nodes, which join after the first window.
    pub joining: usize,
    pub partitions: Option<u32>,
    pub replicas: Option<u8>,
    pub storage: Storage,
    /// The load runs this much longer before the first window, so that the trees age.
    pub aging: Duration,
}

#[derive(Debug, Clone, Copy)]
pub enum Pace {
    /// Open loop: requests per second of all clients, with Poisson arrivals.
    Rate(f64),
    /// Closed loop: requests in flight per connection, on average.
    Depth(usize),
}

/// A filled cluster, on which one pace after the other can be tried.
pub struct Trials {
    clients: Rc<Clients>,
    cluster: Cluster,
}

impl Trials {
    pub fn start(options: &Options) -> Result<Trials, String> {
        let cluster = Cluster::start(options)?;
        let clients = Clients::connect(&cluster, options)?;
        if options.has_fill {
            clients.fill(&cluster.sim)?;
            if options.storage.memtable_bytes.is_some() {
                cluster.sim.run_for(COMPACTION_TIME);
            }
        }
        Ok(Trials { clients, cluster })
    }

    pub fn measure(&self, pace: Pace, time: Duration) -> Window {
        self.clients.set_pace(pace);
        self.cluster.sim.run_for(time / 2);
        let report = measure_window(&self.cluster, &self.clients, "trial", time);
        self.clients.set_pace(Pace::Depth(0));
        self.cluster.sim.run_for(RECOVERY_TIME);
        self.clients.take_results();
        report.window
    }
}

/// Runs the simulation and passes each window to `report` when it ends. Fails if the cluster does
/// not form.
pub fn run(options: &Options, mut report: impl FnMut(Report)) -> Result<(), String> {
    let Trials { mut cluster, clients } = Trials::start(options)?;
    match (options.pace, options.redis) {
        (Pace::Depth(depth), Some(load)) => clients.start_redis(&cluster, load, depth)?,
        (pace, _) => clients.set_pace(pace),
    }
    cluster.sim.run_for(WARM_UP_TIME + options.aging);
    let calm = measure_window(&cluster, &clients, "calm", options.window);
    let quiet_rate = calm.window.rate / QUIET_RATE_DIVISOR;
    report(calm);
    if options.has_failures {
        let mut failures = Failures { options, clients: &clients, quiet_rate, report: &mut report };
        failures.run(&mut cluster)?;
    }
    if options.joining > 0 {
        clients.set_pace(Pace::Rate(quiet_rate));
        grow_cluster(options, &mut cluster, &clients, &mut report)?;
    }
    Ok(())
}

/// The whole change runs under full load. Clients fetch the placement after each window.
fn grow_cluster(
    options: &Options,
    cluster: &mut Cluster,
    clients: &Clients,
    report: &mut dyn FnMut(Report),
) -> Result<(), String> {
    let hosts = Vec::from_iter(options.nodes..cluster.count_hosts());
    cluster.start_joining(&hosts)?;
    cluster.sim.run_for(DETECTION_TIME);
    clients.connect_hosts(cluster, &hosts)?;
    clients.set_pace(options.pace);
    cluster.sim.run_for(WARM_UP_TIME);
    let end = cluster.sim.elapsed() + MAX_GROWTH_TIME;
    let has_grown = cluster.admit_nodes();
    while !has_grown.get() {
        if cluster.sim.elapsed() > end {
            return Err(format!("the nodes have not joined within {MAX_GROWTH_TIME:?}"));
        }
        report(measure_window(cluster, clients, "growing", options.window));
        if let Some((table, n)) = cluster.fetch_placement() {
            clients.follow_placement(cluster, &table, n);
        }
    }
    report(measure_window(cluster, clients, "grown", options.window));
    Ok(())
}

struct Failures<'a> {
    options: &'a Options,
    clients: &'a Rc<Clients>,
    quiet_rate: f64,
    report: &'a mut dyn FnMut(Report),
}

impl Failures<'_> {
    fn run(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        let rack: Vec<usize> = (0..self.options.nodes).step_by(self.options.racks).collect();
        for (what, hosts) in [("node", &rack[..1]), ("rack", &rack[1..])] {
            hosts.iter().for_each(|host| cluster.cut_power(*host));
            self.measure(cluster, &format!("{what} just lost"), self.options.window);
            self.wait(cluster, &format!("{what} being detected"), DETECTION_TIME);
            self.measure(cluster, &format!("{what} down"), self.options.window);
        }
        self.clients.set_pace(Pace::Rate(self.quiet_rate));
        cluster.start_processes(&rack)?;
        self.clients.connect_hosts(cluster, &rack)?;
        self.clients.set_pace(self.options.pace);
        self.measure(cluster, "rack just back", self.options.window);
        self.wait(cluster, "rack being repaired", REPAIR_TIME);
        self.measure(cluster, "calm again", self.options.window);
        Ok(())
    }

    fn measure(&mut self, cluster: &Cluster, name: &str, time: Duration) {
        (self.report)(measure_window(cluster, self.clients, name, time));
    }

    /// Runs a window at the quiet rate, and warms up for the next one.
    fn wait(&mut self, cluster: &Cluster, name: &str, time: Duration) {
        self.clients.set_pace(Pace::Rate(self.quiet_rate));
        self.measure(cluster, name, time);
        self.clients.set_pace(self.options.pace);
        cluster.sim.run_for(WARM_UP_TIME);
    }
}

/// `perf/counts` starts to count at the name of this function.
#[inline(never)]
fn measure_window(cluster: &Cluster, clients: &Clients, name: &str, time: Duration) -> Report {
    let disks = cluster.read_disks();
    cluster.take_usage();
    clients.start_window();
    cluster.sim.run_for(time);
    let window = Window::new(name, time, &clients.take_results(), &cluster.take_usage());
    Report::new(window, &disks, &cluster.read_disks())
}

#[cfg(test)]
mod tests;
