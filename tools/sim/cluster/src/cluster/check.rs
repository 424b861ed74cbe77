//! Checks of the healed cluster: all nodes serve and agree on the placement, and the replicas of
//! each key are equal and hold every acknowledged write that no later write covers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::Quorum;
use coronet_ring::{Conflicts, KeyspaceId, NodeId, ObjectRef, PlacementTable, select_visible};
use coronet_sim::SimEnv;

use super::clients::KEY_PREFIX;
use super::history::{History, KeyStyle};
use super::hosts::HostRole;
use super::requests::{self, GetRequest, RESPONSE_TIMEOUT, connect, with_timeout};
use super::world::{PARTITIONS, World};
use super::{copy_count, rebalance, reply_checks};
use crate::{Client, NodeTransport};

/// Virtual time within which the healed cluster must serve each request.
pub(super) const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Member {
    pub id: NodeId,
    pub network: Rc<NodeTransport>,
    pub client: Rc<Client>,
    placement_table: Vec<u8>,
}

/// Adds each violation to the world's history.
pub fn check_cluster(world: &mut World) {
    let env = world.sim.node_env("clients");
    let mut failed = Vec::new();
    let history = Rc::clone(&world.history);
    let delays = world.peer_network.delays();
    let is_anti_entropy_off = world.hosts[0].is_anti_entropy_off();
    world.sim.block_on(async {
        let Some(mut cluster) = HealedCluster::connect_world(&env, world, &mut failed).await else {
            return;
        };
        cluster
            .other_keys
            .extend(world.typed_clients.iter().flat_map(|clients| clients.list_keys()));
        cluster.evaluate_staleness(&delays);
        cluster.wait_for_expiry().await;
        // Copies are counted before the first read, because reads repair replicas.
        cluster.check_copies().await;
        if !is_anti_entropy_off {
            failed.extend(cluster.check_anti_entropy().await);
            failed.extend(cluster.check_corrections().await);
        }
        failed.extend(cluster.read_all_keys().await);
        let live = cluster.check_replicas().await;
        failed.extend(cluster.check_context_binding().await);
        failed.extend(cluster.check_listings(&live).await);
        if let Some(clients) = &world.typed_clients {
            failed.extend(clients.check_replicas(&cluster).await);
        }
    });
    history.borrow_mut().violations.extend(failed);
}

/// Keys with a value, by keyspace.
type LiveKeys = BTreeMap<KeyspaceId, BTreeSet<Vec<u8>>>;

pub(super) struct HealedCluster<'a> {
    pub env: &'a SimEnv,
    pub members: Vec<Member>,
    pub placement_table: PlacementTable,
    pub history: &'a RefCell<History>,
    pub keys: Vec<Vec<u8>>,
    /// Keys of other workloads: absent from the history, but part of the sums.
    pub other_keys: Vec<Vec<u8>>,
}

impl<'a> HealedCluster<'a> {
    /// Connects to all running nodes of `world`; adds a violation to `failed` if a member is down.
    pub(super) async fn connect_world(
        env: &'a SimEnv,
        world: &'a World,
        failed: &mut Vec<String>,
    ) -> Option<Self> {
        let networks: Vec<_> = world.directory.borrow().iter().flatten().map(Rc::clone).collect();
        if networks.len() < world.hosts.iter().filter(|host| host.role == HostRole::Member).count()
        {
            failed.push(format!("liveness: only {} nodes serve", networks.len()));
        }
        HealedCluster::connect(env, &networks, &world.history, failed).await
    }

    /// Connects to the nodes; adds violations to `failed` unless all serve the same placement.
    pub(super) async fn connect(
        env: &'a SimEnv,
        networks: &[Rc<NodeTransport>],
        history: &'a RefCell<History>,
        failed: &mut Vec<String>,
    ) -> Option<Self> {
        let mut members: Vec<Member> = Vec::new();
        if !wait_for_topology_changes(env, networks).await {
            failed.push(format!("liveness: a change of the topology exceeds {SERVE_TIMEOUT:?}"));
        }
        for (at, network) in networks.iter().enumerate() {
            match connect_member(env, network).await {
                Some(member) => members.push(member),
                None => failed.push(format!("liveness: node {} does not know the cluster", at + 1)),
            }
        }
        let placement_table = find_agreed_placement(&members, failed)?;
        history.borrow_mut().activity.topology_changes = placement_table.epoch().0 - 1;
        Some(HealedCluster {
            env,
            members,
            placement_table,
            history,
            keys: history.borrow().keys(),
            other_keys: Vec::new(),
        })
    }

    fn preference_list(&self, key: &[u8]) -> Vec<NodeId> {
        let replicas = self.history.borrow().replicas;
        self.placement_table.preference_list(self.placement_table.locate_key(key), replicas)
    }

    fn evaluate_staleness(&self, delays: &[u64]) {
        let lists: BTreeMap<_, _> =
            self.keys.iter().map(|key| (key.clone(), self.preference_list(key))).collect();
        let preference_list = |key: &[u8]| lists.get(key).cloned().unwrap_or_default();
        self.history.borrow_mut().evaluate_staleness(preference_list, delays);
    }

    /// Waits until all values with a time to live have expired.
    async fn wait_for_expiry(&self) {
        let rules = self.keys.iter().map(|key| self.history.borrow().rules(key));
        let longest = rules.filter_map(|rules| rules.time_to_live).max();
        self.env.sleep(longest.unwrap_or_default()).await;
    }

    async fn check_copies(&self) {
        let end = self.env.now().after(SERVE_TIMEOUT);
        for key in &self.keys {
            let missing = loop {
                let copies = self.read_copies(key).await;
                let copies: Vec<_> = copies
                    .iter()
                    .map(|copy| decode_visible_values(copy.as_deref(), Conflicts::Siblings))
                    .collect();
                let missing =
                    copy_count::find_missing_copies(&mut self.history.borrow_mut(), key, &copies);
                if missing.is_empty() || self.env.now() >= end {
                    break missing;
                }
                self.env.sleep(Duration::from_secs(1)).await;
            };
            missing.iter().for_each(|what| self.history.borrow_mut().report_violation(key, what));
        }
    }

    /// Reads each key in two rounds: the first read repairs replicas in the background.
    async fn read_all_keys(&self) -> Vec<String> {
        let mut failed = Vec::new();
        for round in 0..2 {
            for (at, key) in self.keys.iter().enumerate() {
                let member = &self.members[(at + round) % self.members.len()];
                let keyspace = self.history.borrow().rules(key).keyspace;
                if read_from_all_replicas(self.env, &member.client, keyspace, key).await.is_none() {
                    let name = String::from_utf8_lossy(key).into_owned();
                    failed.push(format!("liveness: {name} cannot be read from all replicas"));
                }
            }
            self.env.sleep(Duration::from_secs(2)).await;
        }
        failed
    }

    /// Checks the copies of each key. Returns the keys that a listing must return; leaves out
    /// keyspaces that may drop values at any time.
    async fn check_replicas(&self) -> LiveKeys {
        let mut live = LiveKeys::new();
        for key in &self.keys {
            let copies = self.read_copies(key).await;
            let mut history = self.history.borrow_mut();
            let rules = history.rules(key);
            for copy in copies.iter().flatten() {
                history.check_dots(key, copy);
            }
            // Each replica drops old values on its own.
            if !rules.can_lose_values() && copies.windows(2).any(|pair| pair[0] != pair[1]) {
                let lens: Vec<_> = copies.iter().map(|c| c.as_ref().map(Vec::len)).collect();
                history.report_violation(
                    key,
                    &format!("replicas differ after repair: {lens:?} bytes"),
                );
            }
            let first = copies.first().and_then(Option::as_deref);
            let conflicts = match rules.style {
                KeyStyle::LastWriteWins => Conflicts::LastWriteWins,
                KeyStyle::Siblings | KeyStyle::Cart | KeyStyle::Register => Conflicts::Siblings,
            };
            // Pinned tokens keep an object beyond the expiry of its values.
            let now = self.env.wall_micros() / 1000;
            let values = decode_values_at(first, conflicts, now);
            let ids = history.identify_writes(key, &values);
            history.check_final(key, &ids);
            match rules.style {
                KeyStyle::Cart => history.check_cart(key, &values),
                KeyStyle::Register => history.check_register(key),
                KeyStyle::Siblings | KeyStyle::LastWriteWins => {}
            }
            if rules.can_lose_values() && (rules.is_fifo || !history.has_exact_time()) {
                continue;
            }
            let in_keyspace = live.entry(rules.keyspace).or_default();
            // Listings follow the keyspace, not the requests of a key.
            let is_listed = match history.is_last_write_requested(key) {
                true => !decode_values_at(first, Conflicts::Siblings, now).is_empty(),
                false => !ids.is_empty(),
            };
            if is_listed {
                in_keyspace.insert(key.clone());
            }
        }
        live
    }

    fn is_in_default_keyspace(&self, key: &[u8]) -> bool {
        self.history.borrow().rules(key).keyspace == KeyspaceId::DEFAULT
    }

    async fn check_context_binding(&self) -> Option<String> {
        // The foreign value would be a key that clients never wrote in another keyspace.
        let mut keys = self.keys.iter().filter(|key| self.is_in_default_keyspace(key));
        let from = keys.next()?;
        let to = keys.next_back()?;
        reply_checks::check_context_binding(self.env, &self.members[0].client, from, to).await
    }

    async fn check_listings(&self, live: &LiveKeys) -> Vec<String> {
        let mut failed = Vec::new();
        for member in &self.members {
            for (keyspace, live) in live {
                let listed = list_all_keys(self.env, &member.client, *keyspace).await;
                let listed: Option<BTreeSet<_>> = listed.map(|keys| keys.into_iter().collect());
                if listed.as_ref() != Some(live) {
                    let id = member.id;
                    let count = live.len();
                    failed.push(format!(
                        "listing: node {id} returns {listed:?}, but {count} keys have a value"
                    ));
                }
            }
        }
        failed
    }

    /// Each replica's copy of a key.
    pub(super) async fn read_copies(&self, key: &[u8]) -> Vec<Option<Vec<u8>>> {
        let keyspace = self.history.borrow().rules(key).keyspace;
        self.read_copies_in(keyspace, key).await
    }

    pub(super) async fn read_copies_in(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Vec<Option<Vec<u8>>> {
        let mut copies = Vec::new();
        for replica in self.preference_list(key) {
            if let Some(member) = self.members.iter().find(|member| member.id == replica) {
                let probe = member.network.fetch_copy(PARTITIONS, keyspace, key);
                let copy = with_timeout(self.env, RESPONSE_TIMEOUT, probe).await;
                copies.push(copy.flatten().flatten());
            }
        }
        copies
    }
}

/// Returns whether all topology changes ended within [`SERVE_TIMEOUT`].
async fn wait_for_topology_changes(env: &SimEnv, networks: &[Rc<NodeTransport>]) -> bool {
    let mut clients = Vec::new();
    for network in networks {
        clients.extend(connect(env, network).await);
    }
    rebalance::wait_for_end(env, &clients, SERVE_TIMEOUT).await
}

async fn connect_member(env: &SimEnv, network: &Rc<NodeTransport>) -> Option<Member> {
    let end = env.now().after(SERVE_TIMEOUT);
    while env.now() < end {
        if let Some(client) = connect(env, network).await
            && let Some(topology) = requests::fetch_topology(env, &client).await
            && !topology.table.is_empty()
        {
            let id = network.node_id()?;
            return Some(Member {
                id,
                network: Rc::clone(network),
                client,
                placement_table: topology.table,
            });
        }
        env.sleep(Duration::from_millis(200)).await;
    }
    None
}

fn find_agreed_placement(members: &[Member], failed: &mut Vec<String>) -> Option<PlacementTable> {
    let first = members.first()?;
    if members.iter().any(|member| member.placement_table != first.placement_table) {
        failed.push("nodes disagree about the placement".to_owned());
    }
    PlacementTable::decode(&first.placement_table).ok()
}

/// Reads a key from all replicas; retries until [`SERVE_TIMEOUT`].
async fn read_from_all_replicas(
    env: &SimEnv,
    client: &Client,
    keyspace: KeyspaceId,
    key: &[u8],
) -> Option<()> {
    let read = GetRequest::new_strict(keyspace, key, Quorum::ALL);
    let end = env.now().after(SERVE_TIMEOUT);
    while env.now() < end {
        if requests::get(env, client, &read).await.is_ok() {
            return Some(());
        }
        env.sleep(Duration::from_millis(100)).await;
    }
    None
}

/// Lists all keys of a keyspace; retries until [`SERVE_TIMEOUT`], because a live node may be
/// suspected for a moment.
async fn list_all_keys(
    env: &SimEnv,
    client: &Client,
    keyspace: KeyspaceId,
) -> Option<Vec<Vec<u8>>> {
    let end = env.now().after(SERVE_TIMEOUT);
    loop {
        let listed = requests::list_keys(env, client, keyspace, KEY_PREFIX).await;
        if listed.is_some() || env.now() >= end {
            return listed;
        }
        env.sleep(Duration::from_millis(100)).await;
    }
}

pub(super) fn decode_visible_values(copy: Option<&[u8]>, conflicts: Conflicts) -> Vec<Vec<u8>> {
    decode_values_at(copy, conflicts, 0)
}

/// `now`: milliseconds since the Unix epoch.
fn decode_values_at(copy: Option<&[u8]>, conflicts: Conflicts, now: u64) -> Vec<Vec<u8>> {
    let Some(Ok(object)) = copy.map(ObjectRef::decode) else { return Vec::new() };
    select_visible(&object, conflicts, now).map(|sibling| sibling.value.to_vec()).collect()
}
