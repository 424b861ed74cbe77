//! Restores the definitions of keyspaces.

use coronet_net::client::ClientError;
use coronet_net::codec::{
    KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, Request, Settings,
};
use coronet_net::report::NodeStatus;
use coronet_ring::keyspace::{DEFAULT_NAME, REUSE_NAME};
use coronet_ring::quorum::QuorumSize;

use super::catalog::{FIFO_SINCE, KeyspaceSettings};
use super::transport::retry_request;
use super::{BackupError, Destination, Result, Transport};

/// The nodes give the default keyspace version 1, and 2 for `resp.databases`. A client's definition
/// has the time as its version.
const UNALTERED_VERSION: u64 = 2;

/// Creates a keyspace unless it exists. Returns its settings in the target. `saved_nodes` is the
/// size of the cluster that had the settings `saved`.
pub async fn restore_definition(
    transport: &impl Transport,
    name: &str,
    saved: &KeyspaceSettings,
    saved_nodes: usize,
) -> Result<KeyspaceSettings> {
    if let Some(present) = find_keyspace(transport, name).await? {
        return Ok(to_settings(present));
    }
    let status = transport.fetch_status(Destination::Contact).await?;
    let n = saved.replicas().min(count_placed_nodes(&status));
    // An N that the size of either cluster has capped says nothing about what the operator wants.
    let is_capped = saved.replicas() >= saved_nodes || n < saved.replicas();
    let settings = match is_capped && n as u64 <= status.ring.replicas {
        true => with_default_replicas(saved, n),
        false => with_replicas(saved, n),
    };
    define_keyspace(transport, KeyspaceAction::Create, name, &settings).await
}

/// A default keyspace that no client has defined, so that the saved definition applies to it.
pub struct UnalteredDefault {
    pub present: KeyspaceSettings,
    /// The saved settings with the present N, which only a move of data can change.
    pub wanted: KeyspaceSettings,
    /// The saved N, at most the number of nodes.
    pub wanted_replicas: usize,
}

impl UnalteredDefault {
    pub async fn find(
        transport: &impl Transport,
        saved: &KeyspaceSettings,
    ) -> Result<Option<Self>> {
        let present = find_keyspace(transport, DEFAULT_NAME).await?;
        let Some(present) = present.filter(|it| it.version <= UNALTERED_VERSION) else {
            return Ok(None);
        };
        let present = to_settings(present);
        let status = transport.fetch_status(Destination::Contact).await?;
        let mut wanted = present.clone();
        wanted.0.extend(with_replicas(saved, present.replicas()).0);
        Ok(Some(UnalteredDefault {
            wanted,
            wanted_replicas: saved.replicas().min(count_placed_nodes(&status)),
            present,
        }))
    }

    pub async fn alter(&self, transport: &impl Transport) -> Result<()> {
        define_keyspace(transport, KeyspaceAction::Alter, DEFAULT_NAME, &self.wanted)
            .await
            .map(drop)
    }
}

async fn find_keyspace(transport: &impl Transport, name: &str) -> Result<Option<KeyspaceInfo>> {
    let keyspaces = transport.list_keyspaces(Destination::Contact).await?;
    Ok(keyspaces.into_iter().find(|keyspace| keyspace.name == name))
}

fn to_settings(keyspace: KeyspaceInfo) -> KeyspaceSettings {
    KeyspaceSettings(keyspace.settings.into_iter().collect())
}

fn count_placed_nodes(status: &NodeStatus) -> usize {
    status.members.iter().filter(|member| member.partitions > 0).count().max(1)
}

/// As R or W, a majority remains a majority, all remain all, and other numbers stay up to `n`.
fn with_replicas(saved: &KeyspaceSettings, n: usize) -> KeyspaceSettings {
    let mut settings = map_quorums(saved, |size| size.count_required(n).unwrap_or(n).to_string());
    settings.0.insert("n".into(), n.to_string());
    settings
}

/// Leaves N to the cluster, as for a new keyspace. It is at least `min_n`.
fn with_default_replicas(saved: &KeyspaceSettings, min_n: usize) -> KeyspaceSettings {
    let mut settings = map_quorums(saved, |size| match size {
        QuorumSize::Quorum => "quorum".to_owned(),
        QuorumSize::All => "all".to_owned(),
        QuorumSize::Count(count) | QuorumSize::AtMost(count) => min_n.min(count.into()).to_string(),
    });
    settings.0.remove("n");
    settings
}

/// Replaces R and W, unless they are `available`.
fn map_quorums(
    saved: &KeyspaceSettings,
    format: impl Fn(QuorumSize) -> String,
) -> KeyspaceSettings {
    let mut settings = saved.clone();
    let n = saved.replicas() as u8; // at most 7
    for name in ["r", "w"] {
        if let Some(count) = saved.0.get(name).and_then(|count| count.parse().ok()) {
            settings.0.insert(name.into(), format(QuorumSize::from_setting(count, n)));
        }
    }
    settings
}

async fn define_keyspace(
    transport: &impl Transport,
    action: KeyspaceAction,
    name: &str,
    wanted: &KeyspaceSettings,
) -> Result<KeyspaceSettings> {
    let send = async |extra: Option<(&str, &str)>| {
        let mut buffer = Vec::new();
        let pairs = wanted.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let pairs = pairs.chain(wanted.has_inherited_fifo().then_some((FIFO_SINCE, "")));
        let settings = Settings::encode(pairs.chain(extra), &mut buffer);
        let request = Request::Keyspace(KeyspaceRequest { action, name, settings });
        retry_request(transport, async || {
            transport.send_request(Destination::Contact, &request).await
        })
        .await
    };
    let result = match send(None).await {
        // The name was dropped. Nodes of earlier releases neither offer nor accept the setting.
        Err(error) if error.to_string().contains(REUSE_NAME) => {
            send(Some((REUSE_NAME, "yes"))).await
        }
        result => result,
    };
    let reply = result.map_err(|source| BackupError::Request {
        action: format!("cannot define keyspace {name} (--only with --into chooses another name)"),
        source,
    })?;
    let defined = KeyspaceReply::decode(&reply.body)?.keyspaces.pop();
    Ok(to_settings(
        defined.ok_or_else(|| ClientError::Protocol(format!("no keyspace {name} is defined")))?,
    ))
}
