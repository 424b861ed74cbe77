//! This core's copy of the users, and the use of their old passwords.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_net::report::{PasswordUse, UsersStatus};

use super::table::ConnectionTable;
use crate::node::access::{User, Users, compute_fingerprint};

#[derive(Default)]
pub(super) struct KnownUsers {
    users: Arc<Users>,
    adopted_at: Nanos,
    fingerprint: String,
    /// By user name.
    old_passwords: BTreeMap<String, OldPassword>,
}

struct OldPassword {
    hash: String,
    last_login: Option<Nanos>,
}

impl KnownUsers {
    /// Returns whether these are other users than before.
    pub(super) fn adopt_users(&mut self, users: Arc<Users>, now: Nanos) -> bool {
        if Arc::ptr_eq(&users, &self.users) {
            return false;
        }
        let old_passwords = users.iter().filter_map(|(name, user)| {
            let hash = user.old_password.as_ref()?.hash.clone();
            let last_login = self.find_old_password(name, &hash).and_then(|known| known.last_login);
            Some((name.clone(), OldPassword { hash, last_login }))
        });
        self.old_passwords = old_passwords.collect();
        self.fingerprint = compute_fingerprint(&users);
        (self.users, self.adopted_at) = (users, now);
        true
    }

    pub(super) fn adopted_at(&self) -> Nanos {
        self.adopted_at
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<User>> {
        self.users.get(name).cloned()
    }

    /// The user, if it still logs in with this hash; with `None`, by certificate.
    pub(super) fn find_user(&self, name: &str, hash: Option<&str>) -> Option<Arc<User>> {
        self.get(name).filter(|user| match hash {
            Some(hash) => user.passwords().any(|password| password.hash == hash),
            None => user.password.is_none(),
        })
    }

    fn find_old_password(&self, name: &str, hash: &str) -> Option<&OldPassword> {
        self.old_passwords.get(name).filter(|old| old.hash == hash)
    }

    pub(super) fn record_login(&mut self, name: &str, hash: Option<&str>, now: Nanos) {
        if let Some(old) = self.old_passwords.get_mut(name)
            && hash == Some(&old.hash)
        {
            old.last_login = Some(now);
        }
    }

    pub(super) fn build_status(&self, connections: &ConnectionTable, now: Nanos) -> UsersStatus {
        let mut old_passwords = BTreeMap::new();
        for (name, old) in &self.old_passwords {
            let seconds_since_login = old.last_login.map(|at| now.since(at).as_secs());
            old_passwords.insert(name.clone(), PasswordUse { connections: 0, seconds_since_login });
        }
        if !old_passwords.is_empty() {
            connections.for_each(|_, conn| {
                if let Some(session) = &conn.session
                    && let Some((user, hash)) = session.user().zip(session.password_hash())
                    && self.find_old_password(&user.name, hash).is_some()
                    && let Some(usage) = old_passwords.get_mut(&user.name)
                {
                    usage.connections += 1;
                }
            });
        }
        UsersStatus { fingerprint: Some(self.fingerprint.clone()), old_passwords }
    }
}
