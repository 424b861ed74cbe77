//! The clients of a queue, and what they know of its items.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{DeleteBody, PutBody, PutReply, Request};
use coronet_net::{Consistency, Op, Quorum, RequestHeader, Status};
use coronet_ring::{Expiry, KeyspaceId, ObjectRef};
use coronet_sim::{Rng, SimEnv};

use crate::cluster::check::HealedCluster;
use crate::cluster::clients::Directory;
use crate::cluster::history::History;
use crate::cluster::requests::{self, GetRequest, RESPONSE_TIMEOUT, connect, with_timeout};
use crate::cluster::world::{PARTITIONS, World};
use crate::{Client, NodeTransport};

const ITEMS_PER_INTERVAL: u32 = 6;
/// Large enough for the items of a run to fill several SSTables.
const VALUE_BYTES: usize = 1500;
/// Never reached in a run, but anti-entropy skips every value that has an expiry.
const DISTANT_EXPIRY: Expiry = Expiry(u64::MAX / 2);
/// Repair intervals for which a deleted item is read; longer than a collection in two regions.
const WATCHED_INTERVALS: u32 = 15;

/// The last write of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ItemState {
    Unacknowledged,
    Written { expires: bool },
    Deleted,
}

/// A cluster that must have the items.
struct Region {
    directory: Directory,
    history: Rc<RefCell<History>>,
}

impl Region {
    fn new(world: &World) -> Self {
        Region { directory: Rc::clone(&world.directory), history: Rc::clone(&world.history) }
    }

    fn list_running_nodes(&self) -> Vec<Rc<NodeTransport>> {
        self.directory.borrow().iter().flatten().cloned().collect()
    }
}

pub(in crate::cluster) struct Items {
    env: SimEnv,
    rng: RefCell<Rng>,
    regions: Vec<Region>,
    history: Rc<RefCell<History>>,
    interval: Duration,
    quorum: Quorum,
    states: RefCell<Vec<ItemState>>,
    is_stopped: Cell<bool>,
}

fn format_key(item: usize) -> String {
    format!("queue/{item:04}")
}

impl Items {
    /// Starts to add items; each has a task of its own.
    pub(in crate::cluster) fn start(
        world: &mut World,
        interval: Duration,
        needs_majority: bool,
    ) -> Rc<Self> {
        let items = Rc::new(Items {
            env: world.sim.node_env("clients"),
            rng: RefCell::new(world.rng.fork()),
            regions: world.regions().map(Region::new).collect(),
            history: Rc::clone(&world.history),
            interval,
            quorum: if needs_majority { Quorum::MAJORITY } else { Quorum(1) },
            states: RefCell::default(),
            is_stopped: Cell::new(false),
        });
        let producer = Rc::clone(&items);
        items.env.spawn(TaskClass::Foreground, async move {
            while !producer.is_stopped.get() {
                let items = Rc::clone(&producer);
                producer.env.spawn(TaskClass::Foreground, async move {
                    items.run_item().await;
                });
                producer.env.sleep(interval / ITEMS_PER_INTERVAL).await;
            }
        });
        items
    }

    pub(in crate::cluster) fn list_keys(&self) -> Vec<Vec<u8>> {
        (0..self.count()).map(|item| format_key(item).into_bytes()).collect()
    }

    pub(in crate::cluster) fn stop(&self) {
        self.is_stopped.set(true);
    }

    fn draw_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// Writes an item; deletes 5 of 6 items and writes 1 of 6 again. Ends at a failed write.
    async fn run_item(self: &Rc<Self>) -> Option<()> {
        let item = self.states.borrow().len();
        self.states.borrow_mut().push(ItemState::Unacknowledged);
        let written = ItemState::Written { expires: self.draw_below(2) == 0 };
        let writes = [1, 2, 2, 2, 2, 3][self.draw_below(6) as usize];
        let mut context = Vec::new();
        for state in [written, ItemState::Deleted, written].into_iter().take(writes) {
            context = self.write_item(item, state, &context).await?;
            self.env.sleep(self.interval / 10 * self.draw_below(35) as u32).await;
            if self.draw_below(3) == 0 {
                // Read repair moves copies, too.
                let client = self.connect_to_any_node().await?;
                let key = format_key(item);
                let read = GetRequest {
                    keyspace: KeyspaceId::DEFAULT,
                    key: key.as_bytes(),
                    r: Quorum::MAJORITY,
                    consistency: Consistency::default(),
                };
                let _ = requests::get(&self.env, &client, &read).await;
            }
        }
        Some(())
    }

    async fn connect_to_any_node(&self) -> Option<Rc<Client>> {
        let hosts: Vec<_> =
            self.regions.iter().flat_map(|region| region.directory.borrow().clone()).collect();
        let network = hosts[self.draw_below(hosts.len() as u64) as usize].clone();
        connect(&self.env, &network?).await.filter(|_| !self.is_stopped.get())
    }

    /// Returns the context of the acknowledged write.
    async fn write_item(
        self: &Rc<Self>,
        item: usize,
        state: ItemState,
        context: &[u8],
    ) -> Option<Vec<u8>> {
        let client = self.connect_to_any_node().await?;
        let key = format_key(item);
        let key = key.as_bytes();
        let (op, request) = match state {
            ItemState::Deleted => (Op::Delete, Request::Delete(DeleteBody { key, context })),
            _ => (Op::Put, Request::Put(PutBody { key, context, value: &[1; VALUE_BYTES] })),
        };
        let expiry = (state == ItemState::Written { expires: true }).then_some(DISTANT_EXPIRY);
        let header = RequestHeader { w: self.quorum, expiry, ..RequestHeader::new(op, 0) };
        self.states.borrow_mut()[item] = ItemState::Unacknowledged;
        let reply = with_timeout(&self.env, RESPONSE_TIMEOUT, client.call(&request, &header, None));
        let reply = reply.await?.filter(|reply| reply.header.status == Status::Ok)?;
        self.states.borrow_mut()[item] = state;
        self.history.borrow_mut().acknowledged += 1;
        let is_watched = self.regions.len() > 1 && item.is_multiple_of(2);
        if is_watched && state == ItemState::Deleted && !requests::is_sloppy(&reply) {
            self.env.spawn(TaskClass::Foreground, Rc::clone(self).watch_deleted_item(item, client));
        }
        Some(PutReply::decode(&reply.body).ok()?.context.to_vec())
    }

    /// Reads a deleted item once per interval: the final check would miss a value that reappears
    /// only until the other region's tombstone arrives.
    async fn watch_deleted_item(self: Rc<Self>, item: usize, client: Rc<Client>) {
        let key = format_key(item);
        let read = GetRequest::new_strict(KeyspaceId::DEFAULT, key.as_bytes(), Quorum::ALL);
        for _ in 0..WATCHED_INTERVALS {
            self.env.sleep(self.interval).await;
            let found = requests::get(&self.env, &client, &read).await;
            if self.states.borrow()[item] != ItemState::Deleted {
                return;
            }
            if found.is_ok_and(|found| !found.values.is_empty()) {
                let violation = format!("{key}: resurrected: the region that deleted it has it");
                return self.history.borrow_mut().violations.push(violation);
            }
        }
    }

    pub(super) fn count(&self) -> usize {
        self.states.borrow().len()
    }

    /// Whether some deleted item from number `first` on has left no trace on any node.
    pub(super) async fn has_collected_from(&self, first: usize) -> bool {
        for item in first..self.count() {
            let is_deleted = self.states.borrow()[item] == ItemState::Deleted;
            if is_deleted
                && self.count_copies(&self.regions[0], &format_key(item)).await == Some((0, 0))
            {
                return true;
            }
        }
        false
    }

    /// Returns the violations that the copies on all nodes show.
    pub(super) async fn check_copies(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for region in &self.regions {
            violations.extend(self.check_region(region).await);
        }
        violations
    }

    async fn check_region(&self, region: &Region) -> Vec<String> {
        let replicas = usize::from(region.history.borrow().replicas);
        let states = self.states.borrow().clone();
        let mut violations = Vec::new();
        for (item, state) in states.into_iter().enumerate() {
            let key = format_key(item);
            let violation = match (state, self.count_copies(region, &key).await) {
                (_, None) => "liveness: a node cannot read it",
                (ItemState::Deleted, Some((1.., _))) => "resurrected: it was deleted",
                (ItemState::Written { .. }, Some((0, _))) => "lost: no node has its value",
                (ItemState::Written { expires: false }, Some((values, _))) if values < replicas => {
                    "copies: a replica lacks its value"
                }
                (_, Some((_, 1..))) => "garbage: its tombstone is not collected",
                (_, Some((values, _))) if values > replicas => "garbage: a fallback has a copy",
                _ => continue,
            };
            violations.push(format!("{key}: {violation}"));
        }
        violations
    }

    /// Returns the violations that the sums of the replicas and further rounds of repair show.
    pub(super) async fn check_sums(&self) -> Vec<String> {
        let networks = self.regions[0].list_running_nodes();
        let mut violations = Vec::new();
        let cluster = HealedCluster::connect(&self.env, &networks, &self.history, &mut violations);
        if let Some(mut cluster) = cluster.await {
            cluster.keys = self.list_keys();
            violations.extend(cluster.check_anti_entropy().await);
        }
        violations
    }

    /// The numbers of nodes with a value and with a tombstone; `None` if a node does not respond.
    async fn count_copies(&self, region: &Region, key: &str) -> Option<(usize, usize)> {
        let mut values = 0;
        let mut tombstones = 0;
        for network in region.list_running_nodes() {
            let probe = network.fetch_copy(PARTITIONS, KeyspaceId::DEFAULT, key.as_bytes());
            let Some(copy) = with_timeout(&self.env, RESPONSE_TIMEOUT, probe).await?? else {
                continue;
            };
            match ObjectRef::decode(&copy).ok()?.is_deleted() {
                true => tombstones += 1,
                false => values += 1,
            }
        }
        Some((values, tombstones))
    }
}
