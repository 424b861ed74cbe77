//! This core's copy of the users, and the use of their old passwords.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_net::report::{PasswordUse, UsersStatus};

use super::table::ConnectionTable;
use crate::node::access::{User, Users, compute_fingerprint, find_entries, list_users};

#[derive(Default)]
pub(super) struct KnownUsers {
    users: Arc<Users>,
    adopted_at: Nanos,
    fingerprint: String,
    /// By user name.
    old_passwords: BTreeMap<String, OldPassword>,
}

struct OldPassword {
    hash: Option<String>,
    last_login: Option<Nanos>,
}

impl KnownUsers {
    /// Returns whether these are other users than before.
    pub(super) fn adopt_users(&mut self, users: Arc<Users>, now: Nanos) -> bool {
        if Arc::ptr_eq(&users, &self.users) {
            return false;
        }
        let entries = list_users(&users).filter_map(|user| find_entries(&users, &user.name).nth(1));
        let old_passwords = entries.map(|old| {
            let last_login = self.find_old_password(old).and_then(|known| known.last_login);
            (old.name.clone(), OldPassword { hash: old.password_hash.clone(), last_login })
        });
        self.old_passwords = old_passwords.collect();
        self.fingerprint = compute_fingerprint(&users);
        (self.users, self.adopted_at) = (users, now);
        true
    }

    pub(super) fn adopted_at(&self) -> Nanos {
        self.adopted_at
    }

    pub(super) fn list_entries(&self, name: &str) -> Vec<Arc<User>> {
        find_entries(&self.users, name).cloned().collect()
    }

    /// The user, if it still logs in with this hash; with `None`, by certificate.
    pub(super) fn find_user(&self, name: &str, hash: Option<&str>) -> Option<Arc<User>> {
        find_entries(&self.users, name).find(|user| user.password_hash.as_deref() == hash).cloned()
    }

    fn find_old_password(&self, entry: &User) -> Option<&OldPassword> {
        self.old_passwords.get(&entry.name).filter(|old| old.hash == entry.password_hash)
    }

    pub(super) fn record_login(&mut self, entry: &User, now: Nanos) {
        if let Some(old) = self.old_passwords.get_mut(&entry.name)
            && old.hash == entry.password_hash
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
                if let Some(user) = conn.session.as_ref().and_then(|session| session.user())
                    && self.find_old_password(user).is_some()
                    && let Some(usage) = old_passwords.get_mut(&user.name)
                {
                    usage.connections += 1;
                }
            });
        }
        UsersStatus { fingerprint: Some(self.fingerprint.clone()), old_passwords }
    }
}
