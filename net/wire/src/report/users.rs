//! The users of a node: the member `users` of a status.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UsersStatus {
    /// Equal on nodes with the same file of users; `None` without users. Depends on no password.
    pub fingerprint: Option<String>,
    /// The users that have two passwords, by name.
    pub old_passwords: BTreeMap<String, PasswordUse>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PasswordUse {
    pub connections: u64,
    /// `None` without a login since the password became the old one, or the node started.
    pub seconds_since_login: Option<u64>,
}

impl PasswordUse {
    pub fn add(&mut self, other: PasswordUse) {
        self.connections += other.connections;
        let ages = self.seconds_since_login.into_iter().chain(other.seconds_since_login);
        self.seconds_since_login = ages.min();
    }
}
