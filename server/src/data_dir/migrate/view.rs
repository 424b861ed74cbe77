//! Builds today's cluster view from the files `cluster` and `keyspaces` of release 57a38a05, and
//! raises the pledge in the view of any release.

use std::fmt::Display;
use std::path::Path;

use coronet_lsm::env::Env;
use coronet_ring::gossip::codec::FormatError;
use coronet_ring::gossip::message::{ClusterFingerprint, Delta};
use coronet_ring::gossip::snapshot::{self, Snapshot};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::migrate::{decode_standalone_keyspaces, decode_view, encode_view};
use coronet_ring::topology::ClusterVersion;

use super::MigrationError;
use crate::data_dir::{DataDirError, Identity};
use crate::node::state_file::{CLUSTER_VIEW, StateFile};

/// The definitions that a node made while it was standalone.
pub(super) const KEYSPACES: StateFile =
    StateFile { name: "keyspaces", magic: b"CORONETK", description: "a keyspace file" };

/// The view of a member, renamed by an operator who wants the node to be standalone.
pub(super) const ABANDONED_VIEW: StateFile =
    StateFile { name: "cluster.abandoned", ..CLUSTER_VIEW };

/// Returns the encoded view. `cluster_replicas`: see [`MigrationOptions`](super::MigrationOptions).
pub(super) async fn convert_view<E: Env>(
    env: &E,
    dir: &Path,
    identity: &Identity,
    cluster_replicas: Option<u8>,
) -> Result<Vec<u8>, MigrationError> {
    let stored = read_file(env, dir, &CLUSTER_VIEW, decode_view).await?;
    let abandoned = match cluster_replicas {
        Some(_) => None,
        None => read_file(env, dir, &ABANDONED_VIEW, decode_view).await?,
    };
    // A standalone start replaces the placement, which 57a38a05 left alone.
    let is_member = stored.as_ref().is_some_and(|view| !view.cluster.is_standalone());
    if is_member && cluster_replicas.is_none() && abandoned.is_none() {
        return Err(MigrationError::Member { dir: dir.to_owned() });
    }
    // Today's release may compute another placement than the one that the keys follow.
    let has_placement = stored.as_ref().is_some_and(|view| view.delta.topology.is_some());
    if cluster_replicas.is_some() && !has_placement {
        return Err(MigrationError::NoPlacement { dir: dir.to_owned() });
    }
    let abandoned = abandoned.map(Snapshot::into_standalone);
    let mut view = abandoned.or(stored).unwrap_or_else(|| build_standalone_view(identity));
    let standalone = read_file(env, dir, &KEYSPACES, decode_standalone_keyspaces).await?;
    for keyspace in standalone.into_iter().flatten() {
        adopt_keyspace(&mut view.delta.keyspaces, keyspace, cluster_replicas);
    }
    // Gossip would ignore an invalid definition, and with it the data of the keyspace.
    for keyspace in &view.delta.keyspaces {
        keyspace
            .validate()
            .map_err(|error| describe(dir, format!("{}: {error}", keyspace.name)))?;
    }
    Ok(encode_view(view))
}

/// Locks out the releases that cannot read what this one stores. The start reports a view that is
/// damaged or too new.
pub(super) async fn pledge_oldest_version<E: Env>(env: &E, dir: &Path) -> Result<(), DataDirError> {
    let Ok(Some(stored)) = CLUSTER_VIEW.read(env, dir).await else { return Ok(()) };
    let pledge = snapshot::decode_pledge(&stored, ClusterVersion::OLDEST);
    let is_below = pledge.is_ok_and(|pledge| pledge < ClusterVersion::OLDEST);
    let (true, Ok(view)) = (is_below, snapshot::decode(&stored)) else { return Ok(()) };
    let mut pledged = Vec::new();
    view.encode_pledged(ClusterVersion::OLDEST, &mut pledged);
    let written = CLUSTER_VIEW.write(env, dir, &pledged).await;
    written.map_err(|error| DataDirError::io("write", &dir.join(CLUSTER_VIEW.name), &error))
}

async fn read_file<E: Env, T>(
    env: &E,
    dir: &Path,
    file: &StateFile,
    decode: fn(&[u8]) -> Result<T, FormatError>,
) -> Result<Option<T>, MigrationError> {
    let content = file.read(env, dir).await;
    let content = content.map_err(|error| MigrationError::View(error.to_string()))?;
    content
        .as_deref()
        .map(decode)
        .transpose()
        .map_err(|error| describe(&dir.join(file.name), error))
}

fn describe(path: &Path, error: impl Display) -> MigrationError {
    MigrationError::View(format!("{}: {error}", path.display()))
}

/// Has other bootstrap settings than any node, so the start takes only the keyspaces from it.
fn build_standalone_view(identity: &Identity) -> Snapshot {
    let standalone = BootstrapConfig::standalone(identity.partitions).fingerprint();
    let cluster = ClusterFingerprint { bootstrap_hash: 0, ..standalone };
    Snapshot { cluster, from: identity.node_id, delta: Delta::default() }
}

/// Adds a definition of a standalone node, unless the view has a later one. As in 57a38a05, the
/// cluster decides on N, R and W.
fn adopt_keyspace(
    known: &mut Vec<KeyspaceDefinition>,
    keyspace: KeyspaceDefinition,
    cluster_replicas: Option<u8>,
) {
    match (known.iter_mut().find(|known| known.id() == keyspace.id()), cluster_replicas) {
        (Some(known), _) if known.version >= keyspace.version => {}
        (Some(known), _) => {
            *known = KeyspaceDefinition { n: known.n, r: known.r, w: known.w, ..keyspace };
        }
        (None, Some(n)) => {
            known.push(KeyspaceDefinition { n, r: n / 2 + 1, w: n / 2 + 1, ..keyspace });
        }
        (None, None) => known.push(keyspace),
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::{Conflicts, NodeId};

    use super::*;

    fn build_keyspace(name: &str, version: u64, n: u8) -> KeyspaceDefinition {
        KeyspaceDefinition {
            name: name.to_owned(),
            version,
            author: NodeId(5),
            dropped: false,
            n,
            r: n / 2 + 1,
            w: n / 2 + 1,
            conflicts: Conflicts::Siblings,
            options: vec![("ttl".to_owned(), format!("{version}d"))],
        }
    }

    #[test]
    fn later_standalone_definition_wins_with_the_quorums_of_the_cluster() {
        let mut known = vec![build_keyspace("older", 5, 2), build_keyspace("later", 5, 2)];
        for (name, version) in [("older", 4), ("later", 6), ("new", 1)] {
            adopt_keyspace(&mut known, build_keyspace(name, version, 1), Some(3));
        }
        let expected = [("older", 5, 2), ("later", 6, 2), ("new", 1, 3)];
        assert_eq!(known, expected.map(|(name, version, n)| build_keyspace(name, version, n)));
    }
}
