//! The address at which other machines reach a node.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use coronet_ring::gossip::member::MAX_ADDRESS_BYTES;

const MAX_HOST_BYTES: usize = MAX_ADDRESS_BYTES - ":65535".len();

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerAddress {
    Ip(SocketAddr),
    /// Resolved again for each connection. The host is in lower case.
    Name {
        host: String,
        port: u16,
    },
}

impl PeerAddress {
    pub fn host(&self) -> String {
        match self {
            PeerAddress::Ip(address) => address.ip().to_string(),
            PeerAddress::Name { host, .. } => host.clone(),
        }
    }

    pub fn port(&self) -> u16 {
        match self {
            PeerAddress::Ip(address) => address.port(),
            PeerAddress::Name { port, .. } => *port,
        }
    }

    pub fn is_loopback(&self) -> bool {
        match self {
            PeerAddress::Ip(address) => address.ip().is_loopback(),
            PeerAddress::Name { host, .. } => host == "localhost",
        }
    }

    pub fn is_unspecified(&self) -> bool {
        matches!(self, PeerAddress::Ip(address) if address.ip().is_unspecified())
    }

    pub(crate) fn with_port(self, port: u16) -> Self {
        match self {
            PeerAddress::Ip(address) => PeerAddress::Ip(SocketAddr::new(address.ip(), port)),
            PeerAddress::Name { host, .. } => PeerAddress::Name { host, port },
        }
    }
}

impl From<SocketAddr> for PeerAddress {
    fn from(address: SocketAddr) -> Self {
        PeerAddress::Ip(address)
    }
}

impl FromStr for PeerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let address = text.parse().ok().map(PeerAddress::Ip).or_else(|| parse_name(text));
        address.ok_or_else(|| {
            "use a host and a port, such as 10.0.0.1:4721 or db1.example:4721".to_owned()
        })
    }
}

fn parse_name(text: &str) -> Option<PeerAddress> {
    let (host, port) = text.split_once(':')?;
    let port = port.parse().ok()?;
    // Without a letter the host is a mistyped IP address.
    let is_name = host.len() <= MAX_HOST_BYTES
        && host.bytes().any(|byte| byte.is_ascii_alphabetic())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    is_name.then(|| PeerAddress::Name { host: host.to_ascii_lowercase(), port })
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerAddress::Ip(address) => address.fmt(f),
            PeerAddress::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ip_addresses_need_a_port() {
        let parse = |text: &str| text.parse::<PeerAddress>().map(|address| address.to_string());
        assert_eq!(parse("DB-1.example:7").unwrap(), "db-1.example:7");
        assert_eq!(parse("[::1]:7").unwrap(), "[::1]:7");
        for invalid in ["db1", ":7", "10.0.0:7", "a b:7", "db1:70000"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
