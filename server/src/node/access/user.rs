//! A user, and the right that each request needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_net::codec::{AdminRequest, ClusterRequest, KeyspaceAction, Request};
use coronet_net::report::ReportKind;

use super::grant::SCRIPT_RIGHT;
use super::{Grant, NodeName, Password, Right, Scope};

/// Keyed by user name.
pub type Users = BTreeMap<String, Arc<User>>;

#[derive(Debug, Clone, Default)]
pub struct User {
    pub name: String,
    /// `None`: the user logs in with a certificate.
    pub password: Option<Password>,
    /// Works, too, while `password` replaces it.
    pub old_password: Option<Password>,
    pub grants: Vec<Grant>,
}

impl User {
    /// The newest first.
    pub(crate) fn passwords(&self) -> impl Iterator<Item = &Password> {
        self.password.iter().chain(&self.old_password)
    }

    /// The user as which a joining node connects. No listed user has a colon in its name.
    pub(crate) fn for_node(name: &NodeName) -> Self {
        let grants = vec![Grant::unlimited(Right::Monitor)];
        User { name: format!("node:{}", name.0), grants, ..User::default() }
    }

    /// `keyspace` comes from the request's header. The error is the right that the user lacks.
    pub fn check_request(&self, keyspace: Scope<'_>, request: &Request<'_>) -> Result<(), Right> {
        let on_key = |right, key| self.require_right(right, keyspace, key);
        let on_keyspace = |name| self.require_right(Right::Admin, Scope::Keyspace(name), b"");
        let on_node = |right| self.require_right(right, Scope::Node, b"");
        match request {
            Request::Get { key } => on_key(Right::Read, key),
            Request::Put(put) => on_key(Right::Write, put.key),
            Request::Delete(delete) => on_key(Right::Write, delete.key),
            // The result reveals the count, or whether a member exists.
            Request::Mutate(put) => on_key(Right::Write, put.key).and(on_key(Right::Read, put.key)),
            // A restore chooses its timestamps, and a checkpoint has the data of all keyspaces.
            Request::Restore(put) => on_node(Right::Admin).and(on_key(Right::Write, put.key)),
            Request::Checkpoint(_) => on_node(Right::Admin).and(on_node(Right::Read)),
            Request::MultiGet(keys) => keys.iter().try_for_each(|key| on_key(Right::Read, key)),
            Request::List(list) => on_key(Right::List, list.prefix),
            Request::Watch(watch) => {
                on_key(Right::List, watch.prefix).and(on_key(Right::Read, watch.prefix))
            }
            // Every client needs these to route its requests.
            Request::Hello(_) | Request::Ping(_) | Request::Route { .. } | Request::Topology => {
                Ok(())
            }
            Request::Report(ReportKind::Liveness | ReportKind::Readiness) => Ok(()),
            Request::Keyspace(request) if request.action == KeyspaceAction::List => Ok(()),
            Request::Keyspace(request) => on_keyspace(request.name),
            Request::Admin(AdminRequest::Repair { keyspace, .. }) if !keyspace.is_empty() => {
                on_keyspace(keyspace)
            }
            Request::Admin(AdminRequest::Compact { keyspace, .. }) => on_keyspace(keyspace),
            Request::Admin(AdminRequest::FindMasked { keyspace, keys, .. }) => {
                let scope = Scope::Keyspace(keyspace);
                keys.iter().try_for_each(|key| self.require_right(Right::List, scope, key))
            }
            Request::Stats
            | Request::Report(_)
            | Request::Cluster(ClusterRequest::View | ClusterRequest::RegionState { .. }) => {
                on_node(Right::Admin).or(on_node(Right::Monitor))
            }
            Request::Cluster(ClusterRequest::Relay { .. }) => {
                on_node(Right::Admin).or(on_node(Right::Monitor))?;
                [Right::Read, Right::Write, Right::List].into_iter().try_for_each(on_node)
            }
            Request::Admin(_) | Request::Cluster(_) | Request::Trace(_) => on_node(Right::Admin),
        }
    }

    /// Returns whether the script may write, or else the name of the missing right.
    pub(crate) fn check_script(
        &self,
        scope: Scope<'_>,
        key: Option<&[u8]>,
    ) -> Result<bool, &'static str> {
        if !self.grants.iter().any(|grant| grant.has_script_right(scope, key)) {
            return Err(SCRIPT_RIGHT);
        }
        let Some(key) = key else { return Ok(false) };
        self.require_right(Right::Read, scope, key).map_err(Right::name)?;
        Ok(self.require_right(Right::Write, scope, key).is_ok())
    }

    /// Whether the user may list the keys that begin with `prefix`.
    pub(crate) fn can_list(&self, scope: Scope<'_>, prefix: &[u8]) -> bool {
        self.require_right(Right::List, scope, prefix).is_ok()
    }

    fn require_right(&self, right: Right, scope: Scope<'_>, key: &[u8]) -> Result<(), Right> {
        let is_granted = self.grants.iter().any(|grant| grant.has_right(right, scope, key));
        if is_granted { Ok(()) } else { Err(right) }
    }
}
