//! Users and their rights; `docs/operating/SECURITY.md` describes them for operators.
//!
//! A connection gets its [`User`] from a client certificate or from the password in a HELLO; front
//! ends translate their logins to HELLO, too. The core of the connection checks each request
//! against the user's [`Grant`]s before it executes or forwards it (`shard/connections/access.rs`).
//! Other cores and other nodes trust that check. Another node may use only the ids of its
//! [`NodeName`].
//!
//! This module is plain data and logic. Files, threads and password hashing are behind
//! [`UserDirectory`], which the shell provides. A node without one permits everything.
//!
//! Invariant: [`User::check_request`] matches on every operation, so a new one does not compile
//! until it has a rule.

mod audit;
mod grant;
mod node_name;
mod passwords;
mod sha256;
mod user;

pub(crate) use audit::RefusalLog;
pub(crate) use audit::{describe_request, format_audit_line, is_audited};
pub use grant::{Grant, GrantError, Right, Scope};
pub use node_name::{Impersonation, NodeName};
pub use passwords::Password;
pub(crate) use passwords::compute_fingerprint;
pub(crate) use sha256::compute_sha256;
pub use user::{User, Users};

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::ConnId;
pub use super::message::PasswordVerdict;

/// The node or user that a verified certificate of this cluster names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    Node(NodeName),
    User(String),
}

/// What the shell knows of the other end of a connection.
#[derive(Debug, Clone)]
pub struct ClientOrigin {
    /// `None` if the client has disconnected already.
    pub address: Option<SocketAddr>,
    pub principal: Option<Principal>,
}

/// One core's access to the users of its node. No method blocks.
pub trait UserDirectory {
    /// Returns the same allocation until the users change.
    fn current_users(&self) -> Arc<Users>;

    /// `None`: the verdict follows as [`CoreMessage::PasswordChecked`](super::CoreMessage).
    fn check_password(
        &self,
        conn: ConnId,
        client_ip: Option<IpAddr>,
        user: &Arc<User>,
        password: &[u8],
    ) -> Option<PasswordVerdict>;

    /// Whether the users are those of an earlier file, because the present one cannot be used.
    fn is_outdated(&self) -> bool {
        false
    }
}
