//! The exchange of gossip messages: digests of what a node knows, and deltas of what another lacks.

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::write_digest;
use super::member::{MAX_GENERATION_SECS, Member, MemberStatus, MemberVersion};
use super::message::{Body, Delta, Digest, Message};
use super::state::Gossip;
use crate::KeyspaceId;
use crate::ids::NodeId;
use crate::placement::table::MAX_NODES;
use crate::topology::{Topology, is_foreign_origin};

/// A delta ends with the first member or keyspace that exceeds this size. The encoded
/// topology is not included.
pub const MAX_DELTA_BYTES: usize = 48 << 10;

/// What a message changed or revealed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GossipEvent {
    #[error("member {0} is new or changed")]
    MemberChanged(NodeId),
    #[error("keyspace {0:?} changed")]
    KeyspaceChanged(KeyspaceId),
    /// A newer version of the topology replaced the known one.
    #[error("using version {0} of the topology")]
    TopologyAdopted(u64),
    /// The sender has another cluster id or other bootstrap settings; its message was ignored.
    #[error(
        "node {0} belongs to another cluster or was bootstrapped with other settings; its gossip \
         is ignored; check cluster.name, cluster.initial_nodes and partitions on both nodes"
    )]
    ForeignCluster(NodeId),
    /// Two different topologies have the same version. Neither replaces the other; an operator must
    /// resolve it.
    #[error(
        "node {0} has a different placement of the same version and is not used; cluster.rack was \
         probably changed on a node while the cluster was being formed; correct it, stop the node \
         with the wrong placement, remove the files `cluster` and `topology` from its data \
         directory and restart it"
    )]
    TopologyConflict(NodeId),
    /// Another process uses this node's id, from the given address.
    #[error(
        "another process gossips under this node's id from {0}; it runs on a copy of this data \
         directory and must be stopped"
    )]
    DuplicateNodeId(String),
    /// The sender forwarded a corrupt entry, which was ignored.
    #[error(
        "node {0} sent an invalid member or placement, which is ignored; check that all nodes run \
         the same release"
    )]
    InvalidUpdate(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipTarget {
    Node(NodeId),
    /// Peer address of an initial node that is not a known member yet.
    Seed(String),
}

impl Gossip {
    /// The messages of one round: a summary for a random member and one for a random unknown seed.
    pub fn start_round(&self, random: u64) -> Vec<(GossipTarget, Message)> {
        let others: Vec<NodeId> = self
            .members
            .values()
            .filter(|member| member.id != self.me && member.status != MemberStatus::Left)
            .map(|member| member.id)
            .collect();
        let mut targets = Vec::new();
        if !others.is_empty() {
            let at = random as usize % others.len();
            targets.push((GossipTarget::Node(others[at]), self.build_summary()));
        }
        if !self.missing_nodes.is_empty() {
            let at = (random >> 32) as usize % self.missing_nodes.len();
            targets
                .push((GossipTarget::Seed(self.missing_nodes[at].clone()), self.build_summary()));
        }
        targets
    }

    /// Processes a message and returns the reply to its sender, if any. `random` selects where
    /// deltas start, so that entries that do not fit into one message follow in others.
    pub fn on_message(
        &mut self,
        message: Message,
        random: u64,
        events: &mut Vec<GossipEvent>,
    ) -> Option<Message> {
        if message.cluster != self.cluster {
            events.push(GossipEvent::ForeignCluster(message.from));
            return None;
        }
        match message.body {
            Body::Heartbeat => None,
            Body::Probe { .. } => Some(self.new_message(Body::Heartbeat)),
            Body::Summary(hash) => {
                let hashes @ (_, own) = self.compute_digest_hashes();
                self.digest_hashes = Some(hashes);
                (hash != own).then(|| self.new_message(Body::Digest(self.build_digest())))
            }
            Body::Digest(digest) => {
                self.check_topology_conflict(message.from, &digest, events);
                let mut delta = self.build_delta(&digest, random);
                delta.digest = Some(self.build_digest());
                Some(self.new_message(Body::Delta(delta)))
            }
            Body::Delta(delta) => {
                let digest = self.apply_delta(message.from, delta, events)?;
                let delta = self.build_delta(&digest, random);
                let is_empty = delta == Delta::default();
                (!is_empty).then(|| self.new_message(Body::Delta(delta)))
            }
        }
    }

    /// A message with this node's entry, for a node that cannot reply before it knows the address.
    pub fn announce_self(&self) -> Message {
        let members = self.members.get(&self.me).cloned().into_iter().collect();
        self.new_message(Body::Delta(Delta { members, ..Delta::default() }))
    }

    /// A message with one definition, for nodes that should not wait for the next exchange.
    pub fn announce_keyspace(&self, id: KeyspaceId) -> Option<Message> {
        let keyspaces = vec![self.keyspaces.get(&id)?.clone()];
        Some(self.new_message(Body::Delta(Delta { keyspaces, ..Delta::default() })))
    }

    /// A message with the definitions of all named keyspaces; `None` without any.
    pub fn announce_named_keyspaces(&self) -> Option<Message> {
        let named = self.keyspaces.range(KeyspaceId::FIRST_NAMED..);
        let keyspaces: Vec<_> = named.map(|(_, keyspace)| keyspace.clone()).collect();
        (!keyspaces.is_empty())
            .then(|| self.new_message(Body::Delta(Delta { keyspaces, ..Delta::default() })))
    }

    /// The message that starts an exchange.
    pub fn build_summary(&self) -> Message {
        self.new_message(Body::Summary(self.compute_digest_hashes().1))
    }

    pub(super) fn new_message(&self, body: Body) -> Message {
        Message { cluster: self.cluster, from: self.me, body }
    }

    /// All members, rotated to begin at index `start`.
    fn rotate_members(&self, start: usize) -> impl Iterator<Item = &Member> {
        self.members.values().skip(start).chain(self.members.values().take(start))
    }

    /// Visits the keyspaces only after a change.
    fn compute_digest_hashes(&self) -> (u64, u64) {
        let partial = hash_digest(&self.build_digest_without_keyspaces());
        match self.digest_hashes {
            Some(hashes) if hashes.0 == partial => hashes,
            _ if self.keyspaces.is_empty() => (partial, partial),
            _ => (partial, hash_digest(&self.build_digest())),
        }
    }

    fn build_digest(&self) -> Digest {
        let keyspaces = self.keyspaces.iter().map(|(id, k)| (*id, k.version, k.author)).collect();
        Digest { keyspaces, ..self.build_digest_without_keyspaces() }
    }

    fn build_digest_without_keyspaces(&self) -> Digest {
        Digest {
            members: self.members.iter().map(|(id, member)| (*id, member.version)).collect(),
            keyspaces: Vec::new(),
            topology_version: self.topology.as_ref().map_or(0, Topology::version),
            topology_hash: self.topology_hash,
        }
    }

    /// What the sender of a digest lacks, up to the size limit of one message.
    fn build_delta(&self, digest: &Digest, random: u64) -> Delta {
        let mut delta = Delta::default();
        let mut bytes = 0;
        let mut their_versions = VersionLookup { members: &digest.members, next: 0 };
        let start = random as usize % self.members.len().max(1);
        for member in self.rotate_members(start) {
            if their_versions.get(member.id).is_none_or(|known| known < member.version) {
                bytes += member.client_address.len() + member.peer_address.len() + 128;
                delta.members.push(member.clone());
            }
            if bytes > MAX_DELTA_BYTES {
                return delta;
            }
        }
        for (id, keyspace) in &self.keyspaces {
            let at = digest.keyspaces.binary_search_by_key(id, |(other, ..)| *other);
            let known = at.ok().map(|at| &digest.keyspaces[at]);
            // An author never reuses a version, so equal pairs mean equal definitions.
            let is_newer = known.is_none_or(|(_, version, author)| {
                (*version, *author) < (keyspace.version, keyspace.author)
            });
            if is_newer {
                let options = keyspace.options.iter().map(|(a, b)| a.len() + b.len() + 4);
                bytes += options.sum::<usize>() + keyspace.name.len() + 64;
                delta.keyspaces.push(keyspace.clone());
            }
            if bytes > MAX_DELTA_BYTES {
                return delta;
            }
        }
        let newer = self.topology.as_ref().filter(|own| own.version() > digest.topology_version);
        delta.topology = newer.map(|topology| {
            let mut encoded = Vec::new();
            topology.encode(&mut encoded);
            encoded
        });
        delta
    }

    /// Applies what is newer and returns the sender's digest, if it expects a delta in return.
    pub(super) fn apply_delta(
        &mut self,
        from: NodeId,
        delta: Delta,
        events: &mut Vec<GossipEvent>,
    ) -> Option<Digest> {
        let has_members = !delta.members.is_empty();
        for member in delta.members {
            self.apply_member(from, member, events);
        }
        if has_members {
            self.update_missing_nodes();
        }
        for keyspace in delta.keyspaces {
            events.extend(self.adopt_keyspace(keyspace).map(GossipEvent::KeyspaceChanged));
        }
        if let Some(bytes) = delta.topology {
            self.apply_topology(from, &bytes, events);
        }
        events.extend(self.create_first_topology().map(GossipEvent::TopologyAdopted));
        if let Some(digest) = &delta.digest {
            self.check_topology_conflict(from, digest, events);
        }
        delta.digest
    }

    fn apply_member(&mut self, from: NodeId, member: Member, events: &mut Vec<GossipEvent>) {
        let id = member.id;
        if id == self.me {
            return self.refute_own_entry(member, events);
        }
        if self.is_removed(id) {
            return;
        }
        let has_room = self.members.contains_key(&id) || self.members.len() < MAX_NODES;
        let known = self.members.get(&id).map(|known| known.version).unwrap_or_default();
        if !has_room || member.version.generation > MAX_GENERATION_SECS {
            return events.push(GossipEvent::InvalidUpdate(from));
        }
        if member.version > known {
            self.members.insert(id, member);
            events.push(GossipEvent::MemberChanged(id));
        }
    }

    /// Handles an entry about this node that another node sent. It can be newer than this node's
    /// own entry: written before a restart, when the clock was ahead, or by another process with
    /// this id. This node then raises its generation above it, so that its own entry wins, but
    /// never above that of a replacement.
    fn refute_own_entry(&mut self, member: Member, events: &mut Vec<GossipEvent>) {
        let Some(me) = self.members.get_mut(&self.me) else { return };
        if member.version.generation < me.version.generation {
            return;
        }
        if member.version.replacements() > me.version.replacements() {
            self.is_replaced = true;
            return;
        }
        let is_other_process = member.version.generation == me.version.generation
            && member.peer_address != me.peer_address;
        if is_other_process {
            events.push(GossipEvent::DuplicateNodeId(member.peer_address));
        }
        if member.version > me.version {
            me.version.generation = member.version.generation + 1;
            events.push(GossipEvent::MemberChanged(self.me));
        }
    }

    fn check_topology_conflict(
        &self,
        from: NodeId,
        digest: &Digest,
        events: &mut Vec<GossipEvent>,
    ) {
        let Some(topology) = &self.topology else { return };
        if topology.version() == digest.topology_version
            && digest.topology_hash != self.topology_hash
        {
            events.push(GossipEvent::TopologyConflict(from));
        }
    }

    fn apply_topology(&mut self, from: NodeId, bytes: &[u8], events: &mut Vec<GossipEvent>) {
        let Ok(topology) = Topology::decode(bytes) else {
            return events.push(GossipEvent::InvalidUpdate(from));
        };
        if is_foreign_origin(topology.origin(), self.topology().map_or(0, Topology::origin)) {
            return events.push(GossipEvent::ForeignCluster(from));
        }
        // A node that has missed its own removal and founded a log is a cluster of its own.
        if self.topology().is_some_and(|own| own.has_given_up(from) && topology.has_bypassed(own)) {
            return events.push(GossipEvent::ForeignCluster(from));
        }
        let version = topology.version();
        if self.adopt_topology(topology) {
            events.push(GossipEvent::TopologyAdopted(version));
        }
    }
}

fn hash_digest(digest: &Digest) -> u64 {
    let mut bytes = Vec::new();
    write_digest(digest, &mut bytes);
    xxh3_64(&bytes)
}

/// Finds members of a digest in ascending order; restarts when an id is not above the last one.
/// In a digest that is not sorted, which only a faulty node sends, some members are not found; the
/// reply then has more than necessary.
struct VersionLookup<'a> {
    members: &'a [(NodeId, MemberVersion)],
    next: usize,
}

impl VersionLookup<'_> {
    fn get(&mut self, id: NodeId) -> Option<MemberVersion> {
        if self.next > 0 && self.members[self.next - 1].0 >= id {
            self.next = 0;
        }
        while self.members.get(self.next).is_some_and(|(other, _)| *other < id) {
            self.next += 1;
        }
        self.members.get(self.next).filter(|(other, _)| *other == id).map(|(_, version)| *version)
    }
}
