//! The settings `legacy.*`: which release the node assumes for a client that does not reveal it.
//!
//! Their values are only in [`Config::overrides`], because a further field would break literals of
//! `Config`.

use std::net::IpAddr;

use toml::Value;

use super::Config;
use super::setting::Setting;
use crate::node::legacy::ClientPolicy;

const OLD_RELEASE: &str = "57a38a05";
const LATER_RELEASE: &str = "4d45d51d";
const AUTO: &str = "auto";
const NONE: &str = "none";

pub(super) const CLIENTS: Setting =
    Setting::new("legacy.clients", |_, value| check_release(value)).default(AUTO).help(
        "Release of the clients that do not reveal theirs: 57a38a05 or 4d45d51d. With auto it is \
         57a38a05 if the node has no TLS, and that release created its data or its cluster.",
    );

pub(super) const EXCEPTIONS: Setting =
    Setting::new("legacy.client_exceptions", |_, value| check_exceptions(value))
        .default(NONE)
        .help("IP addresses and names of clients of the other release, separated by commas.");

fn check_release(value: &Value) -> Result<(), String> {
    match value.as_str() {
        Some(AUTO | OLD_RELEASE | LATER_RELEASE) => Ok(()),
        _ => Err(format!("must be {AUTO:?}, {OLD_RELEASE:?} or {LATER_RELEASE:?}")),
    }
}

/// An override stores its text escaped, so the text must need no escape.
fn check_exceptions(value: &Value) -> Result<(), String> {
    match value.as_str() {
        Some(text) if !text.is_empty() && text.escape_debug().eq(text.chars()) => Ok(()),
        _ => Err("must be \"none\", or IP addresses and client names without quotes and \
                  backslashes, as in \"10.0.0.7, importer\""
            .to_owned()),
    }
}

/// The settings that decide which release a client is assumed to have.
pub(crate) struct LegacyClients<'a> {
    release: &'a str,
    exceptions: &'a str,
    has_tls: bool,
}

impl<'a> LegacyClients<'a> {
    pub(crate) fn new(config: &'a Config) -> Self {
        LegacyClients {
            release: config.find_value(&CLIENTS),
            exceptions: config.find_value(&EXCEPTIONS),
            has_tls: config.security.tls_files().is_some(),
        }
    }

    /// `is_converted`: the data directory has the record of a conversion.
    pub(crate) fn derive_policy(&self, is_converted: bool) -> ClientPolicy {
        let assumes_old = match self.release {
            // Clients of 57a38a05 have no TLS.
            AUTO => is_converted && !self.has_tls,
            release => release == OLD_RELEASE,
        };
        let mut policy = ClientPolicy { assumes_old, ..ClientPolicy::default() };
        let exceptions = self.exceptions.split(',').map(str::trim);
        for exception in exceptions.filter(|word| !matches!(*word, "" | NONE)) {
            match exception.parse::<IpAddr>() {
                Ok(host) => policy.excepted_hosts.push(host.to_canonical()),
                Err(_) => policy.excepted_names.push(exception.to_owned()),
            }
        }
        policy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converted_node_with_tls_assumes_old_clients_only_if_told() {
        let mut config = Config::default();
        assert!(LegacyClients::new(&config).derive_policy(true).assumes_old);
        config.apply_file("a", "tls = { cert = 'a', key = 'b', ca = 'c' }").unwrap();
        assert!(!LegacyClients::new(&config).derive_policy(true).assumes_old);
        config.apply_file("a", "legacy.clients = '57a38a05'").unwrap();
        assert!(LegacyClients::new(&config).derive_policy(true).assumes_old);
    }

    #[test]
    fn invalid_value_is_refused() {
        for line in ["clients = 'old'", "client_exceptions = ['a']", r"client_exceptions = 'a\b'"] {
            let error = Config::default().apply_file("a", &format!("legacy.{line}")).unwrap_err();
            assert!(error.to_string().contains("must be"), "{error}");
        }
    }
}
