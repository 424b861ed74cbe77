//! What INFO and CLUSTER report. The node renews it in the background, so they wait for nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coronet_ring::NodeId;
use coronet_ring::rpc::RespAddress;

/// Returns `None` if the node has no view, or the user no right to the topic.
pub type FindView<'a> = &'a dyn Fn(Topic) -> Option<Arc<NodeView>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    Figures,
    /// For a client that is about to use them.
    Nodes,
    /// The same view, without that consequence.
    Shares,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    pub me: Endpoint,
    pub is_standalone: bool,
    /// The nodes that share the slots, by id. `None` if discovery is off.
    pub serving: Option<Vec<Endpoint>>,
    /// Counts the changes of `serving`.
    pub shares_version: u64,
    /// False while a client that connects may have learned the shares before their last change.
    pub are_shares_settled: bool,
    /// Nodes that have just lost their share, and are shown with one slot each. A client would otherwise
    /// close its connection to them while commands are running there.
    pub parting: Vec<Endpoint>,
    /// The serving nodes to which this node redirects cluster clients.
    pub targets: BTreeSet<NodeId>,
    /// For clients of a single server.
    pub port: u16,
    pub uptime_seconds: u64,
    pub max_clients: u64,
    pub figures: Figures,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub node: NodeId,
    pub address: RespAddress,
}

/// Of one data core, or the sum of all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Figures {
    pub commands: CommandCounts,
    pub connections: u64,
    pub connections_opened: u64,
    pub memory_bytes: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
    /// By the number of the database.
    pub databases: BTreeMap<i64, KeySample>,
    /// By the name of the command.
    pub refusals: BTreeMap<&'static str, Refusals>,
}

/// Of commands that need what Coronet lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusals {
    pub count: u64,
    pub first_error: Arc<str>,
}

impl Refusals {
    pub fn add_to(self, all: &mut BTreeMap<&'static str, Refusals>, name: &'static str) {
        all.entry(name).and_modify(|known| known.count += self.count).or_insert(self);
    }
}

impl Figures {
    pub fn add(&mut self, other: &Figures) {
        self.commands.add(other.commands);
        self.connections += other.connections;
        self.connections_opened += other.connections_opened;
        self.memory_bytes += other.memory_bytes;
        self.bytes_received += other.bytes_received;
        self.bytes_sent += other.bytes_sent;
        for (name, theirs) in &other.refusals {
            theirs.clone().add_to(&mut self.refusals, name);
        }
        for (database, theirs) in &other.databases {
            let ours = self.databases.entry(*database).or_default();
            ours.share += theirs.share;
            ours.keys += theirs.keys;
            ours.expiring += theirs.expiring;
            ours.lifetime_millis += theirs.lifetime_millis;
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommandCounts {
    pub commands: u64,
    /// Keys that reading commands have found.
    pub hits: u64,
    pub misses: u64,
}

impl CommandCounts {
    #[inline]
    pub fn add(&mut self, other: CommandCounts) {
        self.commands += other.commands;
        self.hits += other.hits;
        self.misses += other.misses;
    }
}

/// The keys in a part of the ring.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeySample {
    /// The size of that part, of [`Self::WHOLE_RING`].
    pub share: u64,
    pub keys: u64,
    pub expiring: u64,
    /// The sum of the times that the expiring keys have left.
    pub lifetime_millis: u128,
}

impl KeySample {
    /// A multiple of any number of leaves.
    pub const WHOLE_RING: u64 = 1 << 32;

    pub(super) fn extrapolate(&self, count: u64) -> u128 {
        u128::from(count) * u128::from(Self::WHOLE_RING) / u128::from(self.share.max(1))
    }
}
