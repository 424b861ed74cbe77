//! Restores the definitions of keyspaces.

use coronet_net::codec::{KeyspaceAction, KeyspaceRequest, Request, Settings};
use coronet_ring::KeyspaceId;
use coronet_ring::keyspace::REUSE_NAME;

use super::catalog::{FIFO_SINCE, KeyspaceSettings};
use super::transport::retry_request;
use super::{BackupError, Destination, Result, Transport};

/// The default keyspace has at most version 1 until a client alters it.
const UNALTERED_VERSION: u64 = 1;

/// Defines a keyspace unless a client has done so. Returns its settings in the target.
pub async fn restore_definition(
    transport: &impl Transport,
    name: &str,
    saved: &KeyspaceSettings,
    can_alter_default: bool,
) -> Result<KeyspaceSettings> {
    let present = transport.list_keyspaces(Destination::Contact).await?;
    let Some(present) = present.iter().find(|keyspace| keyspace.name == name) else {
        let members = transport.fetch_status(Destination::Contact).await?.members;
        let nodes = members.iter().filter(|member| member.partitions > 0).count();
        let settings = with_replicas(saved, saved.replicas().min(nodes.max(1)));
        return define_keyspace(transport, KeyspaceAction::Create, name, settings).await;
    };
    let settings = KeyspaceSettings(present.settings.iter().cloned().collect());
    let wanted = with_replicas(saved, settings.replicas());
    if can_alter_default
        && present.id == KeyspaceId::DEFAULT
        && present.version <= UNALTERED_VERSION
        && wanted != settings
    {
        return define_keyspace(transport, KeyspaceAction::Alter, name, wanted).await;
    }
    Ok(settings)
}

/// If `n` differs from the saved N, R and W become a majority of `n`, unless they are `available`.
fn with_replicas(saved: &KeyspaceSettings, n: usize) -> KeyspaceSettings {
    let mut settings = saved.clone();
    if n != saved.replicas() {
        let majority = n / 2 + 1;
        settings.0.insert("n".into(), n.to_string());
        for name in ["r", "w"] {
            if saved.0.get(name).is_none_or(|quorum| quorum != "available") {
                settings.0.insert(name.into(), majority.to_string());
            }
        }
    }
    settings
}

async fn define_keyspace(
    transport: &impl Transport,
    action: KeyspaceAction,
    name: &str,
    wanted: KeyspaceSettings,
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
    result.map_err(|source| BackupError::Request {
        action: format!("cannot define keyspace {name} (--only with --into chooses another name)"),
        source,
    })?;
    Ok(wanted)
}
