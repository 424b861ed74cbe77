//! Finds the address that a node advertises if `cluster.advertise_address` is not set.
//!
//! It is the node's entry in `cluster.initial_nodes`. A node without one advertises `listen.peers`,
//! or, if that is all interfaces, the address from which it reaches the other nodes.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::thread;

use crate::config::{Config, PeerAddress};

pub(super) struct OwnAddress {
    /// `None` while no other node resolves or has a route.
    pub address: Option<PeerAddress>,
    /// Otherwise a later lookup may give another address.
    pub is_certain: bool,
    /// The host names that did not resolve.
    pub unresolved: Vec<String>,
}

/// A node of the settings, and where its name leads at the moment.
struct Lookup {
    node: PeerAddress,
    ips: Vec<IpAddr>,
}

impl Lookup {
    fn is_own(&self, listening: SocketAddr) -> bool {
        let leads_here = |ip: &IpAddr| match listening.ip() {
            any if any.is_unspecified() => is_local(*ip),
            own => own == *ip || (self.is_host_name() && !own.is_loopback()),
        };
        self.node.port() == listening.port() && self.ips.iter().any(leads_here)
    }

    /// Whether it is the name of this machine, which Debian resolves to 127.0.1.1 on the machine
    /// itself. Other machines get an address that they can reach.
    fn is_host_name(&self) -> bool {
        !self.node.is_loopback() && self.ips.iter().any(IpAddr::is_loopback)
    }
}

/// `stored`: the address that the node had as a member.
pub(super) fn find_own_address(config: &Config, stored: Option<&PeerAddress>) -> OwnAddress {
    let (settings, listening) = (&config.cluster, config.peers);
    let configured = settings.advertised_address(config);
    let is_given = !configured.is_unspecified()
        && (settings.advertise_address.is_some()
            || settings.initial_nodes.contains(&configured)
            || stored == Some(&configured));
    if is_given || !settings.is_clustered() {
        return OwnAddress { address: Some(configured), is_certain: true, unresolved: Vec::new() };
    }
    let contact = settings.join.iter().filter_map(|contact| contact.parse().ok());
    let lookups = look_up(settings.initial_nodes.iter().cloned().chain(contact));
    let listed = &lookups[..settings.initial_nodes.len()];
    let unresolved = lookups.iter().filter(|it| it.ips.is_empty());
    let unresolved = Vec::from_iter(unresolved.map(|it| it.node.host()));
    let own = listed.iter().filter(|it| it.is_own(listening));
    if let Some(own) = own.min_by_key(|it| Some(&it.node) != stored) {
        return OwnAddress { address: Some(own.node.clone()), is_certain: true, unresolved };
    }
    let unlisted = match configured.is_unspecified() {
        true => find_route(listening, &lookups),
        false => Some(configured),
    };
    // A name server can also be late with the new address of a node that has moved.
    let can_become_own = |it: &Lookup| match &it.node {
        PeerAddress::Name { port, .. } if *port == listening.port() => {
            it.ips.is_empty() || Some(&it.node) == stored
        }
        _ => false,
    };
    let is_certain = unlisted.is_some() && !listed.iter().any(can_become_own);
    let can_be_own = |stored: &&PeerAddress| match stored {
        PeerAddress::Ip(address) => listening.ip().is_unspecified() && is_local(address.ip()),
        PeerAddress::Name { host, .. } => unresolved.contains(host),
    };
    let stored = stored.filter(|it| !is_certain && it.port() == listening.port());
    OwnAddress { address: stored.filter(can_be_own).cloned().or(unlisted), is_certain, unresolved }
}

/// Asks for all names at once, because a name server that is down takes seconds for each.
fn look_up(nodes: impl Iterator<Item = PeerAddress>) -> Vec<Lookup> {
    let resolvers = Vec::from_iter(nodes.map(|node| {
        let text = node.to_string();
        (node, thread::Builder::new().spawn(move || text.to_socket_addrs().ok()).ok())
    }));
    let lookups = resolvers.into_iter().map(|(node, resolver)| {
        let found = resolver.and_then(|resolver| resolver.join().ok()?).into_iter().flatten();
        Lookup { node, ips: found.map(|address| address.ip().to_canonical()).collect() }
    });
    lookups.collect()
}

/// A loopback address comes last, because other machines cannot reach it.
fn find_route(listening: SocketAddr, lookups: &[Lookup]) -> Option<PeerAddress> {
    let targets = lookups.iter().flat_map(|it| &it.ips);
    let sources = Vec::from_iter(targets.filter_map(|ip| find_source(listening.ip(), *ip)));
    let to_address = |ip: &IpAddr| SocketAddr::new(*ip, listening.port()).into();
    let host = lookups.iter().find(|it| it.is_host_name());
    (sources.iter().find(|ip| !ip.is_loopback()).map(to_address))
        .or(host.map(|host| host.node.clone().with_port(listening.port())))
        .or(sources.first().map(to_address))
}

/// Binding alone proves nothing under `ip_nonlocal_bind`, but the kernel routes IPv4 only from its
/// own addresses. In IPv6 it chooses the target as the source if it has that address.
fn is_local(ip: IpAddr) -> bool {
    let from = if ip.is_ipv4() { ip } else { Ipv6Addr::UNSPECIFIED.into() };
    find_source(from, ip) == Some(ip)
}

/// The source address of a socket on `bound` for the route to `target`. Sends nothing.
fn find_source(bound: IpAddr, target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((bound, 0)).ok()?;
    socket.connect((target, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(listening: &str, setting: &'static str, nodes: &str) -> String {
        let flags = [("listen.peers", listening), ("insecure", "true"), (setting, nodes)];
        let config = Config::load(None, [], flags.map(|(name, it)| (name, it.to_owned()))).unwrap();
        find_own_address(&config, None).address.unwrap().to_string()
    }

    #[test]
    fn node_finds_its_entry_by_its_port_or_else_its_route() {
        let nodes = "127.0.0.1:1, localhost:2, 127.0.1.1:3";
        for (listening, expected) in [
            ("0.0.0.0:1", "127.0.0.1:1"),
            ("0.0.0.0:2", "localhost:2"),
            ("0.0.0.0:3", "127.0.1.1:3"),
            ("0.0.0.0:4", "127.0.0.1:4"),
            ("127.0.0.1:2", "localhost:2"),
            ("127.0.0.2:2", "127.0.0.2:2"),
        ] {
            assert_eq!(find(listening, "cluster.initial_nodes", nodes), expected);
        }
        assert_eq!(find("0.0.0.0:2", "cluster.join", "127.0.0.1:1"), "127.0.0.1:2");
    }
}
