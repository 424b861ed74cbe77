//! Keeps this release off a data directory while an older one runs in the cluster.
//!
//! The two would not link, and after a start the old program refuses the directory. A directory
//! that has had such a start is not checked: a single old node must not keep the others down.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread;

use coronet_peer::peer_version_of;
use coronet_ring::Topology;
use coronet_ring::gossip::snapshot::{self, Snapshot};
use coronet_ring::topology::ClusterVersion;

use super::join::{self, Entry};
use super::{DaemonError, contact, security};
use crate::config::{Config, PeerAddress};

/// An address without an answer takes up to 7 s, so the nodes are asked side by side.
const MAX_PARALLEL_QUESTIONS: usize = 64;

/// Writes nothing. Call it before the ports are bound, or nodes that start together wait for each other.
pub(super) fn refuse_older_nodes(
    config: &Config,
    dir: &Path,
    entry: &Entry,
) -> Result<(), DaemonError> {
    if !config.cluster.is_clustered() {
        return Ok(());
    }
    let view = match entry {
        Entry::Joining(view) => Some(view.encoded.clone()),
        Entry::Resuming | Entry::Founding => join::read_encoded_view(dir),
    };
    if matches!(entry, Entry::Resuming) && view.as_deref().is_some_and(is_upgraded) {
        return Ok(());
    }
    let members = view.and_then(|view| snapshot::decode(&view).ok()).map(list_members);
    let mut others: BTreeSet<_> = members.into_iter().flatten().collect();
    others.extend(config.cluster.initial_nodes.iter().map(PeerAddress::to_string));
    others.remove(&config.cluster.peer_address(config));
    let others: Vec<PeerAddress> = others.iter().filter_map(|node| node.parse().ok()).collect();

    let tls = security::load_client_tls(config)?;
    let oldest = peer_version_of(ClusterVersion::OLDEST);
    let ask = |node| contact::is_older_than(node, tls.as_ref(), oldest).then(|| node.to_string());
    let mut older = Vec::new();
    for nodes in others.chunks(MAX_PARALLEL_QUESTIONS) {
        thread::scope(|scope| {
            let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(move || ask(node))).collect();
            older.extend(threads.into_iter().filter_map(|thread| thread.join().ok()?));
        });
    }
    if older.is_empty() { Ok(()) } else { Err(DaemonError::OlderNodes(older)) }
}

fn is_upgraded(view: &[u8]) -> bool {
    let pledge = snapshot::decode_pledge(view, ClusterVersion::NEWEST);
    pledge.is_ok_and(|pledge| pledge >= ClusterVersion::OLDEST)
}

/// Their peer addresses. That of a removed node may belong to another cluster by now.
fn list_members(view: Snapshot) -> Vec<String> {
    let topology = view.delta.topology.and_then(|bytes| Topology::decode(&bytes).ok());
    let is_removed = |node| topology.as_ref().is_some_and(|it| it.is_removed(node));
    let members = view.delta.members.into_iter().filter(|member| !is_removed(member.id));
    members.map(|member| member.peer_address).collect()
}
