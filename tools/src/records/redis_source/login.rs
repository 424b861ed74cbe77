//! The address of a Redis, and the password or certificate for it.

use std::path::Path;

use coronet_net::client::tls::read_pem;
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, TlsCertificates,
};

use crate::common::exit::{CliError, Exit};
use crate::records::args::ImportArgs;

pub fn build_client(url: &str, args: &ImportArgs) -> Result<Client, CliError> {
    let info = parse_url(url)?;
    if args.redis_ca.is_none() && args.redis_cert.is_none() {
        return Client::open(info).map_err(CliError::usage);
    }
    if !matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
        return Err(CliError::usage("--redis-ca and --redis-cert need TLS: write rediss://"));
    }
    let mut client_tls = None;
    if let Some(cert) = &args.redis_cert {
        let key = args.redis_cert_key.clone().unwrap_or_else(|| cert.with_extension("key"));
        client_tls = Some(ClientTlsConfig { client_cert: read(cert)?, client_key: read(&key)? });
    }
    let root_cert = args.redis_ca.as_deref().map(read).transpose()?;
    Client::build_with_tls(info, TlsCertificates { client_tls, root_cert }).map_err(|error| {
        let advice = "give --redis-ca, --redis-cert and --redis-cert-key as PEM without a password";
        CliError::new(Exit::Data, format!("{error}: {advice}"))
    })
}

fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    read_pem(path).map(Vec::from).map_err(|error| CliError::new(Exit::Data, error.to_string()))
}

/// The error leaves out the URL, which may have a password.
fn parse_url(url: &str) -> Result<ConnectionInfo, CliError> {
    let info = url.into_connection_info().map_err(|_| {
        CliError::usage(
            "invalid URL: write redis://HOST, or redis://USER:PASSWORD@HOST:PORT/DB with special \
             characters as %XX",
        )
    })?;
    // Each command of the login adds one timeout to the wait for a silent server.
    let settings = info.redis_settings().clone().set_skip_set_lib_name();
    Ok(info.set_redis_settings(match std::env::var("REDISCLI_AUTH") {
        Ok(password) if settings.password().is_none() && !password.is_empty() => {
            settings.set_password(password)
        }
        _ => settings,
    }))
}
