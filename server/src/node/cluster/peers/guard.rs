//! Concludes from handshakes whether this node and its peers are the members that they claim to be.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_peer::{HandshakeError, PeerHandshake, SettingsDigest};
use coronet_probe::{Bug, seeded};
use coronet_ring::gossip::member::{Member, MemberVersion};
use coronet_ring::gossip::runs::Runs;
use coronet_ring::{Epoch, NodeId, Topology};

use crate::node::access::compute_sha256;

/// 1.25 s: running members dial a missing one at least once per second. Counted in ticks, so that a
/// pause of this process does not shorten it.
const LISTEN_TICKS: u8 = 25;
/// The links to the previous address of a node that has moved end within 5 s.
const MAX_DUPLICATE_TIME: Duration = Duration::from_secs(15);
const MAX_EARLY_ORIGINS: usize = 16;
const FIRST_EPOCH: Epoch = Epoch(1);

const OLDER_CLUSTER: &str = "members of an older cluster of this name expect one of theirs at this \
    address, so this node serves nothing: restart it on its data directory (is the volume \
    mounted?), or on an empty one with --join; if the new cluster is intended, stop \
    the older members and restart this node";
const COPY: &str = "this node runs on a copy of the data directory of a running member and serves \
    nothing: stop it; `coronet cluster detach` makes copies a cluster of their own";
const REPLACED: &str = "this node was replaced, and its data directory lacks the later writes, so \
    it serves nothing: stop it, or start it on an empty one with --join; if the replacement is \
    lost, see \"An old disk\" in docs/operating/DAMAGE.md";
const OTHER_SECRET: &str = "the cluster has another cluster.context_secret or cluster.name, so \
    this node does not join it: restart it with the settings of the other nodes";
const BYPASSED: &str = "the other nodes have founded a new topology log without a change that this \
    node has taken part in, so it serves nothing: set its data directory aside, where `coronet \
    cluster standalone` can read it, and start it on an empty one with --join";

/// What a node knows of its cluster when it starts.
#[derive(Debug, Default)]
pub struct StoredIdentity {
    pub cluster_id: u128,
    /// Hashes of the peer addresses of all members; empty without a stored topology.
    pub addresses: BTreeSet<u64>,
    /// The stored view has a topology and another member.
    pub has_peers: bool,
    pub has_moved: bool,
    pub replacements: u8,
    pub runs: Runs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Older members get time to dial before this node serves as a new cluster.
    Listening {
        ticks_left: u8,
    },
    /// No member has accepted this node at its new address yet.
    Moved {
        refused_since: Option<Nanos>,
    },
    Member,
    /// Lasts until a restart: the nodes that have shown the cause may become unreachable.
    Barred(&'static str),
}

pub struct IdentityGuard {
    digest: SettingsDigest,
    stored_addresses: BTreeSet<u64>,
    standing: Standing,
    /// The nodes of the topology; empty before there is one.
    placed: BTreeSet<NodeId>,
    /// Of each member's entry, as far as gossip has told.
    versions: BTreeMap<NodeId, MemberVersion>,
    /// A peer has said so, and the data is not marked for a rebuild yet.
    has_missed_run: bool,
    /// The origins of nodes that had a topology before this one had.
    early_origins: BTreeMap<u64, NodeId>,
    /// Placed nodes whose last handshake showed another context key.
    other_secrets: BTreeSet<NodeId>,
    /// A placed node has shown the context key of this one.
    is_secret_confirmed: bool,
    notices: Vec<String>,
}

impl IdentityGuard {
    /// `epoch`: that of the placement table, 0 without one.
    pub fn new(stored: StoredIdentity, epoch: Epoch) -> Self {
        let standing = if !stored.has_peers && epoch <= FIRST_EPOCH {
            Standing::Listening { ticks_left: LISTEN_TICKS }
        } else if stored.has_moved {
            Standing::Moved { refused_since: None }
        } else {
            Standing::Member
        };
        let mut digest = SettingsDigest::new(stored.cluster_id, 0);
        digest.replacements = stored.replacements;
        digest.runs = stored.runs;
        IdentityGuard {
            digest,
            versions: BTreeMap::new(),
            has_missed_run: false,
            stored_addresses: stored.addresses,
            standing,
            placed: BTreeSet::new(),
            early_origins: BTreeMap::new(),
            other_secrets: BTreeSet::new(),
            is_secret_confirmed: false,
            notices: Vec::new(),
        }
    }

    pub fn set_context_key(&mut self, key: u64) {
        let hash = compute_sha256(&[b"handshake", &key.to_le_bytes()]);
        self.digest.secret_hash = u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]);
    }

    pub(super) fn digest(&self) -> SettingsDigest {
        self.digest
    }

    pub(super) fn is_listening(&self) -> bool {
        matches!(self.standing, Standing::Listening { .. })
    }

    pub(super) fn has_met_member(&self) -> bool {
        !self.early_origins.is_empty()
    }

    pub(super) fn find_bar(&self) -> Option<&'static str> {
        if let Standing::Barred(reason) = self.standing { Some(reason) } else { None }
    }

    /// A listening node that dials would complete the bootstrap of the other initial nodes.
    pub(super) fn can_dial(&self) -> bool {
        match self.standing {
            Standing::Listening { .. } => !self.placed.is_empty(),
            Standing::Moved { .. } | Standing::Member => true,
            Standing::Barred(_) => false,
        }
    }

    /// Returns lines for the log.
    pub(super) fn tick(&mut self) -> Vec<String> {
        match &mut self.standing {
            Standing::Listening { ticks_left: 0 } => self.standing = Standing::Member,
            Standing::Listening { ticks_left } => *ticks_left -= 1,
            _ => {}
        }
        std::mem::take(&mut self.notices)
    }

    pub(super) fn follow_topology(&mut self, topology: &Topology) {
        self.placed = topology.nodes();
        for (origin, node) in std::mem::take(&mut self.early_origins) {
            if origin != topology.origin() {
                self.yield_to_older(node);
            }
        }
    }

    pub(super) fn follow_member(&mut self, member: &Member) {
        self.versions.insert(member.id, member.version);
    }

    pub(super) fn is_replaced(&self, peer: NodeId, digest: SettingsDigest) -> bool {
        self.versions.get(&peer).is_some_and(|known| known.replacements() > digest.replacements)
    }

    pub(super) fn is_old_copy(&self, peer: NodeId, digest: SettingsDigest) -> bool {
        let known = self.versions.get(&peer).filter(|it| it.replacements() == digest.replacements);
        known.is_some_and(|it| digest.runs.has_missed(it.run())) && !seeded(Bug::MissedRunIgnored)
    }

    pub(super) fn has_missed_run(&self) -> bool {
        self.has_missed_run
    }

    pub(super) fn on_refused_as_old_copy(&mut self) {
        self.has_missed_run = true;
    }

    pub(super) fn on_marked_for_rebuild(&mut self) {
        self.has_missed_run = false;
        self.digest.runs.previous = 0;
    }

    /// `digest` is that of the peer; further control cores send none.
    pub(super) fn check_peer(
        &mut self,
        me: &PeerHandshake,
        peer: &PeerHandshake,
        digest: Option<SettingsDigest>,
    ) -> Result<(), HandshakeError> {
        if peer.cluster != me.cluster {
            // Other settings are weak evidence: unrelated clusters share the default name.
            let is_alone = self.placed.len() <= 1 && me.epoch <= FIRST_EPOCH;
            let has_my_name = digest.is_some_and(|it| it.cluster_id == self.digest.cluster_id);
            if is_alone && has_my_name && has_topology(peer) {
                self.yield_to_older(peer.node);
            }
            return Err(HandshakeError::ClusterMismatch);
        }
        self.check_origin(me, peer)?;
        if let Some(digest) = digest {
            self.compare_secret(me.node, peer.node, digest);
        }
        self.find_bar().map_or(Ok(()), |_| Err(HandshakeError::ClusterMismatch))
    }

    fn check_origin(
        &mut self,
        me: &PeerHandshake,
        peer: &PeerHandshake,
    ) -> Result<(), HandshakeError> {
        match (has_topology(me), has_topology(peer)) {
            (true, true) if peer.origin != me.origin => {
                // Without a stored topology every dialing node is an outsider.
                let is_outsider = !self.stored_addresses.contains(&peer.address_hash);
                if me.epoch == FIRST_EPOCH && (is_outsider || peer.epoch > me.epoch) {
                    self.yield_to_older(peer.node);
                }
                Err(HandshakeError::OtherOrigin)
            }
            // An initial node on an empty directory would compute a first topology of its own.
            (true, false) if !self.placed.contains(&peer.node) => Err(HandshakeError::OtherOrigin),
            (false, true) if self.early_origins.len() < MAX_EARLY_ORIGINS => {
                self.early_origins.insert(peer.origin, peer.node);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Nodes with data stay linked, so that a rolling restart can change the secret.
    fn compare_secret(&mut self, me: NodeId, peer: NodeId, digest: SettingsDigest) {
        let is_placed = |node| self.placed.is_empty() || self.placed.contains(&node);
        if !is_placed(peer) {
            return;
        }
        if digest.secret_hash == self.digest.secret_hash {
            self.is_secret_confirmed = true;
            self.other_secrets.remove(&peer);
        } else if !is_placed(me) && !self.is_secret_confirmed {
            self.bar(OTHER_SECRET, &format!("node {peer} has other settings"));
        } else if self.other_secrets.insert(peer) {
            self.notices.push(format!(
                "node {peer} has another cluster.context_secret or cluster.name; each of the two \
                 refuses the causal contexts and feed positions of the other; give all nodes the \
                 same settings"
            ));
        }
    }

    pub(super) fn on_accepted(&mut self) {
        if matches!(self.standing, Standing::Moved { .. }) {
            self.standing = Standing::Member;
        }
    }

    /// A copy that went on dialing would take the place of its original when that restarts.
    pub(super) fn on_refused_as_duplicate(&mut self, now: Nanos) {
        if let Standing::Moved { refused_since } = &mut self.standing
            && now.since(*refused_since.get_or_insert(now)) > MAX_DUPLICATE_TIME
        {
            self.bar(COPY, "this node's id stays connected from its previous address");
        }
    }

    pub(super) fn on_replaced(&mut self) {
        self.bar(REPLACED, "a member knows a later data directory with this node's id");
    }

    pub(super) fn on_bypassed(&mut self) {
        self.bar(BYPASSED, "gossip has brought a topology that does not fit the data");
    }

    pub(super) fn has_other_secret(&self, node: NodeId) -> bool {
        self.other_secrets.contains(&node)
    }

    fn yield_to_older(&mut self, node: NodeId) {
        if !seeded(Bug::OlderMembersIgnored) {
            self.bar(OLDER_CLUSTER, &format!("node {node} has dialed"));
        }
    }

    fn bar(&mut self, reason: &'static str, evidence: &str) {
        if self.find_bar().is_none() {
            self.standing = Standing::Barred(reason);
            self.notices.push(format!("{evidence}; {reason}"));
        }
    }
}

/// A converted cluster has no origin.
pub(super) fn has_topology(handshake: &PeerHandshake) -> bool {
    handshake.origin != 0 || handshake.epoch >= FIRST_EPOCH
}
