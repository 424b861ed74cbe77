//! Clients that send uniformly drawn keys to the owning core of a random replica.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};
use coronet_net::codec::{PutBody, Request};
use coronet_net::frame::TOKEN_BYTES;
use coronet_net::{Op, RequestHeader, Status};
use coronet_ring::{CoreId, PartitionMap, PlacementTable};
use coronet_sim::{Rng, Sim, SimEnv};
use futures_util::future::join_all;

use super::cluster::Cluster;
use super::{Options, Pace, RedisLoad};
use coronet_sim_cluster::redis_client::{RedisClient, RedisReply};
use coronet_sim_cluster::{Client, Reply};
use coronet_tools::bench::histogram::Latencies;

/// Writes in flight per data core while the keys are filled.
const FILL_DEPTH: u64 = 64;
/// Bounds the memory of an overloaded run: requests beyond 256 MiB in flight fail at once.
const MAX_IN_FLIGHT_BYTES: usize = 256 << 20;
/// Added to the value of each request in flight.
const REQUEST_OVERHEAD_BYTES: usize = 256;
const FILL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The requests that have ended in a window.
#[derive(Default)]
pub(super) struct Results {
    pub gets: Latencies<3>,
    pub puts: Latencies<3>,
    /// Among `gets`: the key has no value.
    pub misses: u64,
    pub failed: u64,
    /// Requests that have not ended, and so have no latency yet.
    pub in_flight: u64,
}

#[derive(Clone, Copy)]
struct Call {
    key: u64,
    /// `None` for a read.
    token: Option<[u8; TOKEN_BYTES]>,
    /// Latency counts from the first attempt.
    sent: Nanos,
}

pub(super) struct Clients {
    this: Weak<Clients>,
    env: SimEnv,
    options: Options,
    rng: RefCell<Rng>,
    value: Vec<u8>,
    partition_map: PartitionMap,
    /// The hosts of each partition's replicas.
    replicas: RefCell<Vec<Vec<usize>>>,
    /// By host; those of one data core are adjacent.
    connections: RefCell<Vec<Vec<Rc<Client>>>>,
    redis_clients: RefCell<Vec<Rc<RedisClient>>>,
    /// `None` during the fill.
    pace: Cell<Option<Pace>>,
    /// Counts the changes of the pace; each ends the arrivals of the previous one.
    pace_version: Cell<u64>,
    in_flight: Cell<u64>,
    results: RefCell<Results>,
}

fn format_key(key: u64) -> Vec<u8> {
    format!("load:{key:019}").into_bytes()
}

impl Clients {
    pub fn connect(cluster: &Cluster, options: &Options) -> Result<Rc<Clients>, String> {
        let (table, n) = cluster.fetch_placement().ok_or("the nodes have not formed a cluster")?;
        let partition_map = PartitionMap::new(table.partitions(), options.data_cores)
            .map_err(|error| error.to_string())?;
        let hosts = Vec::from_iter(0..options.nodes);
        let mut rng = cluster.sim.rng();
        let mut value = vec![0; options.value_bytes];
        rng.fill(&mut value);
        let clients = Rc::new_cyclic(|this| Clients {
            this: Weak::clone(this),
            env: cluster.sim.node_env("clients"),
            options: options.clone(),
            rng: RefCell::new(rng),
            value,
            partition_map,
            replicas: RefCell::default(),
            connections: RefCell::new(vec![Vec::new(); cluster.count_hosts()]),
            redis_clients: RefCell::default(),
            pace: Cell::new(None),
            pace_version: Cell::new(0),
            in_flight: Cell::new(0),
            results: RefCell::default(),
        });
        clients.follow_placement(cluster, &table, n);
        clients.connect_hosts(cluster, &hosts)?;
        Ok(clients)
    }

    pub fn follow_placement(&self, cluster: &Cluster, table: &PlacementTable, n: u8) {
        let hosts = 0..cluster.count_hosts();
        let ids: Vec<_> = hosts.map(|host| cluster.transport(host)?.node_id()).collect();
        let find_host = |node| ids.iter().position(|id| *id == Some(node));
        let replicas = table.subpartitions().map(|whole| {
            table.preference_list(whole, n).into_iter().filter_map(find_host).collect()
        });
        self.replicas.replace(replicas.collect());
    }

    pub fn connect_hosts(&self, cluster: &Cluster, hosts: &[usize]) -> Result<(), String> {
        for host in hosts {
            let unreachable = || format!("node {} accepts no clients", host + 1);
            let transport = cluster.transport(*host).ok_or_else(unreachable)?;
            let cores = (0..self.options.data_cores).map(CoreId);
            let cores = cores.flat_map(|core| std::iter::repeat_n(core, self.options.connections));
            let clients = cluster.sim.block_on(join_all(cores.map(|core| async move {
                let client = Client::connect(transport);
                client.send_hello(core).await?;
                Some(client)
            })));
            let clients: Option<Vec<_>> = clients.into_iter().collect();
            self.connections.borrow_mut()[*host] = clients.ok_or_else(unreachable)?;
        }
        Ok(())
    }

    /// Writes each key once.
    pub fn fill(&self, sim: &Sim) -> Result<(), String> {
        let cores = self.options.nodes as u64 * u64::from(self.options.data_cores);
        let depth = (FILL_DEPTH * cores).min(self.max_in_flight());
        for key in 0..self.options.keys {
            self.start_call(key, Op::Put);
            while self.in_flight.get() >= depth {
                sim.run_for(FILL_POLL_INTERVAL);
            }
        }
        while self.in_flight.get() > 0 {
            sim.run_for(FILL_POLL_INTERVAL);
        }
        match self.take_results().failed {
            0 => Ok(()),
            failed => Err(format!("{failed} writes of the fill have failed")),
        }
    }

    pub fn set_pace(&self, pace: Pace) {
        self.pace.set(Some(pace));
        self.pace_version.update(|version| version + 1);
        match pace {
            Pace::Rate(rate) => self.schedule_arrival(self.env.now(), rate),
            Pace::Depth(_) => self.refill_closed_loop(),
        }
    }

    /// Each node gets as many connections as the binary protocol has.
    pub fn start_redis(
        &self,
        cluster: &Cluster,
        load: RedisLoad,
        depth: usize,
    ) -> Result<(), String> {
        let Options { nodes, data_cores, connections, .. } = self.options;
        for host in (0..nodes).cycle().take(nodes * usize::from(data_cores) * connections) {
            let (this, sent) = (Weak::clone(&self.this), Cell::new(self.env.now()));
            let on_reply = move |client: &RedisClient, reply| {
                let Some(this) = this.upgrade() else { return };
                this.record_redis_reply(reply, sent.get());
                if client.count_pending() == 0 {
                    sent.set(this.env.now());
                    this.send_pipeline(client, load, depth);
                }
            };
            let client = cluster.transport(host).and_then(|it| RedisClient::connect(it, on_reply));
            let client = client.ok_or(format!("node {} accepts no Redis clients", host + 1))?;
            if self.redis_clients.borrow().is_empty() {
                let keys = (0..self.options.keys).map(format_key);
                let commands = keys.map_while(|key| load.prepare_key(key, &self.value));
                commands.for_each(|command| client.send_pipeline(&[command]));
            }
            self.send_pipeline(&client, load, depth);
            self.redis_clients.borrow_mut().push(client);
        }
        Ok(())
    }

    fn send_pipeline(&self, client: &RedisClient, load: RedisLoad, depth: usize) {
        let commands = (0..depth).map(|_| match self.draw_call() {
            (key, Op::Get) => vec![b"GET".to_vec(), format_key(key)],
            (key, _) => {
                let random = self.rng.borrow_mut().below(u64::MAX);
                load.build_write(format_key(key), &self.value, random)
            }
        });
        client.send_pipeline(&Vec::from_iter(commands));
    }

    fn record_redis_reply(&self, reply: RedisReply, sent: Nanos) {
        let (nanos, mut results) = (self.env.now().0 - sent.0, self.results.borrow_mut());
        results.misses += u64::from(reply == RedisReply::Absent);
        match reply {
            RedisReply::Value | RedisReply::Absent => results.gets.record(nanos),
            RedisReply::Stored => results.puts.record(nanos),
            RedisReply::Error => results.failed += 1,
        }
    }

    /// Forgets the results since the previous window, except for the failures.
    pub fn start_window(&self) {
        let failed = self.take_results().failed;
        self.results.borrow_mut().failed = failed;
        // After failures without a connection, no reply may be left to refill the loop.
        self.refill_closed_loop();
    }

    /// Returns the results since the last call.
    pub fn take_results(&self) -> Results {
        Results { in_flight: self.in_flight.get(), ..self.results.take() }
    }

    fn schedule_arrival(&self, previous: Nanos, rate: f64) {
        let fraction = (self.rng.borrow_mut().below(1 << 53) + 1) as f64 / (1_u64 << 53) as f64;
        let Ok(gap) = Duration::try_from_secs_f64(-fraction.ln() / rate) else { return };
        let due = previous.after(gap);
        let version = self.pace_version.get();
        let this = Weak::clone(&self.this);
        self.env.after(due.since(self.env.now()), move || {
            if let Some(this) = this.upgrade().filter(|this| this.pace_version.get() == version) {
                this.start_random_call();
                this.schedule_arrival(due, rate);
            }
        });
    }

    fn refill_closed_loop(&self) {
        let Some(Pace::Depth(depth)) = self.pace.get() else { return };
        let Options { nodes, data_cores, connections, .. } = self.options;
        let target = (depth * connections * nodes) as u64 * u64::from(data_cores);
        let target = target.min(self.max_in_flight());
        (self.in_flight.get()..target).for_each(|_| self.start_random_call());
    }

    fn max_in_flight(&self) -> u64 {
        (MAX_IN_FLIGHT_BYTES / (self.value.len() + REQUEST_OVERHEAD_BYTES)) as u64
    }

    fn start_random_call(&self) {
        if self.in_flight.get() >= self.max_in_flight() {
            self.results.borrow_mut().failed += 1;
            return;
        }
        let (key, op) = self.draw_call();
        self.start_call(key, op);
    }

    fn draw_call(&self) -> (u64, Op) {
        let key = self.rng.borrow_mut().below(self.options.keys);
        let is_read = self.rng.borrow_mut().below(100) < self.options.read_percent;
        (key, if is_read { Op::Get } else { Op::Put })
    }

    fn start_call(&self, key: u64, op: Op) {
        let token = (op == Op::Put).then(|| {
            let mut token = [0; TOKEN_BYTES];
            self.rng.borrow_mut().fill(&mut token);
            token
        });
        self.in_flight.update(|count| count + 1);
        self.send_attempt(Call { key, token, sent: self.env.now() });
    }

    fn send_attempt(&self, call: Call) {
        let key = format_key(call.key);
        let Some(client) = self.choose_connection(&key) else {
            self.in_flight.update(|count| count - 1);
            self.results.borrow_mut().failed += 1;
            return;
        };
        let request = match call.token {
            Some(_) => Request::Put(PutBody { key: &key, context: b"", value: &self.value }),
            None => Request::Get { key: &key },
        };
        let Options { r, w, .. } = self.options;
        let header = RequestHeader { r, w, ..RequestHeader::new(request.op(), 0) };
        let this = Weak::clone(&self.this);
        client.send_with_handler(&request, &header, call.token.as_ref(), move |reply| {
            match (this.upgrade(), reply) {
                (Some(this), Some(reply)) => this.finish_call(call, &reply),
                (Some(this), None) => this.send_attempt(call),
                (None, _) => {}
            }
        });
    }

    /// `None` if no replica of the key runs.
    fn choose_connection(&self, key: &[u8]) -> Option<Rc<Client>> {
        let partition = self.partition_map.partition_of(key);
        let mut rng = self.rng.borrow_mut();
        let per_core = self.options.connections;
        let index = self.partition_map.core_of(partition).index() * per_core + rng.index(per_core);
        let connections = self.connections.borrow();
        let replicas = self.replicas.borrow();
        let hosts = replicas[usize::from(partition.0)].iter();
        let open: Vec<_> =
            hosts.map(|host| &connections[*host][index]).filter(|c| c.is_open()).collect();
        (!open.is_empty()).then(|| Rc::clone(open[rng.index(open.len())]))
    }

    fn finish_call(&self, call: Call, reply: &Reply) {
        self.in_flight.update(|count| count - 1);
        let nanos = self.env.now().0 - call.sent.0;
        let mut results = self.results.borrow_mut();
        results.misses += u64::from(reply.header.status == Status::NotFound);
        match (reply.header.status, call.token) {
            (Status::Error(_), _) => results.failed += 1,
            (_, Some(_)) => results.puts.record(nanos),
            (_, None) => results.gets.record(nanos),
        }
        drop(results);
        self.refill_closed_loop();
    }
}
