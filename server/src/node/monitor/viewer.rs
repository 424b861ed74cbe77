//! Who has asked for a report, which decides how it names keys.

use std::sync::Arc;

use coronet_ring::KeyspaceId;
use coronet_text::{KeyExcerpt, KeyMask};

use super::ClusterReport;
use crate::node::access::{Scope, User};

#[derive(Debug, Clone, Default)]
pub enum Viewer {
    /// Has not logged in.
    #[default]
    Anonymous,
    /// The node has no users.
    Anyone,
    User(Arc<User>),
}

impl Viewer {
    pub(crate) fn is_same(&self, other: &Viewer) -> bool {
        match (self, other) {
            (Viewer::User(user), Viewer::User(other)) => Arc::ptr_eq(user, other),
            _ => matches!((self, other), (Viewer::Anyone, Viewer::Anyone)),
        }
    }

    pub(super) fn name_key(
        &self,
        cluster: &ClusterReport,
        keyspace: KeyspaceId,
        key: KeyExcerpt<'_>,
    ) -> String {
        let keyspace = &cluster.keyspace_name(keyspace);
        let can_list = match self {
            Viewer::Anonymous => false,
            Viewer::Anyone => true,
            Viewer::User(user) => user.can_list(Scope::Keyspace(keyspace), key.start),
        };
        key.format_name(KeyMask { secret: cluster.mask_secret.bytes, keyspace }, can_list)
    }
}
