//! Who has asked for a report, which decides how it names keys.

use std::sync::Arc;

use coronet_net::text::KeyExcerpt;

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

    pub(super) fn name_key(&self, keyspace: &str, key: KeyExcerpt<'_>) -> String {
        key.format_name(match self {
            Viewer::Anonymous => false,
            Viewer::Anyone => true,
            Viewer::User(user) => user.can_list(Scope::Keyspace(keyspace), key.start),
        })
    }
}
