//! The machines of a run, and what an operator can do with them.

use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{ClusterRequest, Request, StatsReply};
use coronet_net::report::ReportKind;
use coronet_net::{RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::gossip::snapshot;
use coronet_ring::topology::Command;
use coronet_ring::{NodeId, Topology};
use coronet_server::data_dir::DataDir;
use coronet_sim::DiskImage;

use super::Outcome;
use super::ledger::Ledger;
use crate::cluster::Options;
use crate::cluster::hosts::DATA_DIR;
use crate::cluster::requests::{RESPONSE_TIMEOUT, connect, with_timeout};
use crate::cluster::world::World;

pub(super) const RACKS: usize = 3;
const STEP_MILLIS: u64 = 50;
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Site {
    pub world: World,
    pub ledger: Rc<Ledger>,
    pub initial_nodes: usize,
    empty_disk: DiskImage,
}

impl Site {
    /// Starts the initial nodes. Host `n` is in rack `n % 3`; the last one is spare.
    pub fn new(seed: u64, bug: Option<Bug>) -> Site {
        let nodes = [3, 6, 3, 9, 3, 6, 3][seed as usize % 7];
        let options = Options { bug, ..Options::new(nodes + 1, &[]) };
        let mut world = World::new(seed, &options);
        let initial_nodes = [1, RACKS, nodes][world.rng.index(3)];
        for (at, host) in world.hosts.iter_mut().enumerate() {
            let settings = &mut host.membership.settings;
            settings.initial_nodes.truncate(initial_nodes);
            settings.replicas = 3;
            settings.rack = format!("rack-{}", at % RACKS);
            let created = world.sim.block_on(host.env.create_dir_all(Path::new("/var")));
            assert!(created.and(world.sim.block_on(host.env.sync_dir(Path::new("/")))).is_ok());
        }
        let empty_disk = world.hosts[0].env.disk().image();
        (0..initial_nodes).for_each(|at| world.start_process(at));
        Site { ledger: Ledger::new(&world), world, initial_nodes, empty_disk }
    }

    /// Without the spare one, which is the end of the range.
    pub fn hosts(&self) -> Range<usize> {
        0..self.world.hosts.len() - 1
    }

    pub fn pick_host(&mut self) -> usize {
        let count = self.hosts().len();
        self.world.rng.index(count)
    }

    pub fn toss_coin(&mut self) -> bool {
        self.world.rng.below(2) == 0
    }

    pub fn list_rack_of(&self, host: usize) -> Vec<usize> {
        self.hosts().filter(|at| at % RACKS == host % RACKS).collect()
    }

    pub fn list_other_racks(&self, host: usize) -> Vec<usize> {
        self.hosts().filter(|at| at % RACKS != host % RACKS).collect()
    }

    /// The node that has last run on a host.
    pub fn find_node(&self, host: usize) -> Outcome<NodeId> {
        self.world.hosts[host].node.ok_or_else(|| format!("node {host} does not start"))
    }

    /// Lets time pass. A process may refuse to start; clients find the others.
    pub fn pause(&mut self, millis: Range<u64>) {
        for _ in 0..self.world.rng.range(millis.start, millis.end).div_ceil(STEP_MILLIS) {
            self.world.sim.run_for(Duration::from_millis(STEP_MILLIS));
            for (at, host) in self.world.hosts.iter_mut().enumerate() {
                if let Some(Ok(node)) = &*host.start_result.borrow() {
                    host.node = node.network().node_id();
                    self.world.directory.borrow_mut()[at] = Some(Rc::clone(node.network()));
                }
            }
        }
    }

    pub fn wait_until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Site) -> bool,
    ) -> Outcome {
        let end = self.world.sim.elapsed() + WAIT_TIMEOUT;
        while !is_done(self) {
            if self.world.sim.elapsed() > end {
                let states: Vec<_> = self.hosts().map(|at| self.describe_host(at)).collect();
                return Err(format!("no way out: waiting until {what}: {states:#?}"));
            }
            self.pause(400..600);
        }
        Ok(())
    }

    fn describe_host(&self, at: usize) -> String {
        if let Some(Err(error)) = &*self.world.hosts[at].start_result.borrow() {
            return error.clone();
        }
        let stage = self
            .fetch_topology(at)
            .map(|it| (it.version(), it.target().is_some(), it.is_settling()));
        let names = [
            "cluster.voters",
            "cluster.voters_up",
            "cluster.can_change",
            "node.incomplete_partitions",
        ];
        format!(
            "version, filling, settling {stage:?}; {:?}",
            names.map(|name| (name, self.read_counter(at, name)))
        )
    }

    pub fn stop(&mut self, hosts: &[usize]) {
        let is_power_failure = self.toss_coin();
        hosts.iter().for_each(|at| self.world.stop_process(*at, is_power_failure));
    }

    pub fn start(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|at| self.world.start_process(*at));
    }

    /// Stops a host and gives it a copy of `disk`, or an empty one. Returns the disk that it had.
    pub fn swap_disk(&mut self, at: usize, disk: Option<&DiskImage>) -> DiskImage {
        self.world.stop_process(at, true);
        self.pause(1_000..2_000);
        let device = self.world.hosts[at].env.disk();
        let old = device.image();
        device.restore(disk.unwrap_or(&self.empty_disk));
        old
    }

    /// `coronetd --join CONTACT` on an empty disk, with `--replace` if there is an id.
    pub fn join(&mut self, at: usize, contact: usize, id: Option<NodeId>) -> Outcome {
        self.swap_disk(at, None);
        self.wait_until("a member can be joined", |site| site.fetch_topology(contact).is_some())?;
        let view = self.fetch_view(contact);
        let host = &mut self.world.hosts[at];
        host.membership.joined_view = view;
        if let Some(id) = id {
            let adopted =
                DataDir::adopt_node_id(&host.env, Path::new(DATA_DIR), &host.data_dir_options, id);
            self.world.sim.block_on(adopted).map_err(|error| error.to_string())?;
        }
        self.world.start_process(at);
        self.wait_until("a node joins", |site| site.fetch_topology(at).is_some())
    }

    /// `None` if the operator's patience ends first.
    fn call(
        &self,
        at: usize,
        request: &Request<'_>,
        patience: Duration,
    ) -> Option<(Status, Vec<u8>)> {
        let env = &self.world.sim.node_env("operator");
        let node = self.world.directory.borrow()[at].clone()?;
        self.world.sim.block_on(async {
            let client = connect(env, &node).await?;
            let header = RequestHeader::new(request.op(), 0);
            let reply = with_timeout(env, patience, client.call(request, &header, None)).await;
            client.disconnect();
            reply?.map(|reply| (reply.header.status, reply.body.clone()))
        })
    }

    pub fn send_change(&self, at: usize, change: &[u8], patience: Duration) -> Option<Status> {
        Some(self.call(at, &Request::Cluster(ClusterRequest::Change(change)), patience)?.0)
    }

    pub fn send_command(&self, at: usize, command: &Command) -> Option<Status> {
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        self.send_change(at, &encoded, RESPONSE_TIMEOUT)
    }

    pub fn fetch_view(&self, at: usize) -> Option<Vec<u8>> {
        Some(self.call(at, &Request::Cluster(ClusterRequest::View), RESPONSE_TIMEOUT)?.1)
    }

    pub fn fetch_topology(&self, at: usize) -> Option<Topology> {
        Topology::decode(&snapshot::decode(&self.fetch_view(at)?).ok()?.delta.topology?).ok()
    }

    pub fn fetch_readiness(&self, at: usize) -> Option<String> {
        let request = Request::Report(ReportKind::Readiness);
        String::from_utf8(self.call(at, &request, RESPONSE_TIMEOUT)?.1).ok()
    }

    pub fn read_counter(&self, at: usize, name: &str) -> Option<u64> {
        StatsReply::decode(&self.call(at, &Request::Stats, RESPONSE_TIMEOUT)?.1).ok()?.get(name)
    }
}
