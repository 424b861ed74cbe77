//! Creates the keyspaces of a partner in the relay's own region.
//!
//! Invariant: the lag grows while the partner has a keyspace that this region neither has nor
//! declines. A region declines a name by dropping it, or by giving it the policy `fifo(max)`.

use std::cell::RefCell;
use std::collections::BTreeSet;

use coronet_net::codec::{KeyspaceAction, KeyspaceInfo};
use coronet_ring::KeyspaceId;
use coronet_ring::keyspace::REUSE_NAME;

use super::error::FailureLog;
use super::gateway::VIEW_INTERVAL;
use super::inflow::Inflow;
use super::route::Route;
use super::{RelayEnv, RelayError};

/// `coronet prove` fills such a keyspace with more data than a cluster has memory, and drops it.
pub const SCRATCH_PREFIX: &str = "prove-";

/// Whether the name has the form of `prove-2030-01-31-0123abcd`.
pub fn is_scratch_keyspace(name: &str) -> bool {
    let parts = name.strip_prefix(SCRATCH_PREFIX).unwrap_or_default().split('-');
    parts.clone().map(str::len).eq([4, 2, 2, 8])
        && parts.flat_map(str::bytes).all(|byte| byte.is_ascii_hexdigit())
}

/// The keyspaces of a partner that this region does not want.
#[derive(Default)]
pub(super) struct DeclinedKeyspaces(RefCell<BTreeSet<KeyspaceId>>);

impl DeclinedKeyspaces {
    /// The keyspaces of the partner that this region has yet to create.
    pub(super) fn list_missing<E: RelayEnv>(&self, route: &Route<'_, E>) -> Vec<KeyspaceId> {
        let theirs = route.partner.view.state.keyspaces.keys().copied();
        theirs.filter(|id| !route.is_shared(*id) && !self.0.borrow().contains(id)).collect()
    }
}

/// Never returns.
pub(super) async fn follow_keyspaces<E: RelayEnv>(inflow: &Inflow<'_, E>) {
    let label = &inflow.partner.label;
    let failures =
        FailureLog::new(format!("cannot create a keyspace of {label}, so the lag grows"));
    loop {
        inflow.env.sleep(VIEW_INTERVAL).await;
        // The follower of the journals logs this failure.
        let Ok(route) = inflow.open_route() else { continue };
        for id in inflow.declined.list_missing(&route) {
            if let Err(error) = create_or_decline(inflow, id).await {
                failures.record_failure(inflow.env, &error);
            }
        }
    }
}

async fn create_or_decline<E: RelayEnv>(
    inflow: &Inflow<'_, E>,
    id: KeyspaceId,
) -> Result<(), RelayError> {
    let theirs = inflow.partner.call_keyspaces(KeyspaceAction::List, "", &[]).await?;
    let Some(theirs) = theirs.iter().find(|keyspace| keyspace.id == id) else { return Ok(()) };
    let (name, label) = (&theirs.name, &inflow.partner.label);
    let decline = |reason: &str| {
        inflow.declined.0.borrow_mut().insert(id);
        inflow.env.log(&format!("keyspace {name} of {label} is not replicated: {reason}"));
    };
    if is_scratch_keyspace(name) {
        decline("it belongs to `coronet prove`");
        return Ok(());
    }
    let ours = inflow.home.call_keyspaces(KeyspaceAction::List, "", &[]).await?;
    if let Some(ours) = ours.iter().find(|keyspace| keyspace.id == id) {
        // Otherwise it is newer than the view of this region.
        if find_setting(ours, "compaction").is_some_and(|policy| policy.contains("max")) {
            decline("it has the policy fifo(max) in this region");
        }
        return Ok(());
    }
    match inflow.home.call_keyspaces(KeyspaceAction::Create, name, &adapt_settings(theirs)).await {
        Ok(_) => inflow.env.log(&format!("created keyspace {name} of {label}")),
        Err(RelayError::Call(text)) if text.contains(REUSE_NAME) => {
            decline("this region has dropped it");
        }
        Err(error) => return Err(RelayError::Call(format!("{name}: {error}"))),
    }
    Ok(())
}

/// N is the default of this region. R and W stay one, all or available, or else become a majority.
fn adapt_settings(keyspace: &KeyspaceInfo) -> Vec<(&str, &str)> {
    let n = find_setting(keyspace, "n").and_then(|n| n.parse::<u8>().ok()).unwrap_or(1);
    let settings = keyspace.settings.iter().filter(|(name, _)| name != "n");
    let adapted = settings.map(|(name, value)| match (name.as_str(), value.parse::<u8>()) {
        (name @ ("r" | "w"), Ok(1)) if n > 1 => (name, "one"),
        (name @ ("r" | "w"), Ok(count)) if count == n && n > 2 => (name, "all"),
        (name @ ("r" | "w"), Ok(_)) => (name, "quorum"),
        (name, _) => (name, value.as_str()),
    });
    adapted.collect()
}

fn find_setting<'a>(keyspace: &'a KeyspaceInfo, name: &str) -> Option<&'a str> {
    keyspace.settings.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
}
