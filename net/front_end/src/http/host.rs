//! Protects the node from web pages that rebind their host name to its address.

use std::net::IpAddr;

use super::framing::{Field, Head};
use super::refusal::Refusal;

pub(super) fn check_host(head: &Head<'_>) -> Result<(), Refusal> {
    if let Some(host) = head.get(Field::Host)
        && !is_private_host(host)
    {
        let text = format!(
            "host name {host:?} could belong to a web page that attacks the node: use an IP \
             address or a private name (docs/using/HTTP.md)"
        );
        return Err(Refusal::new(400, text));
    }
    Ok(())
}

/// Whether `Host` is an IP address or a name that cannot be registered publicly. The owner of a
/// public name can point it at this node, and browsers then let that site's pages use the node.
fn is_private_host(host: &str) -> bool {
    // Fast path for IPv4 addresses: no top-level domain is a number.
    if host.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b':')) {
        return true;
    }
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let private_domains = [".localhost", ".local", ".internal"];
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || private_domains.iter().any(|domain| name.ends_with(domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_host_names_are_refused() {
        for host in [
            "127.0.0.1:4722",
            "[::1]:4722",
            "::1",
            "LocalHost",
            "db1:80",
            "",
            "a.svc.cluster.local.",
        ] {
            assert!(is_private_host(host), "{host}");
        }
        for host in
            ["evil.example", "127.0.0.1.evil.example:4722", "localhost.evil.example", "a.notlocal"]
        {
            assert!(!is_private_host(host), "{host}");
        }
    }
}
