//! A simulated cluster: replicas in memory, and a network that loses, duplicates and reorders
//! messages by the test's seed.

mod node;

pub use node::Node;

use std::collections::BTreeMap;

use coronet_ring::causality::resolve::summarize;
use coronet_ring::causality::update::{Change, apply};
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::budget::{Budget, Budgets};
use coronet_ring::coordinate::get::{GetCoordinator, GetRequest};
use coronet_ring::coordinate::list::{ChunkResponse, ListCoordinator, ListRequest, ReplicaLookup};
use coronet_ring::coordinate::outcome::{ListPosition, Page, RequestOutcome};
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::{Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::listing::{KeySummary, hash_object};
use coronet_ring::rpc::{
    Call, ClientWrite, Durability, PutOptions, PutRequest, ReplicaError, Reply,
};
use coronet_ring::{
    Actor, CausalContext, Conflicts, Dot, Hlc, MergeOutcome, NodeId, ObjectRef, PartitionId,
    Subpartition, merge,
};

use crate::rng::Rng;

/// Deadline of every request, in microseconds; requests start at 0.
pub const DEADLINE: u64 = 1_000_000;
const SECRET: u64 = 7;

#[derive(Debug, Clone, Copy, Default)]
pub struct NetworkConditions {
    pub drop_percent: u64,
    pub duplicate_percent: u64,
    pub reorder: bool,
}

#[allow(clippy::large_enum_variant)] // a test has few
enum Coordinator {
    Put(PutCoordinator),
    Get(GetCoordinator),
    List(ListCoordinator),
}

#[derive(Clone)]
enum Message {
    Request(NodeId, Call),
    Response(NodeId, Reply),
    /// The coordinator learns that the node is down.
    Failure(NodeId),
    Repair(NodeId, Vec<u8>),
}

pub struct World {
    pub nodes: BTreeMap<NodeId, Node>,
    /// Nodes 1 to this number are the replicas, the others are fallbacks.
    pub replica_count: usize,
    pub rng: Rng,
    pub network: NetworkConditions,
    pub budgets: Budgets,
    /// The coordinator's node, which stores its hints.
    pub me: NodeId,
}

impl World {
    pub fn new(replica_count: usize, fallbacks: usize, seed: u64) -> World {
        let node = |n| (NodeId(n as u128), Node::default());
        let budget = Budget::new(1_000_000, 1_000_000);
        World {
            nodes: (1..=replica_count + fallbacks).map(node).collect(),
            replica_count,
            rng: Rng(seed),
            network: NetworkConditions::default(),
            budgets: Budgets { repair: budget, hedge: budget },
            me: NodeId((replica_count + fallbacks) as u128),
        }
    }

    pub fn node(&mut self, n: usize) -> &mut Node {
        self.nodes.get_mut(&NodeId(n as u128)).unwrap()
    }

    pub fn set_down(&mut self, n: usize, is_down: bool, is_known: bool) {
        let node = self.node(n);
        node.is_down = is_down;
        node.is_down_known = is_known;
    }

    fn list_peers(&self) -> Vec<Peer> {
        let peer = |(id, node): (&NodeId, &Node)| Peer {
            node: *id,
            rack: (id.0 % 3) as u16,
            alive: !(node.is_down && node.is_down_known),
        };
        self.nodes.iter().map(peer).collect()
    }

    pub fn put(&mut self, key: &[u8], request: PutRequest) -> RequestOutcome {
        let replicas = self.replicas(Subpartition::default());
        let mut effects = Vec::new();
        let put = PutCoordinator::start(request, &replicas, 0, &mut effects);
        self.run_coordinator(key, Coordinator::Put(put), effects)
    }

    pub fn get(&mut self, key: &[u8], request: GetRequest) -> RequestOutcome {
        let replicas = self.replicas(Subpartition::default());
        let mut effects = Vec::new();
        let get = GetCoordinator::start(request, &replicas, &[], &mut effects);
        self.run_coordinator(key, Coordinator::Get(get), effects)
    }

    pub fn list_page(
        &mut self,
        from: ListPosition,
        limit: u32,
        quorum: QuorumSize,
    ) -> RequestOutcome {
        let request = build_list_request(b"k", from, limit, quorum);
        let mut effects = Vec::new();
        let list = ListCoordinator::start(request, &*self, 0, &mut effects);
        self.run_coordinator(b"", Coordinator::List(list), effects)
    }

    /// Runs a coordinator until it is done.
    fn run_coordinator(
        &mut self,
        key: &[u8],
        mut coordinator: Coordinator,
        mut effects: Vec<Effect>,
    ) -> RequestOutcome {
        let mut queue = Vec::new();
        let mut outcome = None;
        let mut is_done = false;
        loop {
            for effect in std::mem::take(&mut effects) {
                match effect {
                    Effect::Send { to, request } => {
                        self.send_message(Message::Request(to, request), &mut queue)
                    }
                    Effect::Repair { to, object } => queue.push(Message::Repair(to, object)),
                    Effect::Reply(reply) => {
                        assert!(outcome.replace(reply).is_none(), "the coordinator replied twice");
                    }
                    Effect::Hint { target, object } => {
                        let me = self.me;
                        let hints = &mut self.nodes.get_mut(&me).unwrap().hints;
                        hints.entry(target).or_default().push((key.to_vec(), object));
                    }
                    Effect::Done => {
                        assert!(!is_done, "the coordinator finished twice");
                        is_done = true;
                    }
                }
            }
            if queue.is_empty() && is_done {
                return outcome.expect("the coordinator finished without a reply");
            }
            if queue.is_empty() {
                // All messages were delivered or lost, so time advances.
                let now = match &coordinator {
                    Coordinator::Put(put) => put.next_tick(),
                    Coordinator::Get(get) => get.next_tick(),
                    Coordinator::List(list) => list.next_tick(),
                };
                let now = now.expect("an unfinished coordinator has a next tick");
                match &mut coordinator {
                    Coordinator::Put(put) => put.tick(now, &mut effects),
                    Coordinator::Get(get) => get.tick(now, &mut self.budgets, &mut effects),
                    Coordinator::List(list) => list.tick(now, &mut effects),
                }
                continue;
            }
            let at = if self.network.reorder { self.rng.draw_below(queue.len()) } else { 0 };
            match queue.remove(at) {
                Message::Request(to, request) => {
                    let node = self.nodes.get_mut(&to).unwrap();
                    if node.is_down {
                        queue.push(Message::Failure(to));
                        continue;
                    }
                    for response in node.handle_request(to, key, request) {
                        self.send_message(Message::Response(to, response), &mut queue);
                    }
                }
                Message::Repair(to, object) => {
                    let node = self.nodes.get_mut(&to).unwrap();
                    if !node.is_down {
                        node.merge_object(key, &object);
                    }
                }
                Message::Response(from, response) => match &mut coordinator {
                    Coordinator::Put(put) => put.on_response(from, response, 1, &mut effects),
                    Coordinator::Get(get) => {
                        get.on_response(from, response, 1, &mut self.budgets, &mut effects);
                    }
                    Coordinator::List(list) => {
                        let chunk =
                            ChunkResponse { from, partition: PartitionId(0), body: response };
                        list.on_response(chunk, 1, &*self, &mut effects);
                    }
                },
                Message::Failure(node) => match &mut coordinator {
                    Coordinator::Put(put) => put.on_failed(node, 1, &mut effects),
                    Coordinator::Get(get) => {
                        get.on_failed(node, 1, &mut self.budgets, &mut effects)
                    }
                    Coordinator::List(list) => list.on_failed(node, &mut effects),
                },
            }
        }
    }

    fn send_message(&mut self, message: Message, queue: &mut Vec<Message>) {
        if self.rng.is_hit(self.network.drop_percent) {
            return;
        }
        if self.rng.is_hit(self.network.duplicate_percent) {
            queue.push(message.clone());
        }
        queue.push(message);
    }

    /// Starts all nodes, ends network faults and delivers all hints.
    pub fn heal_cluster(&mut self) {
        self.network = NetworkConditions::default();
        let mut hints = Vec::new();
        for node in self.nodes.values_mut() {
            node.is_down = false;
            node.is_down_known = false;
            hints.extend(std::mem::take(&mut node.hints));
        }
        for (target, hints) in hints {
            let node = self.nodes.get_mut(&target).unwrap();
            hints.iter().for_each(|(key, object)| node.merge_object(key, object));
        }
    }

    /// Panics if a page fails.
    pub fn list_all(&mut self, limit: u32, quorum: QuorumSize) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut from = Some(ListPosition::default());
        while let Some(position) = from {
            match self.list_page(position, limit, quorum) {
                RequestOutcome::Page(Page { keys: more, next }) => {
                    keys.extend(more.into_iter().map(|live| live.key));
                    from = next;
                }
                other => panic!("{other:?}"),
            }
        }
        keys
    }
}

impl ReplicaLookup for World {
    fn partitions(&self) -> u32 {
        1
    }

    fn splits(&self) -> u8 {
        0
    }

    fn replicas(&self, _: Subpartition) -> ReplicaSet {
        let mut replicas = self.list_peers();
        let fallbacks = replicas.split_off(self.replica_count);
        ReplicaSet { replicas, fallbacks, ..ReplicaSet::default() }
    }
}

pub fn build_put_request(value: &[u8], quorum: QuorumSize, mode: QuorumMode) -> PutRequest {
    PutRequest {
        repetition: None,
        write: ClientWrite { value: Some(value.to_vec()), ..ClientWrite::default() },
        options: PutOptions {
            quorum,
            min_racks: 0,
            mode,
            durability: Durability::Durable,
            deadline: DEADLINE,
            apply_timeout: DEADLINE / 4,
        },
    }
}

pub fn build_get_request(quorum: QuorumSize, mode: QuorumMode) -> GetRequest {
    GetRequest {
        quorum,
        mode,
        monotonic: false,
        deadline: DEADLINE,
        hedge_at: DEADLINE / 4,
        failover_at: DEADLINE / 2,
    }
}

pub fn build_list_request(
    prefix: &[u8],
    from: ListPosition,
    limit: u32,
    quorum: QuorumSize,
) -> ListRequest {
    let (prefix, conflicts) = (prefix.to_vec(), Conflicts::Siblings);
    ListRequest { prefix, from, limit, quorum, conflicts, wall_millis: 0, deadline: DEADLINE }
}

/// The values of a read, sorted.
pub fn decode_values(outcome: &RequestOutcome) -> Vec<Vec<u8>> {
    let RequestOutcome::Read { object: Some(object), .. } = outcome else { return Vec::new() };
    let object = ObjectRef::decode(object).unwrap();
    let shown = coronet_ring::select_visible(&object, Conflicts::Siblings, 0);
    let mut values: Vec<_> = shown.map(|sibling| sibling.value.to_vec()).collect();
    values.sort();
    values
}
