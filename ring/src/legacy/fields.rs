//! Fields under their names in release 57a38a05.

use crate::causality::update::AppliedChange;
use crate::coordinate::get::GetRequest;
use crate::coordinate::list::ListRequest;
use crate::coordinate::message::KeySummary;
use crate::coordinate::outcome::LiveKey;
use crate::coordinate::quorum::{AckSummary, Peer, QuorumSize, ReplicaSet};
use crate::gossip::member::{Member, MemberStatus, MemberVersion};
use crate::gossip::message::{ClusterFingerprint, Delta, Digest};
use crate::gossip::state::BootstrapConfig;
use crate::placement::report::{Balance, Moves, NodeShare};
use crate::{CausalContext, NodeId, Object};
use coronet_probe::alias_fields;

alias_fields!(Object {
    seen => context: CausalContext,
});

alias_fields!(AppliedChange {
    repeated => is_retry: bool,
    versions => siblings: usize,
});

alias_fields!(GetRequest {
    need => quorum: QuorumSize,
});

alias_fields!(ListRequest {
    need => quorum: QuorumSize,
});

alias_fields!(LiveKey {
    versions => siblings: u16,
});

alias_fields!(KeySummary {
    outline => object: Vec<u8>,
});

alias_fields!(AckSummary {
    acknowledgements => acknowledgments: u8,
});

alias_fields!(ReplicaSet {
    homes => replicas: Vec<Peer>,
    stand_ins => fallbacks: Vec<Peer>,
});

alias_fields!(Member {
    newness => version: MemberVersion,
    standing => status: MemberStatus,
});

alias_fields!(MemberVersion {
    version => revision: u64,
});

alias_fields!(ClusterFingerprint {
    id => cluster_id: u128,
    founding => bootstrap_hash: u64,
});

alias_fields!(Delta {
    want => digest: Option<Digest>,
});

alias_fields!(BootstrapConfig {
    cluster => cluster_id: u128,
    depth => max_replicas: u8,
});

alias_fields!(Balance {
    off_quota => max_quota_gap: usize,
    short => under_replicated: usize,
});

alias_fields!(Moves {
    received => receivers: Vec<(NodeId,usize)>,
    given => givers: Vec<(NodeId,usize)>,
});

alias_fields!(NodeShare {
    held => partitions: usize,
});
