//! The relays of two simulated regions, and the network between the regions.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{ClusterRequest, KeyspaceRequest, Request};
use coronet_net::{RequestHeader, Status};
use coronet_ring::topology::Command;
use coronet_sim::SimEnv;

use super::clients::Directory;
use super::rebalance::{send_command, send_request};
use super::requests::{RESPONSE_TIMEOUT, connect, with_timeout};
use super::world::World;
use crate::Client;
use crate::record::{EventKind, Lane, Recorder};
use coronet_relay::{RegionView, Relay, RelayEnv, RelayError};

/// An active relay and a standby for each of the two regions.
const RELAYS: usize = 4;
const ONE_WAY_DELAY: Duration = Duration::from_millis(30);
/// Time until a request fails while the regions are cut apart.
const CUT_TIMEOUT: Duration = Duration::from_secs(2);

/// An address is the number of a region, a colon and the number of a host.
struct WideAreaNetwork {
    regions: [Directory; 2],
    is_cut: Cell<bool>,
    recorder: Rc<Recorder>,
}

impl WideAreaNetwork {
    fn format_addresses(&self, region: usize) -> String {
        let hosts = 0..self.regions[region].borrow().len();
        hosts.map(|host| format!("{region}:{host}")).collect::<Vec<_>>().join(",")
    }

    async fn connect_host(&self, env: &SimEnv, region: usize, host: usize) -> Option<Rc<Client>> {
        let network = self.regions[region].borrow()[host].clone();
        connect(env, &network?).await
    }

    async fn add_partner(&self, env: &SimEnv, home: usize) -> Option<()> {
        let partner = self.connect_host(env, 1 - home, 0).await?;
        let request = ClusterRequest::RegionState { known_version: 0 };
        let view = RegionView::decode(&send_request(env, &partner, request).await?, None).ok()?;
        let command = view.build_addition("other", &self.format_addresses(1 - home));
        send_command(env, &*self.connect_host(env, home, 0).await?, &Command::Region(command)).await
    }
}

pub struct Relays {
    network: Rc<WideAreaNetwork>,
    /// Relays with an even index belong to the first region.
    processes: [SimEnv; RELAYS],
}

impl Relays {
    /// Adds the regions to each other and starts their relays.
    pub fn pair_regions(world: &World) -> Option<Relays> {
        let network = Rc::new(WideAreaNetwork {
            regions: [&world.directory, &world.partner.as_ref()?.directory].map(Rc::clone),
            is_cut: Cell::new(false),
            recorder: Rc::clone(&world.recorder),
        });
        let operator = world.sim.node_env("operator");
        (0..2).try_for_each(|home| world.sim.block_on(network.add_partner(&operator, home)))?;
        let processes = std::array::from_fn(|index| world.sim.node_env(&format!("relay-{index}")));
        let relays = Relays { network, processes };
        (0..RELAYS).for_each(|index| relays.start_relay(index));
        Some(relays)
    }

    fn start_relay(&self, index: usize) {
        let process = &self.processes[index];
        let network = Rc::clone(&self.network);
        let env = SimRelayEnv { process: process.clone(), network, home: index % 2 };
        process.spawn(TaskClass::Foreground, async move {
            let addresses = env.network.format_addresses(env.home);
            Relay::new(&env, &addresses, env.process.random()).run().await;
        });
    }

    pub fn cut_regions_apart(&self, world: &mut World, meanwhile: impl FnOnce(&mut World)) {
        self.network.is_cut.set(true);
        meanwhile(world);
        self.network.is_cut.set(false);
    }

    /// Pauses a random relay, which afterwards imports objects that it read before the pause.
    pub(super) fn pause_one_relay(&self, world: &mut World, meanwhile: impl FnOnce(&mut World)) {
        let process = &self.processes[world.rng.index(RELAYS)];
        world.sim.pause(process);
        meanwhile(world);
        world.sim.resume(process);
    }

    /// Stops each relay with a chance of 2 in 3.
    pub(super) fn stop_relays(&mut self, world: &mut World, meanwhile: impl FnOnce(&mut World)) {
        let stopped: Vec<_> = (0..RELAYS).filter(|_| world.rng.below(3) > 0).collect();
        for &index in &stopped {
            self.processes[index] = world.sim.kill(&self.processes[index]);
        }
        meanwhile(world);
        stopped.into_iter().for_each(|index| self.start_relay(index));
    }
}

struct SimRelayEnv {
    process: SimEnv,
    network: Rc<WideAreaNetwork>,
    home: usize,
}

struct SimConnection {
    client: Rc<Client>,
    region: usize,
}

impl SimRelayEnv {
    /// Delays a request to a region, or its reply.
    async fn cross_network(&self, region: usize) -> Result<(), RelayError> {
        if region == self.home {
            return Ok(());
        }
        if self.network.is_cut.get() {
            self.sleep(CUT_TIMEOUT).await;
            return Err(RelayError::Call("the regions are cut apart".to_owned()));
        }
        self.sleep(ONE_WAY_DELAY).await;
        Ok(())
    }
}

impl RelayEnv for SimRelayEnv {
    type Connection = SimConnection;

    async fn connect(&self, address: &str) -> Result<SimConnection, RelayError> {
        let numbers: Vec<usize> = address.split(':').flat_map(str::parse).collect();
        let [region, host] = numbers[..] else { return Err(RelayError::Malformed) };
        self.cross_network(region).await?;
        let client = self.network.connect_host(&self.process, region, host).await;
        Ok(SimConnection { client: client.ok_or(RelayError::Disconnected)?, region })
    }

    async fn call(
        &self,
        connection: &SimConnection,
        request: ClusterRequest<'_>,
    ) -> Result<Vec<u8>, RelayError> {
        self.cross_network(connection.region).await?;
        let reply = send_request(&self.process, &connection.client, request).await;
        self.cross_network(connection.region).await?;
        reply.ok_or_else(|| RelayError::Call("the gateway has failed the request".to_owned()))
    }

    async fn call_keyspaces(
        &self,
        connection: &SimConnection,
        request: KeyspaceRequest<'_>,
    ) -> Result<Vec<u8>, RelayError> {
        self.cross_network(connection.region).await?;
        let request = Request::Keyspace(request);
        let header = RequestHeader::new(request.op(), 0);
        let call = connection.client.call(&request, &header, None);
        let reply = with_timeout(&self.process, RESPONSE_TIMEOUT, call).await.flatten();
        self.cross_network(connection.region).await?;
        let reply = reply.ok_or(RelayError::Disconnected)?;
        match reply.header.status {
            Status::Ok => Ok(reply.body),
            _ => Err(RelayError::Call(String::from_utf8_lossy(&reply.body).into_owned())),
        }
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.process.now().0)
    }

    async fn sleep(&self, time: Duration) {
        self.process.sleep(time).await;
    }

    fn log(&self, line: &str) {
        let describe = || format!("relay of region {}: {line}", self.home);
        self.network.recorder.record_instant(EventKind::Log, Lane::Host(0), describe);
    }
}
