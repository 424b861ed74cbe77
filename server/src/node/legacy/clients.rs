//! Tells the clients of release 57a38a05 from later ones.

use std::net::IpAddr;

use coronet_net::codec::{Hello, HelloReply};

/// Clients of 4d45d51d that 57a38a05 did not have.
const LATER_CLIENTS: [&str; 3] = ["coronet-python", "coronetd --join", "coronet region relay"];

/// Chooses the release of a client whose HELLO does not reveal it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientPolicy {
    /// Such a client is of 57a38a05, unless it is an exception.
    pub assumes_old: bool,
    pub excepted_names: Vec<String>,
    pub excepted_hosts: Vec<IpAddr>,
}

impl ClientPolicy {
    /// Calls `find_host` only if a host is excepted, because it costs a system call.
    pub fn is_excepted_host(&self, find_host: impl FnOnce() -> Option<IpAddr>) -> bool {
        !self.excepted_hosts.is_empty()
            && find_host().is_some_and(|host| self.excepted_hosts.contains(&host.to_canonical()))
    }

    pub fn is_old_client(&self, hello: &Hello<'_>, is_excepted_host: bool) -> bool {
        let is_later = hello.features & Hello::CURRENT_REPLIES != 0
            || hello.credentials.is_some()
            || LATER_CLIENTS.contains(&hello.name);
        let is_excepted =
            is_excepted_host || self.excepted_names.iter().any(|name| name == hello.name);
        !is_later && self.assumes_old != is_excepted
    }

    /// For the reply to HELLO.
    pub fn features(&self) -> u64 {
        if self.assumes_old { HelloReply::ASSUMES_OLD_CLIENTS } else { 0 }
    }
}
